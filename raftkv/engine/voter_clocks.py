"""Combines the clocks that voters report, so that no single clock decides the log time."""

from __future__ import annotations

from typing import Final

from raftkv.engine.local_node import LocalNode
from raftkv.engine.membership import Membership
from raftkv.types import NodeId

# How long a report of a wall clock counts, beyond the time between two heartbeats.
REPORT_AGE_MS_MAX: Final = 3000


class VoterClocks:
    """The voters' wall clocks, and their estimates of the log time at the last election."""

    def __init__(self, local: LocalNode, members: Membership) -> None:
        self._local = local
        self._members = members
        # The estimates of the nodes that voted for this one, including itself, each minus this
        # node's boot clock at the time.
        self._log_offsets_ms: list[int] = []

    def begin_election(self) -> None:
        """Replace the estimates of the previous election with this node's own."""
        self._log_offsets_ms = []
        self.note_log_time(self._local.log_time_ms)

    def note_log_time(self, log_time_ms: int) -> None:
        """Record a voter's log time estimate; 0 means that it has none."""
        if log_time_ms:
            self._log_offsets_ms.append(log_time_ms - self._local.now_ms)

    def quorum_log_time_ms(self) -> int:
        """Return the median of the log time estimates sent with the votes; 0 if there were none."""
        offsets = self._log_offsets_ms
        return _lower_median(offsets) + self._local.now_ms if offsets else 0

    def note_wall(self, node_id: NodeId, wall_ms: int) -> None:
        """Record a peer's wall clock from its vote, whose delay is unknown."""
        state = self._members.peers[node_id]
        state.wall_offset_ms, state.wall_asked_ms = wall_ms - self._local.now_ms, 0

    def wall_offsets(self, since_ms: int) -> list[tuple[int, int]]:
        """Return each voter's wall clock minus this node's boot clock, as (least, most).

        A voter is left out unless its clock was read recently, and after `since_ms`.
        """
        local = self._local
        since_ms = max(since_ms, 0, local.now_ms - REPORT_AGE_MS_MAX - local.settings.heartbeat_ms)
        offsets: list[tuple[int, int]] = []
        for state in self._members.quorum_view.peers:
            offset_ms = state.wall_offset_ms
            if offset_ms is not None and state.wall_asked_ms > since_ms:
                offsets.append((offset_ms, offset_ms + state.wall_delay_ms))
        if self._members.may_vote and local.now_ms > since_ms:
            own_ms = local.wall_ms - local.now_ms
            offsets.append((own_ms, own_ms))
        return offsets

    def voters_wall_ms(self) -> int | None:
        """Return the median of the voters' wall clocks, or None until a quorum has reported."""
        walls = [
            state.wall_offset_ms + self._local.now_ms
            for state in self._members.quorum_view.peers
            if state.wall_offset_ms is not None
        ]
        if self._members.may_vote:
            walls.append(self._local.wall_ms)
        # A single clock, possibly this node's, cannot be trusted.
        return (
            _lower_median(walls)
            if len(walls) >= self._members.configurations.in_force.quorum
            else None
        )

    def all_wall_clocks_known(self) -> bool:
        """Whether every voter has reported its wall clock."""
        states = [
            self._members.peers.get(member.id)
            for member in self._members.configurations.in_force.voters
            if member.id != self._local.node_id
        ]
        return all(state is not None and state.wall_offset_ms is not None for state in states)


def _lower_median(values: list[int]) -> int:
    """Return the lower median of clock values, since expiring keys late is safer than early."""
    return sorted(values)[(len(values) - 1) // 2]
