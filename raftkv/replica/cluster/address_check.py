"""Checks that this node's addresses match those that the cluster gives to clients and peers.

A node's addresses are in its own config file, which the operator edits to move it, and in the
membership in the log, which all other nodes use. If they differ on the leader, clients are
redirected to an address where nothing may be listening. Such a node logs a warning, and transfers
leadership to a node whose addresses match. If there is none it stays the leader, because the
remedy, `member move`, needs one.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Callable, Sequence

from raftkv.config.schema import split_address
from raftkv.engine.core import RaftCore
from raftkv.engine.ready import PeerHello
from raftkv.replica.cluster.leader_transfer import TransferTracker
from raftkv.seams import Failure, Network, Observer
from raftkv.types import Configuration, Member, NodeId

# Time between transfer attempts. Writes wait during each attempt, so the time doubles up to the
# maximum.
RETRY_MS = 2000
RETRY_MS_MAX = 60_000


class _IgnoredOutcome:
    """Completion that ignores the outcome of an automatic leadership transfer."""

    def resolve(self, results: Sequence[object]) -> None:
        """Ignore the result."""

    def fail(self, failure: Failure) -> None:
        """Ignore the failure."""


class AddressCheck:
    """Compares this node's addresses, and tracks which linked members have a mismatch.

    Attributes:
        warning: The mismatch and its remedy; empty if the addresses match.
        advice: The `readdress_advice` at the start, until this node finds a leader after all.
    """

    def __init__(self, own: Member | None, observer: Observer) -> None:
        """Start without a configuration to compare with.

        Args:
            own: This node as its config file lists it.
            observer: Notified when a mismatch appears or disappears.
        """
        self._own = own
        self._observer = observer
        self._misplaced: dict[NodeId, bool] = {}
        self._due_ms = 0
        self._pause_ms = RETRY_MS
        self._is_unannounced = False
        self.warning = self.advice = ""

    def linked(self, node: NodeId, hello: PeerHello) -> None:
        """Record whether a member's addresses match, from its handshake."""
        self._misplaced[node] = hello.misplaced

    def lost(self, node: NodeId) -> None:
        self._misplaced.pop(node, None)

    def is_misplaced(self, node: NodeId) -> bool:
        """Whether a linked member has reported a mismatch."""
        return self._misplaced.get(node, False)

    def compare(self, committed: Configuration) -> None:
        """Compare the config file with a committed configuration."""
        before, self.warning = self.warning, self._difference(committed)
        if self.warning != before:
            self._pause_ms = RETRY_MS
            if self.warning:
                self._observer.event("address_differs", reason=self.warning)
            else:
                self._observer.event("address_agrees")
        if bool(self.warning) is not bool(before):
            self._is_unannounced = not self._is_unannounced

    def compare_all(self, listed: Sequence[Member], stored: Configuration) -> None:
        """Compare all members in the config file with those in the data directory, at the start."""
        self.advice = readdress_advice(self._own.id, listed, stored) if self._own else ""
        if self.advice:
            self._observer.event("address_differs", reason=self.advice)

    def take_unannounced(self) -> bool:
        """Return whether peers must be told of a changed address mismatch, and reset that flag."""
        unannounced, self._is_unannounced = self._is_unannounced, False
        return unannounced

    def turn(
        self, core: RaftCore, network: Network, leader_transfer: TransferTracker, now_ms: int
    ) -> None:
        """Transfer leadership away if this node's addresses mismatch, and tell peers of changes."""
        if not core.is_leader:
            # Reconnect now, since the leader may be looking for a successor. A leader does not,
            # because it would stall.
            if self.take_unannounced():
                for member in core.contacts:
                    network.drop(member.id, "reconnecting to report this node's address check")
        elif self.warning and core.has_own_noop:
            successor = self.successor(
                core.committed_configuration,
                core.match_index,
                now_ms,
                commit_index=core.commit_index,
                rank=core.successor_rank,
            )
            if successor is not None:
                leader_transfer.begin(successor, _IgnoredOutcome())

    def successor(
        self,
        committed: Configuration,
        match_index: Callable[[NodeId], int],
        now_ms: int,
        *,
        commit_index: int = 0,
        rank: Callable[[NodeId], tuple[int, ...]] = lambda _: (),
    ) -> NodeId | None:
        """Return the voter to transfer leadership to now, or None.

        Args:
            committed: The committed configuration.
            match_index: Returns a member's match index.
            now_ms: Monotonic time.
            commit_index: A member with a shorter log cannot take over immediately.
            rank: Orders the others, before the length of their logs does.
        """
        if not self.warning:
            return None
        if now_ms < self._due_ms:
            return None
        voters = [
            voter.id
            for voter in committed.data_voters
            if self._misplaced.get(voter.id) is False and match_index(voter.id) >= commit_index
        ]
        if not voters:
            return None
        self._due_ms = now_ms + self._pause_ms
        self._pause_ms = min(2 * self._pause_ms, RETRY_MS_MAX)
        return max(voters, key=lambda voter: (rank(voter), match_index(voter)))

    def _difference(self, committed: Configuration) -> str:
        own = self._own
        member = committed.member(own.id) if own is not None else None
        if own is None or member is None or not own.client or not member.client:
            return ""
        if not _addresses_differ(own.client, member.client) and not _addresses_differ(
            own.peer, member.peer
        ):
            return ""
        return (
            f"{own.id} is at {own.client} and {own.peer} in its config file, but the cluster sends "
            f"clients to {member.client} and peers to {member.peer}: correct the file and "
            f"restart, or run `raftkv member move {own.id} {own.client} {own.peer}`"
        )


def readdress_advice(node: NodeId, listed: Sequence[Member], stored: Configuration) -> str:
    """Name the remedy if a config moves its node, and so many others that no quorum stays.

    Fewer differences are normal, because `member move` updates no files.
    """
    moved = {
        new.id: f"{new.id} at {new.peer} instead of {old.peer}"
        for new in listed
        if (old := stored.member(new.id)) and _spelling(old.peer) != _spelling(new.peer)
    }
    staying = sum(voter.id not in moved for voter in stored.voters)
    if node not in moved or len(moved) == 1 or staying >= stored.quorum:
        return ""
    return (
        f"the config file has {', '.join(moved.values())}, but nodes dial the addresses in their "
        "data directories. If the machines have moved or are copies, stop all nodes and run "
        "`raftkv member readdress --config CONFIG_FILE`; otherwise correct the file"
    )


def _spelling(address: str) -> str:
    return address.lower().replace(".:", ":").replace("localhost:", "127.0.0.1:")


def _addresses_differ(one: str, other: str) -> bool:
    """Whether two addresses certainly differ.

    Host names are not compared: `localhost`, `127.0.0.1` and the machine's name may be one host.
    """
    (host, port), (other_host, other_port) = split_address(one), split_address(other)
    if port != other_port:
        return True
    try:
        return ipaddress.ip_address(host) != ipaddress.ip_address(other_host)
    except ValueError:
        return False
