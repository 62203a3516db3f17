"""Tells the peers that this node is alive during a slow sync, and compares sync times (ADR 93).

Nothing here affects safety: votes and acknowledgements wait for their sync, however long it takes.
"""

from __future__ import annotations

from typing import Final

from raftkv.replica.cluster.fitness import Fitness
from raftkv.replica.context import ReplicaContext
from raftkv.replica.log.durability import Durability
from raftkv.replica.runtime.stalls import encode_busy
from raftkv.types.disk_speed import HANGING_MS, SLOW_MS, UNREPORTED_MS, is_much_slower
from raftkv.types.peer_frames import PEER_BUSY

# A disk must look slow for this long, and for two of its syncs. By then, the reports of peers whose
# disks slowed down at the same moment have arrived.
LASTING_MS: Final = 2000
# While the log is idle, a disk that looks slow is measured again after this time.
PROBE_MS: Final = 1000


class _Lasting:
    """A condition that counts only once it has held for some time."""

    def __init__(self) -> None:
        self._since_ms: int | None = None
        self._counts = False

    def counts(self, is_present: bool, now_ms: int, after_ms: int) -> bool:
        if not is_present:
            self._since_ms, self._counts = None, False
        elif self._since_ms is None:
            self._since_ms = now_ms
        elif now_ms - self._since_ms >= after_ms:
            self._counts = True
        return self._counts


class SlowDisk:
    """Acts on the sync times of a node whose writes wait for their sync."""

    def __init__(self, context: ReplicaContext, durability: Durability, fitness: Fitness) -> None:
        self._context = context
        self._durability = durability
        self._times = durability.times
        self._fitness = fitness
        self._is_awaited = context.config.durability.sync == "always"
        self._announced_ms = 0
        self._slow, self._outpaced = _Lasting(), _Lasting()
        self._is_slow = False

    @property
    def sync_ms(self) -> int:
        """`Status.sync_ms`."""
        times, now_ms = self._times, self._context.clock.now_ms()
        return self._is_awaited * max(times.typical_ms, times.latest_ms, times.running_ms(now_ms))

    @property
    def warning(self) -> str:
        """`Status.slow_disk_warning`."""
        context = self._context
        if self._is_awaited and self._times.running_ms(context.clock.now_ms()) > HANGING_MS:
            state = f"hanging disk: a sync in {context.wal.path} has not ended"
        elif self._is_slow:
            # Rounded, so that the text does not change with every sync.
            rounded_ms = round(self._times.typical_ms, -2)
            state = f"slow disk: a sync in {context.wal.path} takes about {rounded_ms} ms"
        else:
            return ""
        return f"{state}, and writes wait for it whenever the majority needs this node; check it"

    def turn(self, now_ms: int) -> None:
        """Tell the leader that this node lives, measure an idle disk again, and judge it."""
        if not self._is_awaited:
            return
        self._announce(now_ms)
        typical_ms = self._times.typical_ms
        if is_much_slower(max(typical_ms, self._times.latest_ms), 0):
            self._durability.probe_if_quiet(now_ms, max(PROBE_MS, typical_ms))
        self._fitness.report_sync_time(typical_ms)
        self._judge(typical_ms, now_ms)

    def _announce(self, now_ms: int) -> None:
        """Send a busy frame in place of the replies that wait for the running sync."""
        context, core = self._context, self._context.core
        heartbeat_ms = context.config.timing.heartbeat_ms
        if (
            heartbeat_ms // 2 <= self._times.running_ms(now_ms) <= HANGING_MS
            and now_ms - self._announced_ms >= heartbeat_ms // 2
            and core.leader_id not in (None, core.node_id)
            # It would cut short the hold that a long command has asked for.
            and context.stalls.current is None
        ):
            self._announced_ms = now_ms
            context.network.announce(PEER_BUSY, encode_busy(core.term, 0, leads=False))

    def _judge(self, typical_ms: int, now_ms: int) -> None:
        core, faster = self._context.core, 0
        voters = [voter.id for voter in core.configuration.voters]
        if core.node_id in voters and is_much_slower(typical_ms, 0):
            for node, sync_ms in self._fitness.peer_sync_times().items():
                other_ms = UNREPORTED_MS if sync_ms is None else sync_ms
                faster += node in voters and is_much_slower(typical_ms, other_ms)
        after_ms = max(LASTING_MS, 2 * typical_ms)
        self._is_slow = self._slow.counts(faster > 0 or typical_ms >= SLOW_MS, now_ms, after_ms)
        is_outpaced = self._outpaced.counts(faster >= core.configuration.quorum, now_ms, after_ms)
        self._fitness.report("slow", "slow disk" if is_outpaced else "")
