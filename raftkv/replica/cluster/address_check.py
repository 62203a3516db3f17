"""Whether this node is where the cluster sends clients and peers.

Two things say where a node can be reached: its own config file, which whoever moves it
changes, and the membership in the log, from which everybody else learns it. Where they
differ, clients of a leader are sent to an address at which perhaps nobody listens. Such a
node says so, and hands the leadership to one whose addresses agree. If there is none it goes
on leading, since `member move`, the remedy, needs a leader.

Owner: replica.replica. Tests: tests/unit/replica/cluster/test_address_check.py.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Callable, Sequence

from raftkv.config.schema import split_address
from raftkv.engine.core import RaftCore
from raftkv.engine.ready import PeerHello
from raftkv.replica.cluster.leader_transfer import Handover
from raftkv.seams import Failure, Network, Observer
from raftkv.types import Configuration, Member, NodeId

# How long a leader that should not lead waits before it tries again to hand over: writes wait
# during each attempt, so it waits twice as long after each, up to the second number.
RETRY_MS = 2000
RETRY_MS_MAX = 60_000


class _Unasked:
    """Takes the answer to a handover that nobody asked for."""

    def resolve(self, results: Sequence[object]) -> None:
        """Pass over it."""

    def fail(self, failure: Failure) -> None:
        """Pass over it."""


class Placement:
    """Compares both; knows which of the linked members have the same trouble.

    Attributes:
        warning: What differs and what to do; empty if all is well.
    """

    def __init__(self, own: Member | None, observer: Observer) -> None:
        """Know the file, and nothing of the log yet.

        Args:
            own: This node, as its config file lists it.
            observer: Hears when a difference is found, and when it is gone.
        """
        self._own = own
        self._observer = observer
        self._misplaced: dict[NodeId, bool] = {}
        self._due_ms = 0
        self._pause_ms = RETRY_MS
        self._is_untold = False
        self.warning = ""

    def linked(self, node: NodeId, hello: PeerHello) -> None:
        """A member has said whether its addresses agree."""
        self._misplaced[node] = hello.misplaced

    def lost(self, node: NodeId) -> None:
        """A member is gone."""
        self._misplaced.pop(node, None)

    def compare(self, committed: Configuration) -> None:
        """Look at a committed configuration."""
        before, self.warning = self.warning, self._difference(committed)
        if self.warning != before:
            self._pause_ms = RETRY_MS
            if self.warning:
                self._observer.event("address_differs", reason=self.warning)
            else:
                self._observer.event("address_agrees")
        if bool(self.warning) is not bool(before):
            self._is_untold = not self._is_untold

    def take_untold(self) -> bool:
        """Whether the peers believe otherwise, which they hear when a link comes up; once."""
        untold, self._is_untold = self._is_untold, False
        return untold

    def turn(self, core: RaftCore, network: Network, handover: Handover, now_ms: int) -> None:
        """Do not lead where clients are sent to another address than this node's."""
        if not core.is_leader:
            # At once, since a leader may look for a successor. One that leads would stall.
            if self.take_untold():
                for member in core.contacts:
                    network.drop(member.id, "this node's addresses are told anew")
        elif self.warning and core.has_own_noop:
            successor = self.successor(
                core.committed_configuration,
                core.match_index,
                now_ms,
                commit_index=core.commit_index,
            )
            if successor is not None:
                handover.begin(successor, _Unasked())

    def successor(
        self,
        committed: Configuration,
        match_index: Callable[[NodeId], int],
        now_ms: int,
        *,
        commit_index: int = 0,
    ) -> NodeId | None:
        """Return to whom a leader should hand over now, if it should and can.

        Args:
            committed: Configuration.
            match_index: How much of the log a member has.
            now_ms: Boot time.
            commit_index: Whoever has less cannot take over at once.
        """
        if not self.warning:
            return None
        if now_ms < self._due_ms:
            return None
        voters = [
            voter.id
            for voter in committed.voters
            if self._misplaced.get(voter.id) is False and match_index(voter.id) >= commit_index
        ]
        if not voters:
            return None
        self._due_ms = now_ms + self._pause_ms
        self._pause_ms = min(2 * self._pause_ms, RETRY_MS_MAX)
        return max(voters, key=match_index)

    def _difference(self, committed: Configuration) -> str:
        own = self._own
        member = committed.member(own.id) if own is not None else None
        if own is None or member is None or not own.client or not member.client:
            return ""
        if not _elsewhere(own.client, member.client) and not _elsewhere(own.peer, member.peer):
            return ""
        return (
            f"{own.id} is at {own.client} and {own.peer} by its config file, but the cluster sends "
            f"clients to {member.client} and peers to {member.peer}: correct the file and "
            f"restart, or run `raftkv member move {own.id} {own.client} {own.peer}`"
        )


def _elsewhere(one: str, other: str) -> bool:
    """Whether two addresses certainly differ.

    Names say little: `localhost`, `127.0.0.1` and the name of the machine may all be one.
    """
    (host, port), (other_host, other_port) = split_address(one), split_address(other)
    if port != other_port:
        return True
    try:
        return ipaddress.ip_address(host) != ipaddress.ip_address(other_host)
    except ValueError:
        return False
