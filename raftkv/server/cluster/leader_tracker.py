"""How things are with this node, as far as its clients are concerned.

The replica knows a leader until another one is elected. Clients must not be sent to one
that has just died, so a leader whose link broke counts as gone for as long as an election
takes. After that it is out of reach from here only, and is named again.

Owns which links are up, when the others broke, and whether the node is about to stop. Does
no I/O; called only on the thread that owns the state.
"""

from __future__ import annotations

from raftkv.seams import Clock
from raftkv.server.cluster.addresses import ClientAddresses
from raftkv.server.ports import Replica
from raftkv.types import Member, NodeId

# Election timeouts for which a leader whose link broke is taken to be gone, and a
# new one may not be known everywhere.
_ELECTIONS = 2


class Situation:
    """What one node makes of what its replica and its links know; implements `router.Node`.

    Attributes:
        replica: Knows the members, and which of them leads.
        linked: Members to which a link is up.
        draining: No new work is taken; the node is about to stop.
        is_catching_up: It leads, and has not applied all that was in its log when it began,
            or newer formats are about to begin.
        awaits_level: A request is held until they have begun.
        addresses: Where clients reach the members.
    """

    def __init__(self, replica: Replica, clock: Clock, election_timeout_ms_max: int) -> None:
        """Start without links."""
        self.replica = replica
        self.linked: set[NodeId] = set()
        self.draining = False
        self.is_catching_up = False
        self.awaits_level = False
        self._own_index = self._leads_since_ms = 0
        self.addresses = ClientAddresses()
        self._clock = clock
        self._patience_ms = _ELECTIONS * election_timeout_ms_max
        self._lost_links_ms: dict[NodeId, int] = {}
        self._was_leader = False
        self._leader_id: NodeId | None = None
        self._leader_since_ms: int | None = None

    # ------------------------------------------------------------ for the router

    @property
    def leads(self) -> bool:
        """Whether this node leads, and knows all that was decided before.

        Until then it could let pass what a user may do no longer.
        """
        return self.replica.is_leader and not self.is_catching_up

    @property
    def is_full(self) -> bool:
        """Whether commands that may make the dataset larger would be refused now."""
        return self.replica.dataset_is_full

    @property
    def can_read_by_index(self) -> bool:
        """Whether this node's store can answer once the leader says how far it has to be."""
        return self.replica.can_read_by_index

    @property
    def leader(self) -> Member | None:
        """Another node that is believed to lead, as far as one is known."""
        replica = self.replica
        if not replica.has_leader:
            return None
        leader = replica.leader
        if leader is None or leader.id == replica.node_id or self.is_just_lost(leader.id):
            return None
        return leader

    def leader_address(self, *, tls: bool) -> str:
        """Return where a client of that kind reaches this leader; empty if it cannot."""
        leader = self.leader
        return "" if leader is None else self.addresses.of(leader, tls=tls)

    # ------------------------------------------------------------ changes

    @property
    def is_settling(self) -> bool:
        """Whether the leader is so new that not every node may know it yet."""
        since_ms = self._leader_since_ms
        return since_ms is not None and self._clock.now_ms() - since_ms < self._patience_ms

    def is_just_lost(self, node: NodeId) -> bool:
        """Whether the link to a node broke so lately that the node is probably gone."""
        lost_ms = self._lost_links_ms.get(node)
        return lost_ms is not None and self._clock.now_ms() - lost_ms < self._patience_ms

    def peer_up(self, node: NodeId) -> None:
        """A link to a member was established."""
        self._lost_links_ms.pop(node, None)
        self.linked.add(node)

    def peer_down(self, node: NodeId) -> None:
        """A link to a member was lost."""
        self._lost_links_ms[node] = self._clock.now_ms()
        self.linked.discard(node)

    def leader_changed(self) -> bool:
        """Look who leads; return whether this node did until now and does no longer."""
        leads = self.replica.is_leader
        leader = self.leader
        if leader is not None and leader.id != self._leader_id:
            self._leader_since_ms = self._clock.now_ms()
        self._leader_id = None if leader is None else leader.id
        if leads and not self._was_leader:
            self._own_index = self.replica.status().last_index
            self._leads_since_ms = self._clock.now_ms()
            self.is_catching_up = True
            self.catch_up()
        stepped_down = self._was_leader and not leads
        self._was_leader = leads
        return stepped_down

    def catch_up(self) -> bool:
        """Look whether a new leader has applied enough by now; return whether that is news."""
        if self.replica.store.applied_index < self._own_index:
            return False
        # Not for ever: with a full disk the formats stay as they are, and reads must go on.
        is_new = self._clock.now_ms() - self._leads_since_ms < self._patience_ms
        if is_new and self.replica.is_raising_level:
            return False
        self.is_catching_up = False
        return True
