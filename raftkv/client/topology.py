"""The client's view of the cluster: node addresses, the leader, and nodes that are down.

No I/O. The retry rules are in client.retry_policy.
"""

from __future__ import annotations

import math
from collections.abc import Container, Sequence
from typing import Final, NamedTuple

from raftkv.client.protocol import Login, split_address
from raftkv.client.served_cluster import ServedCluster

# Maximum number of remembered addresses, which accumulate as members change.
ADDRESSES_MAX: Final = 64
# How long a node that did not reply counts as down and is tried last.
FAILURE_S_MAX: Final = 5.0
# A follower that proxies never redirects, so the client asks for the leader this often.
LEADER_CHECK_S: Final = 5.0
# How long to avoid a leader that did not reply, while another node serves the requests.
SHUN_S: Final = 60.0


class _Failure(NamedTuple):
    at_s: float
    reason: str


class Roles(NamedTuple):
    """The addresses of the observers, and the number of witnesses."""

    observers: frozenset[str] = frozenset()
    witnesses: int = 0


class Route:
    """The known nodes and leader of a cluster.

    Shared by all calls of a client, from any thread: every change replaces one attribute, and a
    lost update costs one redirect.

    Args:
        addresses: Configured nodes.
        first: Index of the node to try first.
        patience_s: How long a majority may be down before calls give up. By default they wait until
            their deadline.
        database: Database that each new connection selects.
        login: Credentials for each new connection, or None.
        cluster_id: The cluster that each new connection must lead to, or None.

    Attributes:
        addresses: Configured and discovered nodes, in the order they are tried.
        served: The cluster that is in use without a `cluster_id`; None if any will do.
        leader: Address of the presumed leader, or None.
        pinned: Only one address is used, and redirects are not followed.
        members: Cluster members with data, as last reported by a node.
        roles: What that node reported about the members' votes.
        witnesses: Addresses at which a witness answered; they are tried last.
        named: Target of the last redirect, whether or not it is reachable.
        is_standalone: The node that was last connected to presents itself as a single Redis.
    """

    def __init__(
        self,
        addresses: Sequence[str],
        *,
        first: int = 0,
        patience_s: float = math.inf,
        database: int = 0,
        login: Login | None = None,
        cluster_id: str | None = None,
    ) -> None:
        self.cluster_id = cluster_id
        self.served = ServedCluster() if cluster_id is None else None
        self.database = database
        self.login = self._first_login = login
        self.addresses: tuple[str, ...] = tuple(addresses)
        self.leader: str | None = None
        self.pinned = self.is_standalone = False
        self.members: tuple[str, ...] = ()
        self.roles = Roles()
        self.witnesses: frozenset[str] = frozenset()
        self.named: str | None = None
        # For the current series of requests that reached no leader: when the first was sent, and
        # when the last failed.
        self._unanswered_s: tuple[float, float] | None = None
        self._failures: dict[str, _Failure] = {}
        self._leader_checked_s: float | None = None
        self._position = first
        self._patience_s = patience_s
        self._suspect: str | None = None
        self._parent: Route | None = None

    def pin(self, address: str) -> Route:
        """Return a route pinned to one node; members that it discovers are added to this route.

        Without a `cluster_id`, it reaches that node in any cluster, so that tools can report it.
        """
        route = Route(
            (address,), database=self.database, login=self.login, cluster_id=self.cluster_id
        )
        route.pinned, route.is_standalone = True, self.is_standalone
        route._parent, route.served = self, None
        route._failures = self._failures
        return route

    @property
    def unpinned(self) -> Route:
        """The route that this one was pinned from, or itself."""
        return self if self._parent is None else self._parent.unpinned

    @property
    def waits_for_login(self) -> bool:
        """Whether a new connection first checks that its node runs, and then waits for the login.

        A node delays logins during an election and after wrong passwords. A client that gives up
        before its deadline must not mistake that for a frozen node.
        """
        return self.login is not None and self.unpinned._patience_s < math.inf

    def may_reuse(self, cluster_id: str | None) -> bool:
        """Whether a connection that found this cluster, or None, needs no new check."""
        served = self.served
        return cluster_id is None or served is None or "" != cluster_id == served.cluster_id

    def __getstate__(self) -> object:
        # The times mean nothing on another machine's clock.
        return vars(self) | {"_unanswered_s": None, "_failures": {}, "_leader_checked_s": None}

    def keep_state(self, arguments: Sequence[bytes]) -> None:
        """Remember a successful SELECT or AUTH, so new connections repeat it until a RESET."""
        name = arguments[0].upper()
        if name == b"SELECT":
            self.database = int(arguments[1])
        elif name == b"AUTH":
            self.login = Login(*(b"default", *arguments[1:])[-2:])
        elif name == b"RESET":
            self.database, self.login = 0, self._first_login

    def choose(self, now_s: float) -> str:
        """Return the node to try next: the leader, or a node not known to be down."""
        if self.leader:
            return self.leader
        down = {*self.down(now_s), *self.witnesses}
        count = len(self.addresses)
        turns = [(self._position + step) % count for step in range(count)]
        self._position = next((one for one in turns if self.addresses[one] not in down), turns[0])
        return self.addresses[self._position]

    def follow(self, address: str, *, reported_by: str) -> None:
        """Follow a redirect to `address`."""
        host, _, port = address.rpartition(":")
        if not host:
            # As in Redis Cluster, an empty host means the host that sent the redirect.
            address = f"{reported_by.rpartition(':')[0]}:{port}"
        try:
            split_address(address)
        except ValueError:
            self.leave(reported_by)
            return
        self.learn((address,))
        self.leader = self.named = address
        self._suspect = None

    def leave(self, address: str) -> None:
        """Make the next attempt go to a node other than `address`."""
        if self.leader == address:
            self.leader = None
        self._suspect = address
        if self.addresses[self._position % len(self.addresses)] == address:
            self._position = (self._position + 1) % len(self.addresses)

    def learn(
        self, addresses: Sequence[str], leader: str | None = None, *, all_members: bool = False
    ) -> None:
        """Record the members, and optionally the leader, that a node reported.

        A leader that has just failed is ignored, because nodes keep reporting it until a new one is
        elected.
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

    def learn_roles(self, roles: Roles, address: str, *, is_witness: bool | None = None) -> None:
        """Record the roles that the node at `address` reported and, if known, its own."""
        route = self._parent or self
        route.roles = roles
        if is_witness is not None:
            route.witnesses = route.witnesses - {address} | ({address} if is_witness else set())

    def begin_leader_check(self, address: str, now_s: float) -> bool:
        """Return whether the next request to `address` should also ask for the leader.

        False for a gateway or mapped port, because the members' own addresses may be unreachable.
        """
        if self._leader_checked_s is None:
            self._leader_checked_s = now_s
        if now_s - self._leader_checked_s < LEADER_CHECK_S or address not in self.members:
            return False
        self._leader_checked_s = now_s
        return True

    def prefer(self, leader: str, now_s: float) -> None:
        """Route later requests to the reported leader, unless it recently failed to reply."""
        failure = self._failures.get(leader)
        if failure is None or now_s - failure.at_s >= SHUN_S:
            self.leader = leader

    # ------------------------------------------------------------ nodes that are down

    def note(self, address: str, reason: str, now_s: float) -> None:
        """Record why a node did not reply; an empty `reason` marks it as up."""
        if reason:
            self._failures[address] = _Failure(now_s, reason)
        else:
            self._failures.pop(address, None)

    def down(self, now_s: float) -> dict[str, str]:
        """Return the nodes that recently failed to reply, with the reasons."""
        failures = tuple(self._failures.items())
        return {
            address: failure.reason
            for address, failure in failures
            if now_s - failure.at_s < FAILURE_S_MAX
        }

    def answered(self) -> None:
        """Record that a request reached a leader."""
        self._unanswered_s = None

    def unanswered(self, sent_s: float, now_s: float) -> None:
        """Record that a request reached no leader."""
        first_s, last_s = self._unanswered_s or (sent_s, sent_s)
        self._unanswered_s = (first_s if sent_s - last_s < FAILURE_S_MAX else sent_s, now_s)

    def lacks_majority(self, now_s: float) -> bool:
        """Whether so many members have been down for so long that no leader can be elected."""
        if self._unanswered_s is None or now_s - self._unanswered_s[0] < self._patience_s:
            return False
        down = self.down(now_s)
        return bool(self.members) and self._is_majority_down(self.members, down)

    def _is_majority_down(self, members: Sequence[str], down: Container[str]) -> bool:
        """Whether the others cannot form a quorum, even if every witness is up."""
        voters = [member for member in members if member not in self.roles.observers]
        return 2 * sum(voter in down for voter in voters) >= len(voters) + self.roles.witnesses

    def troubles(self, now_s: float) -> str:
        """Describe which nodes are down and what still works; return "" if all are up."""
        known = self.members or self.addresses
        down = {address: reason for address, reason in self.down(now_s).items() if address in known}
        if not down:
            return ""
        text = "; ".join(
            reason if address in reason else f"{address}: {reason}"
            for address, reason in sorted(down.items())
        )
        if len(down) == len(known):
            return f"no node answers ({text})"
        text = f"{len(down)} of {len(known)} nodes are down ({text})"
        if self.named in down:
            text = f"the leader {self.named} does not answer; {text}"
        elif not self._is_majority_down(known, down):
            return text
        up = [address for address in known if address not in down]
        return f"{text}; stale reads may still be served by {', '.join(up)}"
