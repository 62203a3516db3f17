"""When the scripts of clients run: at a stop, at which the store has applied the whole log.

A stop costs the others the wait for what is on its way. So all scripts that have come by then
run one after the other and make one entry together with everybody else's writes.
`kv.lua.dry_run` says why the entry can hold what the scripts did.

Owner: replica.replica. Tests: tests/unit/replica/writes/test_script_barrier.py, tests/sim.
"""

from __future__ import annotations

from raftkv.config.schema import Config
from raftkv.engine.core import RaftCore
from raftkv.engine.ready import Proposal
from raftkv.kv.apply.batch_codec import encode_batch
from raftkv.kv.catalog import cluster_version
from raftkv.kv.lua.effects import Clockwork, Scripting
from raftkv.kv.store import KvStore
from raftkv.replica.ports import RandomSource
from raftkv.replica.writes.proposals import Batches
from raftkv.seams import Clock


class ScriptStops:
    """Runs the scripts that wait, whenever the log allows it."""

    def __init__(
        self,
        config: Config,
        core: RaftCore,
        batches: Batches,
        clock: Clock,
        random: RandomSource,
    ) -> None:
        """Start without Lua.

        Args:
            config: How long a script may take. Members before level 4 do not wait for a busy
                leader, so there it gets half of the time after which they may give it up.
            core: Of this node.
            batches: Where the scripts wait.
            clock: Of this node.
            random: For seeds.
        """
        timing = config.timing
        old_limit_ms = timing.election_timeout_ms[0] // 2
        clockwork = Clockwork(clock.now_ms, timing.script_timeout_ms, old_limit_ms)
        self._scripting = Scripting(config.limits, clockwork)
        self._core = core
        self._batches = batches
        self._clock = clock
        self._random = random

    def serve(self, store: KvStore) -> None:
        """Let a store answer scripts that only read."""
        store.run_scripts_with(self._scripting)

    def may_run(self, store: KvStore) -> bool:
        """Whether the store has applied all that any later entry will find applied."""
        core = self._core
        return core.has_own_noop and core.log.last_index == store.applied_index

    def propose(self, now_ms: int, store: KvStore, times: tuple[int, int], level: int) -> Proposal:
        """Run scripts and return the entry that holds what they did.

        Args:
            now_ms: Monotonic time.
            store: Of this node; as before afterwards.
            times: Log time and lease time of the entry.
            level: At which it is written.
        """
        stamp = (*times, self._random.getrandbits(63))
        version = cluster_version.batch_version(level)
        log = self._core.log
        rehearsal = store.rehearse(self._scripting, stamp, level)
        try:
            payload, batch = self._batches.take_rehearsed(
                now_ms,
                rehearsal,
                lambda commands: encode_batch(*stamp, commands, version),
                self._clock.now_ms,
            )
        finally:
            rehearsal.close()
        batch.messages = self._scripting.messages
        return Proposal(payload, batch, (self._core.term, log.last_index))
