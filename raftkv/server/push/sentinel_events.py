"""What a Sentinel would publish: who the master is, and who is out of reach.

Clients in Sentinel mode listen to these channels on one of the nodes and look for
the master anew when something comes. Every node publishes what it sees itself, to
its own subscribers only: the others see for themselves. Whoever came over TLS is told
addresses for TLS, as far as this node knows them.

`+switch-master` is followed by a `+slave` for each other member, as it is with
Redis: node-redis listens to the latter only.
"""

from __future__ import annotations

from raftkv.server.cluster.addresses import ClientAddresses
from raftkv.server.cluster.topology import redis_address, split_host_port
from raftkv.server.ports import Replica
from raftkv.server.push.pubsub import Subscriptions
from raftkv.types import Member, NodeId

# What a client in Sentinel mode is told to ask for.
MASTER_NAME = b"raftkv"


class SentinelEvents:
    """Publishes to the subscribers of one node."""

    def __init__(
        self, replica: Replica, addresses: ClientAddresses, subscriptions: Subscriptions
    ) -> None:
        """Start without a master."""
        self._addresses = addresses
        self._replica = replica
        self._subscriptions = subscriptions
        self._master: Member | None = None

    def leader_changed(self) -> None:
        """Look who leads; say so if it is another one than the last known."""
        replica = self._replica
        leader: Member | None = None
        if replica.is_leader:
            leader = replica.configuration.member(replica.node_id)
        elif replica.has_leader:
            leader = replica.leader
        before = self._master
        if leader is None or (before is not None and before.id == leader.id):
            return
        self._master = leader
        if before is None:
            return
        for tls in (False, True):
            words = (MASTER_NAME, *self._place(before, tls), *self._place(leader, tls))
            self._publish(b"+switch-master", words, tls)
            for member in replica.configuration.members:
                if member.id != leader.id:
                    self._publish(b"+slave", self._described(member, tls), tls)

    def peer_up(self, node: NodeId) -> None:
        """A member can be reached."""
        self._tell(b"-sdown", node)

    def peer_down(self, node: NodeId) -> None:
        """A member cannot be reached from here."""
        self._tell(b"+sdown", node)

    def _tell(self, channel: bytes, node: NodeId) -> None:
        member = self._replica.configuration.member(node)
        if member is not None:
            for tls in (False, True):
                self._publish(channel, self._described(member, tls), tls)

    def _described(self, member: Member, tls: bool) -> tuple[bytes, ...]:
        """Return the words by which a Sentinel names an instance."""
        host, port = self._place(member, tls)
        master = self._master
        if master is None or master.id == member.id:
            return (b"master", MASTER_NAME, host, port)
        name = redis_address(self._address(member, tls)).encode()
        return (b"slave", name, host, port, b"@", MASTER_NAME, *self._place(master, tls))

    def _publish(self, channel: bytes, words: tuple[bytes, ...], tls: bool) -> None:
        self._subscriptions.deliver(channel, b" ".join(words), tls=tls)

    def _place(self, member: Member, tls: bool) -> tuple[bytes, bytes]:
        host, port = split_host_port(self._address(member, tls))
        return host.encode(), b"%d" % port

    def _address(self, member: Member, tls: bool) -> str:
        """Return where such a client reaches a member, or what the log says if it cannot."""
        return self._addresses.of(member, tls=tls) or member.client
