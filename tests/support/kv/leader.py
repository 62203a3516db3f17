"""A leader's store that runs scripts, and a follower that applies the same log."""

from __future__ import annotations

from typing import Any

from raftkv.kv.apply.batch_codec import encode_batch
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.lua.dry_run import has_script
from raftkv.kv.lua.effects import Scripting
from raftkv.kv.state.history import history
from tests.support.kv.commands import command
from tests.support.kv.driver import check_invariants, rehearsed, scripting, snapshot_bytes, store_at


class Leader:
    """A store, the scripts of its clients, and a second node that applies the same log."""

    def __init__(
        self, scripts: Scripting | None = None, level: int = cluster_version.NEWEST
    ) -> None:
        self.scripts = scripts or scripting()
        self.store, self.follower = store_at(level), store_at(level)
        self.store.run_scripts_with(self.scripts)
        self.now_ms = 1000

    def take(self, *commands: tuple[Any, ...]) -> list[Any]:
        """Execute commands as one entry on both nodes; return the results."""
        index = self.store.applied_index + 1
        stamp = (self.now_ms, self.now_ms, index)
        before = snapshot_bytes(self.store)
        logged, answers = rehearsed(self.store, self.scripts, stamp, commands)
        assert snapshot_bytes(self.store) == before
        assert not any(map(has_script, logged))
        payload = encode_batch(*stamp, logged)
        results = self.store.apply(index, payload)
        self.follower.apply(index, payload)
        assert self.store.state_hash == self.follower.state_hash
        assert snapshot_bytes(self.store) == snapshot_bytes(self.follower)
        check_invariants(self.store)
        return [answers.get(place, result) for place, result in enumerate(results)]

    def run(self, script: str | bytes, *words: str | int, keys: int = 0) -> Any:
        """Run one script."""
        return self.take(command("EVAL", script, keys, *words))[0]

    def get(self, key: str) -> Any:
        """Read a string from the follower."""
        return self.follower.execute(command("GET", key))


MIB = 1 << 20


def leader_at(level=cluster_version.NEWEST, maxmemory=0, history_bytes=4 * MIB):
    leader = Leader(level=level)
    leader.take((int(Opcode.LIMIT_DATASET), maxmemory))
    for store in (leader.store, leader.follower):
        store.history.bound(history.REVISIONS_KEPT, history_bytes)
    return leader
