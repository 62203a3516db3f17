"""SENTINEL: every node acts as a Sentinel that monitors this cluster.

The only master name is `raftkv`. Sentinel clients do not send READONLY to replicas, so they need
`proxy` routing. `push.sentinel_events` notifies them when the leader changes.

In standalone mode the command is unknown, because StackExchange.Redis takes a server that answers
it for a Sentinel. Only CKQUORUM remains, as the health check of load balancers.
"""

from __future__ import annotations

from functools import wraps

from raftkv.errors import CommandError
from raftkv.resp.encoder import NULL_ARRAY
from raftkv.server.cluster.topology import ShardNode
from raftkv.server.command_table import Handler, unknown_command
from raftkv.server.commands.context import CommandContext, help_handler
from raftkv.server.push.sentinel_events import MASTER_NAME
from raftkv.types import MemberRole

HELP = """SENTINEL <subcommand> [<arg> [value] [opt] ...]. Subcommands are:
CKQUORUM <master-name>
    Check whether the cluster has a leader.
GET-MASTER-ADDR-BY-NAME <master-name>
    Return the host and port of the leader.
MASTER <master-name>
    Show the state of the leader.
MASTERS
    List the masters; the only one is the leader.
REPLICAS <master-name>
    Show the other members that hold data.
SENTINELS <master-name>
    Show the other members as Sentinels; every member answers SENTINEL commands.
HELP
    Print this help."""


def _fields(node: ShardNode, name: bytes, flags: bytes) -> dict[bytes, object]:
    state = flags if node.is_reachable else flags + b",s_down"
    return {
        b"name": name,
        b"ip": node.host.encode(),
        b"port": b"%d" % node.port,
        b"runid": node.cluster_id.encode(),
        b"flags": state,
        b"link-pending-commands": b"0",
        b"link-refcount": b"1",
        b"last-ping-sent": b"0",
        b"last-ok-ping-reply": b"0",
        b"last-ping-reply": b"0",
        b"down-after-milliseconds": b"1000",
    }


def _master_fields(context: CommandContext) -> dict[bytes, object]:
    nodes = context.shard_nodes()
    quorum = context.node.replica.configuration.quorum
    return _fields(nodes[0], MASTER_NAME, b"master") | {
        b"role-reported": b"master",
        b"config-epoch": b"%d" % context.node.replica.status().term,
        b"num-slaves": b"%d" % (len(nodes) - 1),
        b"num-other-sentinels": b"%d" % sum(not node.is_self for node in nodes),
        b"quorum": b"%d" % quorum,
        b"failover-timeout": b"1000",
        b"parallel-syncs": b"1",
    }


def _require_master(context: CommandContext, name: bytes) -> None:
    if name != MASTER_NAME or not context.shard_nodes():
        raise CommandError("ERR No such master with that name")


def handle_get_master(context: CommandContext, arguments: list[bytes]) -> object:
    """SENTINEL GET-MASTER-ADDR-BY-NAME name"""
    nodes = context.shard_nodes()
    if not nodes or arguments[2] != MASTER_NAME:
        return NULL_ARRAY
    return [nodes[0].host.encode(), b"%d" % nodes[0].port]


def handle_masters(context: CommandContext, arguments: list[bytes]) -> object:
    """SENTINEL MASTERS"""
    _require_master(context, MASTER_NAME)
    return [_master_fields(context)]


def handle_master(context: CommandContext, arguments: list[bytes]) -> object:
    """SENTINEL MASTER name"""
    _require_master(context, arguments[2])
    return _master_fields(context)


def handle_replicas(context: CommandContext, arguments: list[bytes]) -> object:
    """SENTINEL REPLICAS name"""
    _require_master(context, arguments[2])
    master, *others = context.shard_nodes()
    replicas: list[object] = [
        _fields(node, f"{node.host}:{node.port}".encode(), b"slave")
        | {
            b"role-reported": b"slave",
            b"master-link-status": b"ok" if master.is_reachable else b"err",
            b"master-host": master.host.encode(),
            b"master-port": b"%d" % master.port,
            # Priority 0 marks a replica that never becomes the master.
            b"slave-priority": b"0" if node.member.role is MemberRole.OBSERVER else b"100",
        }
        for node in others
    ]
    return replicas


def handle_sentinels(context: CommandContext, arguments: list[bytes]) -> object:
    """SENTINEL SENTINELS name"""
    _require_master(context, arguments[2])
    sentinels: list[object] = [
        _fields(node, node.cluster_id.encode(), b"sentinel")
        for node in context.shard_nodes()
        if not node.is_self
    ]
    return sentinels


def handle_ckquorum(context: CommandContext, arguments: list[bytes]) -> object:
    """SENTINEL CKQUORUM name"""
    _require_master(context, arguments[2])
    replica = context.node.replica
    count = len(replica.configuration.members)
    if not (replica.is_leader or replica.has_leader):
        raise CommandError(f"NOQUORUM {count} members. No leader is known")
    return f"OK {count} usable Sentinels. Quorum and failover authorization can be reached"


def _unless_standalone(handler: Handler) -> Handler:
    @wraps(handler)
    def handle(context: CommandContext, arguments: list[bytes]) -> object:
        if context.is_standalone:
            raise CommandError(unknown_command(arguments))
        return handler(context, arguments)

    return handle


_DISCOVERY = {
    "sentinel|get-master-addr-by-name": handle_get_master,
    "sentinel|masters": handle_masters,
    "sentinel|master": handle_master,
    "sentinel|replicas": handle_replicas,
    "sentinel|slaves": handle_replicas,
    "sentinel|sentinels": handle_sentinels,
    "sentinel|help": help_handler(HELP),
}
HANDLERS = {
    **{name: _unless_standalone(handler) for name, handler in _DISCOVERY.items()},
    "sentinel|ckquorum": handle_ckquorum,
}
