"""Staggers the voters' election attempts when the leader's process seems to be gone.

Without a random timeout, all voters would campaign at once and split the vote. So they take turns
at the pre-vote, and repeat it, because the others notice the loss at other moments. The turns last
for one term and one election timeout; the random timer runs beside them.

This only chooses moments and proves nothing: the leader may be alive behind a firewall. See
docs/adr/0095-fast-failover.md.
"""

from __future__ import annotations

from typing import Final

from raftkv.engine.library import Raft
from raftkv.engine.local_node import LocalNode
from raftkv.engine.membership import Membership
from raftkv.types import NodeId

_TURNS_PER_HEARTBEAT: Final = 5
# How many heartbeats a node leaves to others whom it lets go first.
_HEAD_START: Final = 2


class Succession:
    """This node's turns after it has found its leader gone.

    Attributes:
        is_leader_gone: A new connection to the last leader ended unanswered, and no leader has been
            heard since.
    """

    def __init__(self, local: LocalNode, raft: Raft, members: Membership) -> None:
        self._local = local
        self._raft = raft
        self._members = members
        self._settings = local.settings
        self.is_leader_gone = False
        self._term = 0
        self._first_ms = self._next_ms = self._end_ms = 0

    @property
    def _turn_ms(self) -> int:
        return max(1, self._settings.heartbeat_ms // _TURNS_PER_HEARTBEAT)

    def begin(self, leader: NodeId, free_ms: int) -> None:
        """Line up by id, from `free_ms` on, when this node's promise to `leader` ends."""
        own, start_ms = self._local.node_id, max(free_ms, self._local.now_ms)
        voters = self._members.configurations.in_force.voters
        ahead = [one for one in voters if one.id < own and one.id != leader and not one.is_witness]
        self._term = self._raft.term
        self._first_ms = self._next_ms = start_ms + len(ahead) * self._turn_ms
        self._end_ms = start_ms + self._settings.election_timeout_max_ms

    def due_ms(self, *, goes_last: bool) -> int | None:
        """Return when this node's next turn begins, or None if it has none."""
        if not self.is_leader_gone or self._term != self._raft.term:
            return None
        due_ms = self._next_ms
        if goes_last:
            due_ms = max(due_ms, self._first_ms + _HEAD_START * self._settings.heartbeat_ms)
        return due_ms if max(due_ms, self._local.now_ms) < self._end_ms else None

    def take_turn(self) -> None:
        self._next_ms = self._local.now_ms + self._turn_ms

    def give_way(self) -> None:
        """Leave another node the time to win its election."""
        resume_ms = self._local.now_ms + _HEAD_START * self._settings.heartbeat_ms
        self._next_ms = max(self._next_ms, resume_ms)
