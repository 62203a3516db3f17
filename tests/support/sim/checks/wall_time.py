"""Checks each step of the cluster's time against the true clocks, and records the offsets.

The cluster's time is log time plus the replicated offset. A leader may step it only if a majority
of the voters' wall clocks show about the new time, and already did so some seconds earlier.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from raftkv.kv.store import KvStore
from raftkv.types import Configuration
from tests.support.builds import replace_method
from tests.support.sim.checks.invariants import Violation

if TYPE_CHECKING:
    from tests.support.sim.cluster import SimCluster, SimNode

INVARIANT = "a_step_follows_a_lasting_majority"
# The ages of two periods before a step, and how many clocks of a quorum may be missing in each.
# The earlier one allows for a leader that was paused, and for a change of members.
_PERIODS = ((0, 3300, 0), (2900, 20_000, 1))
# Covers the drift of clocks in those periods.
_DRIFT_MS = 400
# Covers the delay of reports.
_DELAY_MS = 3300
_NEVER_MS = 2.0**50


@dataclass
class _Offset:
    """An offset, and the period of true time outside which no command can have met it."""

    first_ms: float
    last_ms: float
    offset_ms: int


def cluster_time_ms(leader: SimNode) -> int:
    """Return the wall time at which a leader would execute a command now."""
    store = leader.replica.store
    time = leader.replica.writes.clock.read(leader.clock.now_ms(), store)
    return time.log_time_ms + store.wall_offset_ms


class WallTimeWatch:
    """Observes every proposed step, and the most advanced store after each turn."""

    def __init__(self, cluster: SimCluster) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._offsets: list[_Offset] = []
        self._newest_index = -1
        self._offset_ms: int | None = None
        self._lives: dict[str, int] = {}
        cluster.turn_listeners.append(self._note)
        cluster.witness_listeners.append(self._note)

    def offsets_us(self) -> tuple[tuple[int, int, int], ...]:
        """Return the offsets for `History`; its clock may be a little ahead of true time."""
        return tuple(
            (int(one.first_ms * 1000), int((one.last_ms + 1) * 1000), one.offset_ms * 1000)
            for one in self._offsets
        )

    def _note(self, node: SimNode) -> None:
        if self._lives.get(node.name) != node.life:
            self._lives[node.name] = node.life
            self._watch(node)
        store = node.replica.store
        if store.applied_index <= self._newest_index:
            return
        self._newest_index = store.applied_index
        if store.wall_offset_ms == self._offset_ms:
            return
        before_ms, self._offset_ms = self._offset_ms, store.wall_offset_ms
        open_ = [one for one in self._offsets if one.last_ms == _NEVER_MS]
        values = [one.offset_ms for one in open_]
        if self._offset_ms not in values:
            # The cluster began with this offset.
            self._offsets.append(_Offset(0, _NEVER_MS, self._offset_ms))
            return
        for one in open_[: values.index(self._offset_ms)]:
            one.last_ms = self._world.now_ms
        self._cluster.note("step_forward" if self._offset_ms > (before_ms or 0) else "step_back")

    def _watch(self, node: SimNode) -> None:
        def watched_take(store: KvStore, configuration: Configuration, now_ms: int) -> Any:
            command = take(store, configuration, now_ms)
            if command is not None:
                self._check(node, configuration, command[1] - store.wall_offset_ms, now_ms)
                self._offsets.append(_Offset(self._world.now_ms, _NEVER_MS, command[1]))
            return command

        take = replace_method(node.replica._housekeeping.wall_offset, "take", watched_take)

    def _check(self, leader: SimNode, members: Configuration, by_ms: int, turn_ms: int) -> None:
        self._cluster.invariants.checks[INVARIANT] += 1
        old_ms, sign, size_ms = cluster_time_ms(leader), 1 if by_ms > 0 else -1, abs(by_ms)
        clocks = [self._cluster.network.nodes[one.id].clock for one in members.voters]
        least_ms = max(size_ms / 5, 0.97 * size_ms - 500 - _DRIFT_MS)
        most_ms = 1.03 * size_ms + 1000 + _DRIFT_MS + _DELAY_MS
        # A long command may have run since the turn began.
        stalled_ms = leader.clock.now_ms() - turn_ms
        for newest_ms, oldest_ms, missing in _PERIODS:
            period_ms = newest_ms, oldest_ms + stalled_ms
            count = sum(
                any(least_ms <= sign * (wall - old_ms) <= most_ms for wall in one.walls(*period_ms))
                for one in clocks
            )
            if count < max(1, members.quorum - missing):
                raise Violation(
                    f"{leader.name} steps the time by {by_ms} ms, but only {count} of "
                    f"{len(clocks)} clocks agreed {period_ms[0]} to {period_ms[1]} ms earlier",
                    invariant=INVARIANT,
                )
