"""RAFT ON: runs an administrative command on another member, for a client that cannot reach it.

`kv.catalog.remote_commands` lists the commands, and `remote.remote_calls` carries them.
"""

from __future__ import annotations

from functools import partial
from typing import Final, cast

from raftkv.errors import CommandError
from raftkv.kv.catalog.remote_commands import (
    ON_ARGS,
    REMOTE_COMMANDS,
    changes_nothing,
    is_remote_command,
)
from raftkv.resp.encoder import encode_bulk, encode_error
from raftkv.server.clients.runs import DeferredResult, Run
from raftkv.server.command_table import printable
from raftkv.server.commands.context import CommandContext
from raftkv.server.commands.raft_member import NO_LEADER
from raftkv.server.remote.remote_calls import Caller
from raftkv.server.remote.remote_frames import ARGUMENT_BYTES, COMMAND_BYTES_MAX
from raftkv.types import NodeId

# No node id can have these forms.
_LEADER: Final = b"@leader"
_ALL: Final = b"*"
_NOT_REMOTE: Final = "ERR the command of RAFT ON must be one of " + ", ".join(
    sorted(name.decode().replace("|", " ") for name in REMOTE_COMMANDS)
)


def handle_on(context: CommandContext, arguments: list[bytes]) -> object:
    """RAFT ON node | @leader | * command [argument ...]"""
    target, args = arguments[2], arguments[ON_ARGS:]
    if not is_remote_command(args):
        raise CommandError(_NOT_REMOTE)
    size = sum(map(len, args)) + ARGUMENT_BYTES * len(args)
    if size > COMMAND_BYTES_MAX:
        raise CommandError(
            f"ERR the command of RAFT ON must have at most {COMMAND_BYTES_MAX} bytes, got {size}"
        )
    client = context.client
    caller = Caller(client.settings, client.address, client.id, client.quit)
    if target == _ALL:
        if not changes_nothing(args):
            raise CommandError("ERR RAFT ON * runs only commands that change nothing; name a node")
        return DeferredResult(
            lambda completion: _ask_all(context, args, caller, cast(Run, completion))
        )
    wants_leader = target.lower() == _LEADER
    node = _leader(context) if wants_leader else _member(context, target)

    def finish(run: Run, reply: bytes) -> None:
        if reply.startswith(b"-MOVED "):
            # A client that followed the redirect would repeat the same request there.
            reply = encode_error(
                f"NOTAPPLIED {node} is no longer the leader"
                if wants_leader
                else f"ERR {node} is not the leader; use RAFT ON @leader"
            )
        run.resolve_reply([reply])

    calls = context.node.remote_calls
    return DeferredResult(
        lambda completion: calls.call(node, args, caller, partial(finish, cast(Run, completion)))
    )


def _leader(context: CommandContext) -> NodeId:
    replica = context.node.replica
    if replica.is_leader:
        return replica.node_id
    leader = context.node.leader_tracker.leader
    if leader is None:
        raise CommandError(NO_LEADER)
    return leader.id


def _member(context: CommandContext, target: bytes) -> NodeId:
    replica = context.node.replica
    node = NodeId(target.decode("utf-8", "replace"))
    if node != replica.node_id and replica.configuration.member(node) is None:
        raise CommandError(
            f"ERR node must be the id of a member, @leader or *, got '{printable(target)}'"
        )
    return node


def _ask_all(context: CommandContext, args: list[bytes], caller: Caller, run: Run) -> None:
    """Ask every member at once, and reply with a map from their ids to their replies."""
    replica = context.node.replica
    nodes = [member.id for member in replica.configuration.members] or [replica.node_id]
    replies: dict[NodeId, bytes] = {}

    def collect(node: NodeId, reply: bytes) -> None:
        replies[node] = reply
        if len(replies) == len(nodes):
            count = len(nodes)
            parts = [b"%%%d\r\n" % count if run.protocol == 3 else b"*%d\r\n" % (2 * count)]
            for one in nodes:
                parts += (encode_bulk(one.encode()), replies[one])
            run.resolve_encoded(parts)

    for node in nodes:
        context.node.remote_calls.call(node, args, caller, partial(collect, node))


HANDLERS = {"raft|on": handle_on}
