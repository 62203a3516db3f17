"""RAFT: cluster status and administration, and a connection's routing and read level.

`RAFT STATUS` and the `raft` section of INFO report the same fields. The subcommands about members
are in `raft_member`.
"""

from __future__ import annotations

from operator import attrgetter
from typing import Final, cast

from raftkv.errors import CommandError
from raftkv.server.clients.runs import DeferredResult, Run
from raftkv.server.clients.settings import ConnectionSettings
from raftkv.server.command_table import printable
from raftkv.server.commands.context import CommandContext, help_handler
from raftkv.server.commands.raft_member import NO_LEADER
from raftkv.types import Index, MemberRole, Status, Term
from raftkv.types.build import BUILD
from raftkv.types.status import WARNING_KINDS
from raftkv.types.status_places import RAFT, shown_in

READ_LEVELS = (b"linearizable", b"lease", b"bounded", b"stale")

HELP = """RAFT <subcommand> [<arg>]. Subcommands are:
STATUS
    Return role, term, indexes and members of this node.
MEMBERS
    Return the members of the cluster.
ROUTING [REDIRECT|PROXY]
    Get or set whether a follower redirects or proxies this connection's requests.
READS [LINEARIZABLE|LEASE|BOUNDED <ms>|STALE|DEFAULT]
    Get or set the read level of this connection.
STALENESS
    Return an upper bound on the staleness of this node's data, in milliseconds.
TOKEN
    Return a token that covers everything this connection has read or written.
AFTER <token>
    Wait until this node has caught up with <token>. Later reads never return older data.
TRACE NEXT|LAST
    Trace this connection's next request, or return the timed steps of the last trace.
CONFIG SET <name> <value> [<name> <value> ...]
    Override settings of the whole cluster, as CONFIG SET maxmemory does.
CONFIG RESET <name> [<name> ...]
    Return to the values in the leader's config file.
CACHE ADD <db> <prefix> <size>|KEEP
    Let the least recently used keys with this prefix be evicted above <size>, or never.
CACHE REMOVE <db> <prefix>
    Remove a cache rule. Its keys stay.
CACHES
    Return the cache rules, with the size, hits and evictions of each.
DBLIMIT <db> [<size>]
    Return or set the memory limit of a database. The size 0 removes it.
MOVESTATE | MOVEROUTE
    Return the state of a live move from or to Redis, or only which side serves the applications.
MOVESET <number> <mover> <fenced> <routes> <notes>
    Replace the state of the move if it still has <number>. Use raftkv import --follow instead.
MOVER <token>
    As the first command of a transaction, let it write to the databases that the move has fenced.
SETTINGS [<pattern> ...]
    Return the settings that CONFIG SET can change, with the scope and source of each value.
MEMBER ADD <id> <client address> <peer address> [LEARNER|OBSERVER|WITNESS]
    Add a node, by default as a learner, which receives the log but does not vote.
MEMBER CONFIG <id> [<client address> <peer address> [LEARNER|OBSERVER|WITNESS]]
    Return a config file for a member, or for a node that is about to be added.
MEMBER PROMOTE|DEMOTE|REMOVE <id>
    Promote a caught-up learner to voter, demote a voter to learner, or remove a member.
MEMBER MOVE <id> <client address> <peer address>
    Change the addresses of a member.
TRANSFER [<id>]
    Transfer leadership to <id>, or to the most up-to-date voter.
SNAPSHOT
    Write a snapshot of this node and return the index that it covers.
TOP [<count>]
    Return this node's busiest clients and hottest keys. Used by `raftkv top`.
BUSY
    Return the commands that other nodes have been executing for over a second.
KILL <id>
    Stop one of them, unless it is in the log. Used by `raftkv busy --stop`.
GATEWAY INFO|CONNECT|OPEN|RENEW|RETURN|CLOSE|RESTORED|AWAIT|SETUP|TRUNK [<arg> ...]
    Serve the clients of a resuming gateway. Used by `raftkv gateway`.
ON <id>|@leader|* <command> [<arg> ...]
    Run an administrative command, such as CLIENT LIST, on another member or on all.
BACKUP BEGIN [KEEPLOG] | READ <index> <offset> | LOG <index>
    Fetch this node's snapshot and committed log. Used by `raftkv backup`.
BACKUP DONE BACKUP|ARCHIVE <time in ms>
    Record the cluster time up to which a backup or the archive is complete.
RESETUSER [<username> <record> <proof>]
    Reset a user's password, authorized by the peer secret. Used by `raftkv acl reset`.
HELP
    Print this help."""


