"""Archives a cluster on the production profile, and compares a restored copy with it."""

from __future__ import annotations

import contextlib
import json
from collections import Counter
from typing import Any

from raftkv.kv.catalog.databases import DATABASES
from raftkv.storage.encryption_keys import add_data_key
from tests.support.chaos.retries import ask_leader
from tests.support.chaos.vault import raftkv
from tests.support.cluster.processes import WAIT_S, RealCluster, running_raftkv
from tests.support.cluster.production import ProductionCluster
from tests.support.cluster.wire import Wire, access_of

_RULES = ("on", ">backup-password", "%R~*", "+raft|backup", "+acl|list", "+raft|members")
# By type, the request that reads a whole key, which goes after the first word.
_READS = {
    b"string": ("GET",),
    b"list": ("LRANGE", 0, -1),
    b"hash": ("HGETALL",),
    b"set": ("SMEMBERS",),
    b"zset": ("ZRANGE", 0, -1, "WITHSCORES"),
    b"stream": ("XRANGE", "-", "+"),
    b"ReJSON-RL": ("JSON.GET",),
}


class Archiver(contextlib.ExitStack):
    """Runs `backup follow` with a key, as the user of the manual, until the `with` block ends."""

    def __init__(self, cluster: ProductionCluster) -> None:
        super().__init__()
        self._cluster, directory = cluster, cluster.directory
        self._archive, self._log = directory / "archive", directory / "follow.log"
        self._key = ("--key-file", directory / "archive.keys")
        add_data_key(str(self._key[1]))
        ask_leader(cluster, [("ACL", "SETUSER", "backup", *_RULES)])
        cluster.wait_until_converged()
        (password := directory / "backup-password").touch(0o600)
        password.write_text("backup-password")
        self._follow = (
            "backup", "follow", self._archive, "--json", *self._key, "--user", "backup",
            "--password-file", password, "--profile", cluster.files / "profile.toml",
        )  # fmt: skip
        log = self.enter_context(self._log.open("wb"))
        self.process = self.enter_context(running_raftkv(*self._follow, stdout=log, stderr=log))

    def judge(self, *requests: tuple[Any, ...]) -> str:
        """Restore the archive, and compare it with the cluster, which must get no more writes.

        Args:
            requests: Reads in database 0 whose replies must be equal too.
        """
        assert self.process.poll() is None, f"follow exited: {self._log.read_text()[-2000:]}"
        self.process.terminate()
        self.process.wait(WAIT_S)
        events = Counter(json.loads(line)["event"] for line in self._log.read_text().splitlines())
        raftkv(*self._follow, "--once", "--deadline", WAIT_S)
        raftkv("backup", "verify", self._archive, *self._key, "--strict", "--replay")
        leader = self._cluster.wait_for_leader()
        login = ("AUTH", access_of(leader.client).password)
        (directory := self._cluster.directory / "restored").mkdir()
        with RealCluster(directory, size=1) as restored, contextlib.chdir(directory):
            (node,) = restored.nodes
            raftkv(
                "restore", self._archive, *self._key, "--config", node.config, "--allow-unencrypted"
            )
            node.spawn()
            restored.wait_until(lambda: _serves(node.client, login), "the restored node serves")
            found, wanted = (_contents(one.client, login, requests) for one in (node, leader))
        differing = [name for name in found | wanted if found.get(name) != wanted.get(name)]
        assert not differing, f"the restored cluster differs in {differing[:10]}"
        count = sum(type(name[0]) is int for name in wanted)
        return f"no gap in the archive (bases: {events['backup']}), {count} restored keys are equal"


def _serves(address: str, login: tuple[str, str]) -> bool:
    with contextlib.suppress(OSError), Wire(address) as wire:
        return wire.pipeline([login, ("GET", "no such key")]) == [b"OK", None]
    return False


def _contents(
    address: str, login: tuple[str, str], requests: tuple[tuple[Any, ...], ...]
) -> dict[tuple[Any, ...], Any]:
    """Return the value and deadline of each key, the users, and the replies to the requests."""
    with Wire(address) as wire:
        wire.pipeline([login, ("HELLO", 3)])
        found = {request: wire.call(*request) for request in (("ACL", "LIST"), *requests)}
        for database in range(DATABASES):
            wire.call("SELECT", database)
            for key in wire.call("KEYS", "*"):
                name, *options = _READS[wire.call("TYPE", key)]
                value, deadline = wire.pipeline([(name, key, *options), ("PEXPIRETIME", key)])
                found[database, key] = (sorted(value) if name == "SMEMBERS" else value, deadline)
    errors = [reply for reply in found.values() if isinstance(reply, Exception)]
    assert not errors, errors
    return found
