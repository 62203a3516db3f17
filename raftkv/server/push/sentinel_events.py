"""Publishes Redis Sentinel events: master changes and unreachable members.

Sentinel clients subscribe to these channels on one node, and look up the master again when an event
arrives. Each node publishes its own view, to its own subscribers only. TLS clients receive TLS
addresses where this node knows them.

As in Redis, `+switch-master` is followed by a `+slave` for each other member: node-redis listens
only to the latter. Witnesses are never mentioned.
"""

from __future__ import annotations

from raftkv.server.cluster.addresses import ClientAddresses
from raftkv.server.cluster.topology import redis_address, split_host_port
from raftkv.server.ports import Replica
from raftkv.server.push.pubsub import Subscriptions
from raftkv.types import Member, NodeId

# The master name that Sentinel clients must ask for.
MASTER_NAME = b"raftkv"

SENTINEL_CHANNELS = (b"+switch-master", b"+slave", b"+sdown", b"-sdown")


class SentinelEvents:
    """Publishes Sentinel events to the subscribers of one node."""

    def __init__(
        self, replica: Replica, addresses: ClientAddresses, subscriptions: Subscriptions
    ) -> None:
        self._addresses = addresses
        self._replica = replica
        self._subscriptions = subscriptions
        self._master: Member | None = None

    def leader_changed(self) -> None:
        """Publish `+switch-master` if the leader differs from the last known one."""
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
            fields = (
                MASTER_NAME,
                *self._host_and_port(before, tls),
                *self._host_and_port(leader, tls),
            )
            self._publish(b"+switch-master", fields, tls)
            for member in replica.configuration.members:
                if member.id != leader.id and not member.is_witness:
                    self._publish(b"+slave", self._described(member, tls), tls)

    def peer_up(self, node: NodeId) -> None:
        """Publish that a member is reachable."""
        self._publish_member(b"-sdown", node)

    def peer_down(self, node: NodeId) -> None:
        """Publish that a member is unreachable from this node."""
        self._publish_member(b"+sdown", node)

    def _publish_member(self, channel: bytes, node: NodeId) -> None:
        member = self._replica.configuration.member(node)
        if member is not None and not member.is_witness:
            for tls in (False, True):
                self._publish(channel, self._described(member, tls), tls)

    def _described(self, member: Member, tls: bool) -> tuple[bytes, ...]:
        """Return the fields with which Sentinel identifies an instance."""
        host, port = self._host_and_port(member, tls)
        master = self._master
        if master is None or master.id == member.id:
            return (b"master", MASTER_NAME, host, port)
        name = redis_address(self._address(member, tls)).encode()
        return (b"slave", name, host, port, b"@", MASTER_NAME, *self._host_and_port(master, tls))

    def _publish(self, channel: bytes, fields: tuple[bytes, ...], tls: bool) -> None:
        self._subscriptions.deliver(channel, b" ".join(fields), tls=tls)

    def _host_and_port(self, member: Member, tls: bool) -> tuple[bytes, bytes]:
        host, port = split_host_port(self._address(member, tls))
        return host.encode(), b"%d" % port

    def _address(self, member: Member, tls: bool) -> str:
        """Return a member's address for a TLS or plain client, or else its configured address."""
        return self._addresses.of(member, tls=tls) or member.client
