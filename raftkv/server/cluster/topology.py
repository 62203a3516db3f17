"""The cluster as Redis Cluster and Sentinel clients expect it: one shard with one master.

Each member gets an id of 40 hex digits, a separate host and port, and a bus port. The last known
leader is the master of all slots. Once a configuration is known, the list is never empty and always
has a master, because clients refuse to start otherwise. Witnesses are left out, since clients read
from every listed node.
"""

from __future__ import annotations

from dataclasses import dataclass

from raftkv.kv.algorithms.hash_slots import SLOT_COUNT
from raftkv.server.cluster.leader_tracker import LeaderTracker
from raftkv.types import Configuration, Member, MemberRole
from raftkv.types.cluster_ids import redis_id


@dataclass(frozen=True, slots=True, kw_only=True)
class ShardNode:
    """One member as Redis clients see it.

    Attributes:
        cluster_id: 40 hex digits, the same on every node and after restarts.
        host: Advertised client host, without brackets.
        port: Advertised client port.
        bus_port: Port of the peer protocol.
        is_master: It is the leader, or the last known one.
        is_self: It is this node.
        is_reachable: It is this node, or is believed to be up.
    """

    member: Member
    cluster_id: str
    host: str
    port: int
    bus_port: int
    is_master: bool
    is_self: bool
    is_reachable: bool


def cluster_node_id(node_id: str) -> str:
    """Return a node's Redis Cluster id of 40 hex digits."""
    return redis_id(node_id)


def split_host_port(address: str) -> tuple[str, int]:
    """Split an advertised `host:port`, dropping IPv6 brackets."""
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port)


def redis_address(address: str) -> str:
    """Format an address without IPv6 brackets, since Redis clients split at the last colon."""
    host, port = split_host_port(address)
    return f"{host}:{port}"


def shard_nodes(leader_tracker: LeaderTracker, *, tls: bool | None = None) -> list[ShardNode]:
    """Return the members with data that a client can reach, master first and then by id.

    `tls` selects TLS or plain addresses. None returns all members with their addresses in the log.
    """
    replica = leader_tracker.replica
    status = replica.status()
    members = [member for member in replica.configuration.members if not member.is_witness]
    leader = replica.leader
    master_id = leader.id if leader is not None else None
    if replica.is_leader:
        master_id = replica.node_id
    if master_id is not None and leader_tracker.is_recently_lost(master_id):
        master_id = None
    addresses = {member.id: member.client for member in members}
    if tls is not None:
        addresses = {member.id: leader_tracker.addresses.of(member, tls=tls) for member in members}
    if master_id is None or not addresses.get(master_id):
        # There is no leader, or the client cannot reach it. Naming this node, or else one that is
        # up, keeps the reply well-formed; that node holds, forwards or redirects the requests.
        master_id = min(
            (member.id for member in members if addresses[member.id]),
            key=lambda node: (node != replica.node_id, node not in leader_tracker.linked, node),
            default=None,
        )
    connected = {peer.id: peer.connected for peer in status.peers}
    nodes = []
    for member in sorted(members, key=lambda member: (member.id != master_id, member.id)):
        if not addresses[member.id]:
            continue
        host, port = split_host_port(addresses[member.id])
        is_self = member.id == replica.node_id
        up = replica.has_leader if member.id == master_id else connected.get(member.id, True)
        nodes.append(
            ShardNode(
                member=member,
                cluster_id=cluster_node_id(member.id),
                host=host,
                port=port,
                bus_port=split_host_port(member.peer)[1],
                is_master=member.id == master_id,
                is_self=is_self,
                is_reachable=is_self or up,
            )
        )
    return nodes


def slot_map(nodes: list[ShardNode], configuration: Configuration) -> list[object]:
    """Return the reply to CLUSTER SLOTS."""
    listed = [
        [node.host.encode(), node.port, node.cluster_id.encode(), _metadata(node, configuration)]
        for node in nodes
    ]
    return [[0, SLOT_COUNT - 1, *listed]]


def _metadata(node: ShardNode, configuration: Configuration) -> object:
    """Return what tells a client whether the nodes that it reaches can form a quorum."""
    fields = {}
    if node.member.role is MemberRole.OBSERVER:
        fields[b"role"] = b"observer"
    if node.is_master and configuration.witnesses:
        fields[b"witnesses"] = b"%d" % len(configuration.witnesses)
    return fields or []