# Clients may rely on the positions of these fields.
_FIRST_FIELDS: Final = (
    "raft_node_id", "raft_role", "raft_term", "raft_leader_id", "raft_leader_addr",
    "raft_commit_index", "raft_applied_index", "raft_last_index", "raft_first_index",
    "raft_snapshot_index", "raft_members", "raft_quorum", "raft_state_hash",
    "raft_state_hash_index",
)  # fmt: skip
_READERS: Final = {
    **{name: attrgetter(shown.path) for name, shown in shown_in(RAFT, Status).items()},
    **{f"raft_{kind}_warning": attrgetter(f"{kind}_warning") for kind in WARNING_KINDS},
}


def _plain(value: int | str | tuple[str, ...] | None) -> str | int:
    if isinstance(value, int):
        return int(value)
    return ",".join(value) if isinstance(value, tuple) else str(value or "")


def status_of(context: CommandContext) -> dict[str, str | int]:
    """Return the fields of INFO raft and RAFT STATUS, in order."""
    status = context.shown_status()
    leader = status.leader
    # Clients take this address for the node to use, and a witness leads only to hand over.
    address = "" if leader is None or leader.is_witness else context.address_of(leader)
    witnesses = status.configuration.witnesses
    if context.client.settings.gateway:
        # Clients log in at these addresses, which those of a gateway must not.
        address, witnesses = "", ()
    return {
        **dict.fromkeys(_FIRST_FIELDS, ""),
        **{name: _plain(read(status)) for name, read in _READERS.items()},
        "raft_leader_addr": address,
        "raft_members": len(status.configuration.members),
        "raft_cluster_id": status.configuration.cluster_id,
        "raft_member_role": str(MemberRole.WITNESS if context.is_witness else status.member_role),
        "raft_witness_addrs": ",".join(filter(None, map(context.address_of, witnesses))),
        "raft_address_token": context.node.replica.cluster.address_token,
        "raft_build": BUILD,
    }


def handle_status(context: CommandContext, arguments: list[bytes]) -> object:
    """RAFT STATUS"""
    return {
        name.encode(): value if isinstance(value, int) else value.encode()
        for name, value in status_of(context).items()
    }


def _choice(arguments: list[bytes]) -> bytes | None:
    if len(arguments) > 3:
        name = b"|".join(arguments[:2]).lower().decode("utf-8", "surrogateescape")
        raise CommandError(f"ERR wrong number of arguments for '{name}' command")
    return arguments[2].lower() if len(arguments) == 3 else None


def handle_routing(context: CommandContext, arguments: list[bytes]) -> object:
    """RAFT ROUTING [redirect | proxy]"""
    choice = _choice(arguments)
    if choice is None:
        return b"proxy" if context.client.settings.proxied else b"redirect"
    if choice not in (b"redirect", b"proxy"):
        raise CommandError(
            f"ERR routing must be REDIRECT or PROXY, got '{printable(arguments[2])}'"
        )
    context.client.settings.proxied = choice == b"proxy"
    return "OK"


