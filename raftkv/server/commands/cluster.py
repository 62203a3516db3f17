"""CLUSTER, READONLY, READWRITE and ASKING, for Redis Cluster clients.

One shard owns all 16384 slots. Its master is the leader, or the last known leader during an
election. Slots never move, so ASKING does nothing. In standalone mode, all of them are refused.
"""

from __future__ import annotations

from functools import wraps

from raftkv.errors import CommandError
from raftkv.kv.algorithms.hash_slots import SLOT_COUNT, key_slot
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.resp.encoder import Verbatim
from raftkv.server.clients.runs import DeferredResult
from raftkv.server.cluster.topology import ShardNode, cluster_node_id, slot_map
from raftkv.server.command_table import Handler
from raftkv.server.commands.connection import parse_integer
from raftkv.server.commands.context import CommandContext, help_handler

_LAST_SLOT = SLOT_COUNT - 1

HELP = """CLUSTER <subcommand> [<arg> [value] [opt] ...]. Subcommands are:
COUNTKEYSINSLOT <slot>
    Return the number of keys in <slot> in this node's copy of the data.
INFO
    Return information about the cluster.
KEYSLOT <key>
    Return the hash slot for <key>.
MYID
    Return the node id.
MYSHARDID
    Return the id of the only shard.
NODES
    Return cluster configuration seen by node. Output format:
    <id> <ip:port@bus-port> <flags> <master> <pings> <pongs> <epoch> <link> <slot> ...
SLOTS
    Return information about slots range mappings: start, end, master and replicas.
SHARDS
    Return information about slot range mappings and the nodes associated with them.
HELP
    Print this help."""


def handle_slots(context: CommandContext, arguments: list[bytes]) -> object:
    """CLUSTER SLOTS"""
    return slot_map(context.shard_nodes(), context.node.replica.configuration)


def handle_shards(context: CommandContext, arguments: list[bytes]) -> object:
    """CLUSTER SHARDS"""
    status = context.node.replica.status()
    matches = {peer.id: peer.match_index for peer in status.peers}
    nodes: list[object] = [
        {
            b"id": node.cluster_id.encode(),
            b"port": node.port,
            b"ip": node.host.encode(),
            b"endpoint": node.host.encode(),
            b"role": b"master" if node.is_master else b"replica",
            b"replication-offset": (
                status.last_index if node.is_self else matches.get(node.member.id, 0)
            ),
            b"health": b"online" if node.is_reachable else b"fail",
        }
        for node in context.shard_nodes()
    ]
    return [{b"slots": [0, _LAST_SLOT], b"nodes": nodes}]


def _node_line(node: ShardNode, master_id: str, term: int) -> str:
    flags = ("myself," if node.is_self else "") + ("master" if node.is_master else "slave")
    if not node.is_reachable:
        flags += ",fail?"
    link = "connected" if node.is_reachable else "disconnected"
    line = (
        f"{node.cluster_id} {node.host}:{node.port}@{node.bus_port} {flags} "
        f"{'-' if node.is_master else master_id} 0 0 {term} {link}"
    )
    return f"{line} 0-{_LAST_SLOT}" if node.is_master else line


def handle_nodes(context: CommandContext, arguments: list[bytes]) -> object:
    """CLUSTER NODES"""
    nodes = context.shard_nodes()
    term = context.node.replica.status().term
    master_id = nodes[0].cluster_id if nodes else "-"
    text = "".join(f"{_node_line(node, master_id, term)}\n" for node in nodes)
    return Verbatim(text.encode())


def handle_info(context: CommandContext, arguments: list[bytes]) -> object:
    """CLUSTER INFO"""
    replica = context.node.replica
    status = replica.status()
    known = replica.is_leader or replica.has_leader
    covered = SLOT_COUNT if known else 0
    fields = {
        "cluster_state": "ok" if known else "fail",
        "cluster_slots_assigned": SLOT_COUNT,
        "cluster_slots_ok": covered,
        "cluster_slots_pfail": SLOT_COUNT - covered,
        "cluster_slots_fail": 0,
        "cluster_known_nodes": len(replica.configuration.members),
        "cluster_size": 1,
        "cluster_current_epoch": status.term,
        "cluster_my_epoch": status.term,
        "cluster_stats_messages_sent": 0,
        "cluster_stats_messages_received": 0,
    }
    return Verbatim("".join(f"{name}:{value}\r\n" for name, value in fields.items()).encode())


def handle_myid(context: CommandContext, arguments: list[bytes]) -> object:
    """CLUSTER MYID"""
    return cluster_node_id(context.node.replica.node_id).encode()


def handle_myshardid(context: CommandContext, arguments: list[bytes]) -> object:
    """CLUSTER MYSHARDID"""
    return cluster_node_id(context.node.replica.configuration.cluster_id).encode()


def handle_keyslot(context: CommandContext, arguments: list[bytes]) -> object:
    """CLUSTER KEYSLOT key"""
    return key_slot(arguments[2])


def handle_countkeysinslot(context: CommandContext, arguments: list[bytes]) -> object:
    """CLUSTER COUNTKEYSINSLOT slot"""
    context.require_data()
    slot = parse_integer(arguments[2])
    if not 0 <= slot < SLOT_COUNT:
        raise CommandError("ERR Invalid slot")
    command = (Opcode.COUNTKEYSINSLOT.value, slot)
    replica = context.node.replica
    return DeferredResult(lambda slot: replica.reads.read_sliced(command, slot, linearizable=False))


def handle_readonly(context: CommandContext, arguments: list[bytes]) -> object:
    """READONLY"""
    context.client.settings.readonly = True
    return "OK"


def handle_readwrite(context: CommandContext, arguments: list[bytes]) -> object:
    """READWRITE"""
    context.client.settings.readonly = False
    return "OK"


def handle_asking(context: CommandContext, arguments: list[bytes]) -> object:
    """ASKING"""
    return "OK"


def _unless_standalone(handler: Handler) -> Handler:
    @wraps(handler)
    def handle(context: CommandContext, arguments: list[bytes]) -> object:
        if context.is_standalone:
            raise CommandError("ERR This instance has cluster support disabled")
        return handler(context, arguments)

    return handle


_HANDLERS = {
    "cluster|slots": handle_slots,
    "cluster|shards": handle_shards,
    "cluster|nodes": handle_nodes,
    "cluster|info": handle_info,
    "cluster|myid": handle_myid,
    "cluster|myshardid": handle_myshardid,
    "cluster|keyslot": handle_keyslot,
    "cluster|countkeysinslot": handle_countkeysinslot,
    "cluster|help": help_handler(HELP),
    "readonly": handle_readonly,
    "readwrite": handle_readwrite,
    "asking": handle_asking,
}
HANDLERS = {name: _unless_standalone(handler) for name, handler in _HANDLERS.items()}
