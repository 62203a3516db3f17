"""What a client knows of the nodes: where they are, who leads, and who is down.

Owns no rule of what is asked or sent again; that is client.policy. Pure.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final, NamedTuple

from raftkv.client.protocol import Login, split_address

# Limit: addresses remembered from a cluster that changes its members.
ADDRESSES_MAX: Final = 64
# A node that did not answer is asked after the others for so long.
FAILURE_S_MAX: Final = 5.0


class _Failure(NamedTuple):
    at_s: float
    trouble: str


class Route:
    """What a client knows about where the nodes are and who leads.

    Shared by all calls of a client, from any thread: every change replaces one
    attribute, and a lost update costs one redirect.

    Args:
        addresses: Given nodes.
        first: Position of the one to ask first.
        patience_s: So long a majority may be down before calls give up; by default they
            wait for it until they end.
        database: What each new connection selects.
        login: User and password with which it logs in; None for nobody's.

    Attributes:
        database: As given.
        login: As given.
        addresses: Given and learned nodes, in the order they are tried.
        leader: Address believed to lead, or None.
        pinned: True when only the one address may be asked and nothing is followed.
        members: Nodes of the cluster, as one of them has named them.
        named: Who leads in the words of another node, whether he answers or not.
    """

    def __init__(
        self,
        addresses: Sequence[str],
        *,
        first: int = 0,
        patience_s: float = math.inf,
        database: int = 0,
        login: Login | None = None,
    ) -> None:
        self.database = database
        self.login = login
        self.addresses: tuple[str, ...] = tuple(addresses)
        self.leader: str | None = None
        self.pinned = False
        self.members: tuple[str, ...] = ()
        self.named: str | None = None
        # When the first request was sent of those that no leader has answered, and when the
        # last one failed.
        self._unanswered_s: tuple[float, float] | None = None
        self._failures: dict[str, _Failure] = {}
        self._position = first
        self._patience_s = patience_s
        self._suspect: str | None = None
        self._parent: Route | None = None

    def pin(self, address: str) -> Route:
        """Return a route to one node only; what is learned there is shared with this one."""
        route = Route((address,), database=self.database, login=self.login)
        route.pinned = True
        route._parent = self
        route._failures = self._failures
        return route

    def choose(self, now_s: float) -> str:
        """Return the node to ask next: who leads, or one that is not known to be down."""
        if self.leader:
            return self.leader
        down = self.down(now_s)
        count = len(self.addresses)
        turns = [(self._position + step) % count for step in range(count)]
        self._position = next((one for one in turns if self.addresses[one] not in down), turns[0])
        return self.addresses[self._position]

    def follow(self, address: str, *, told_by: str) -> None:
        """Believe a node that says who leads."""
        host, _, port = address.rpartition(":")
        if not host:
            # As in Redis Cluster: no host means the host that was asked.
            address = f"{told_by.rpartition(':')[0]}:{port}"
        try:
            split_address(address)
        except ValueError:
            self.leave(told_by)
            return
        self.learn((address,))
        self.leader = self.named = address
        self._suspect = None

    def leave(self, address: str) -> None:
        """Ask another node than this one next."""
        if self.leader == address:
            self.leader = None
        self._suspect = address
        if self.addresses[self._position % len(self.addresses)] == address:
            self._position = (self._position + 1) % len(self.addresses)

    def learn(
        self, addresses: Sequence[str], leader: str | None = None, *, all_members: bool = False
    ) -> None:
        """Remember members that a node has named, maybe all of them, and maybe who leads.

        A leader that has just failed is not believed: nodes name the last known
        one until there is another.
        """
        if self._parent is not None:
            self._parent.learn(addresses, leader, all_members=all_members)
            return
        if all_members:
            self.members = tuple(addresses)
        merged = dict.fromkeys((*self.addresses, *addresses))
        self.addresses = tuple(merged)[:ADDRESSES_MAX]
        if leader and self.leader is None and leader != self._suspect:
            self.leader = leader

    # ------------------------------------------------------------ nodes that are down

    def note(self, address: str, trouble: str, now_s: float) -> None:
        """Remember why a node did not answer, or that it did: then there is no trouble."""
        if trouble:
            self._failures[address] = _Failure(now_s, trouble)
        else:
            self._failures.pop(address, None)

    def down(self, now_s: float) -> dict[str, str]:
        """Return the nodes that did not answer lately, and why."""
        failures = tuple(self._failures.items())
        return {
            address: failure.trouble
            for address, failure in failures
            if now_s - failure.at_s < FAILURE_S_MAX
        }

    def answered(self) -> None:
        """Remember that somebody leads."""
        self._unanswered_s = None

    def unanswered(self, sent_s: float, now_s: float) -> None:
        """Remember that a request was answered by no leader."""
        first_s, last_s = self._unanswered_s or (sent_s, sent_s)
        self._unanswered_s = (first_s if sent_s - last_s < FAILURE_S_MAX else sent_s, now_s)

    def lacks_majority(self, now_s: float) -> bool:
        """Whether the others elect nobody, because of all that are down, and for too long."""
        if self._unanswered_s is None or now_s - self._unanswered_s[0] < self._patience_s:
            return False
        down = self.down(now_s)
        return 2 * sum(member in down for member in self.members) >= len(self.members) > 0

    def troubles(self, now_s: float) -> str:
        """Describe which nodes are down, and what the others may still do; empty if none is."""
        known = self.members or self.addresses
        down = {
            address: trouble for address, trouble in self.down(now_s).items() if address in known
        }
        if not down:
            return ""
        text = "; ".join(
            trouble if address in trouble else f"{address}: {trouble}"
            for address, trouble in sorted(down.items())
        )
        if len(down) == len(known):
            return f"no node answers ({text})"
        text = f"{len(down)} of {len(known)} nodes are down ({text})"
        if self.named in down:
            text = f"{self.named} leads, and does not answer; {text}"
        elif 2 * len(down) < len(known):
            return text
        up = [address for address in known if address not in down]
        return f"{text}; reads of the level stale may still be answered by {', '.join(up)}"