def handle_reads(context: CommandContext, arguments: list[bytes]) -> object:
    """RAFT READS [linearizable | lease | bounded ms | stale | default]"""
    reads = context.node.config.reads
    args = [arg.lower() for arg in arguments[2:]]
    if not args:
        return _read_level(context.client.settings, leads=context.node.leader_tracker.leads)
    if len(args) > (2 if args[0] == b"bounded" else 1):
        raise CommandError("ERR wrong number of arguments for 'raft|reads' command")
    if args[0] == b"default":
        context.client.settings.choose_default_reads()
        return "OK"
    if args[0] not in READ_LEVELS:
        known = ", ".join(map(bytes.decode, READ_LEVELS))
        raise CommandError(
            f"ERR read level must be {known} or default, got '{printable(arguments[2])}'"
        )
    bound_ms = _bound_ms(args[1]) if len(args) == 2 else reads.staleness_ms_max
    context.client.settings.choose_reads(args[0].decode(), bound_ms)
    return "OK"


def _read_level(settings: ConnectionSettings, *, leads: bool) -> bytes:
    if settings.bound_ms is not None:
        return b"bounded %d" % settings.bound_ms
    if settings.stale_reads or (settings.readonly and not leads):
        return b"stale"
    return b"lease" if settings.lease_reads else b"linearizable"


def _bound_ms(arg: bytes) -> int:
    if not arg.isdigit() or len(arg) > 9 or int(arg) == 0:
        raise CommandError(f"ERR staleness bound must be 1 to 999999999 ms, got '{printable(arg)}'")
    return int(arg)


def handle_staleness(context: CommandContext, arguments: list[bytes]) -> object:
    """RAFT STALENESS"""
    context.require_data()
    return context.node.replica.reads.staleness_ms()


def handle_trace(context: CommandContext, arguments: list[bytes]) -> object:
    """RAFT TRACE next | last"""
    arg = arguments[2].lower()
    if arg == b"last":
        steps = context.client.trace_steps
        return [[step.name.encode(), step.at_us, step.detail.encode()] for step in steps]
    if arg != b"next":
        raise CommandError(
            f"ERR RAFT TRACE option must be NEXT or LAST, got '{printable(arguments[2])}'"
        )
    context.client.trace_next_request()
    return "OK"


def handle_token(context: CommandContext, arguments: list[bytes]) -> object:
    """RAFT TOKEN"""
    replica = context.node.replica
    ask = context.client.was_forwarded
    elsewhere = ask and not replica.is_leader
    if elsewhere and context.client.leader_wait_expired:
        raise CommandError(NO_LEADER)
    return DeferredResult(
        lambda completion: replica.reads.take_token(completion, ask=ask), forwarded=elsewhere
    )


def handle_after(context: CommandContext, arguments: list[bytes]) -> object:
    """RAFT AFTER token"""
    term, slash, index = arguments[2].partition(b"/")
    if not slash or not term.isdigit() or not index.isdigit() or len(arguments[2]) > 40:
        raise CommandError(
            f"ERR token must be a reply of RAFT TOKEN, got '{printable(arguments[2])}'"
        )
    position = Index(int(index))
    settings = context.client.settings
    settings.floor_index = max(settings.floor_index, position)
    replica = context.node.replica
    return DeferredResult(
        lambda completion: replica.reads.await_token(Term(int(term)), position, completion)
    )


def handle_snapshot(context: CommandContext, arguments: list[bytes]) -> object:
    """RAFT SNAPSHOT"""
    return DeferredResult(context.node.replica.snapshots.take)


def handle_resetuser(context: CommandContext, arguments: list[bytes]) -> object:
    """RAFT RESETUSER [username record proof]"""
    resets = context.node.resets
    if len(arguments) == 2:
        return resets.challenge(context.client.id)
    if len(arguments) != 5:
        raise CommandError("ERR wrong number of arguments for 'raft|resetuser' command")
    _, _, name, record, proof = arguments
    resets.check(context.client.id, name, record, proof)
    return DeferredResult(
        lambda completion: resets.begin(name, record, context.client.address, cast(Run, completion))
    )


HANDLERS = {
    "raft|status": handle_status,
    "raft|routing": handle_routing,
    "raft|reads": handle_reads,
    "raft|staleness": handle_staleness,
    "raft|token": handle_token,
    "raft|trace": handle_trace,
    "raft|after": handle_after,
    "raft|snapshot": handle_snapshot,
    "raft|resetuser": handle_resetuser,
    "raft|help": help_handler(HELP),
}
