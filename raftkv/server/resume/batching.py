"""Decides which requests of a gateway's batch can be executed, and replayed, together.

A local command that is not listed here ends the resumption of its connection. Watchers and
monitors must notice a gap, and a change of the leader or the members may end the link.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Callable
from itertools import pairwise
from typing import Final

from raftkv.errors import CommandError
from raftkv.resp.parser import Request
from raftkv.server.clients.select_db import database_chosen_by
from raftkv.server.command_table import CommandSpec, CommandTable, Kind
from raftkv.server.pipeline.pubsub_waits import SUBSCRIBING, UNSUBSCRIBING
from raftkv.server.push.invalidations import CHANNEL as INVALIDATIONS
from raftkv.server.push.sentinel_events import SENTINEL_CHANNELS

_WRITE: Final = int(Kind.WRITE)

# Their replies do not depend on the data, and they do not affect how later requests are read.
_JOINING: Final = """
    ping echo time multi discard unwatch publish spublish
    client|setname client|getname client|setinfo client|id client|caching
"""
# They change nothing, or only what `connection_state` saves. A container stands for all of it.
_ALONE: Final = """
    auth hello select reset quit readonly readwrite asking wait waitaof
    info role lastsave lolwut command cluster sentinel pubsub module config|get
    client|info client|list client|no-evict client|no-touch client|getredir client|trackinginfo
    acl|whoami acl|cat acl|genpass memory|stats memory|doctor memory|malloc-stats
    slowlog|get slowlog|len latency|latest latency|history latency|histogram latency|doctor
    raft|status raft|members raft|routing raft|reads raft|staleness raft|token raft|after
    raft|settings raft|caches raft|busy
"""
# They affect only their node, and twice no more than once. CONFIG SET numbers the rest itself.
_REPEATABLE: Final = """
    config|set config|resetstat slowlog|reset latency|reset acl|log memory|purge save bgsave
"""
# They act on others and cannot be numbered, so the gateway must not resend them.
_UNREPEATABLE: Final = frozenset(
    """
    client|kill client|unblock client|pause client|unpause script|kill function|kill
    acl|setuser acl|deluser acl|save acl|load
    raft|kill raft|on raft|top raft|snapshot raft|config raft|cache raft|dblimit raft|moveset
    """.split()  # noqa: SIM905
)
# Their messages are never logged.
_NODE_CHANNELS: Final = frozenset((INVALIDATIONS, *SENTINEL_CHANNELS))
_ID: Final = re.compile(rb"\d{1,18}")


class Handling(enum.Enum):
    """What a resumable connection does with a request."""

    JOINS = enum.auto()
    WRITES = enum.auto()  # joins, and the reads before it must be kept
    UNLOGGED = enum.auto()  # a read that cannot be logged; joins only batches without writes
    ALONE = enum.auto()  # is the only request of its batch
    RELAYED = enum.auto()


_LOCAL: Final = {
    **dict.fromkeys(_JOINING.split(), Handling.JOINS),
    **dict.fromkeys((_ALONE + _REPEATABLE).split(), Handling.ALONE),
    "exec": Handling.WRITES,  # unless its transaction only reads
}


def handling_of(spec: CommandSpec, request: Request) -> Handling:
    if spec.name.endswith("|help"):
        return Handling.ALONE
    if spec.kind == Kind.LOCAL:
        return _LOCAL.get(spec.name) or _LOCAL.get(spec.name.partition("|")[0], Handling.RELAYED)
    if spec.kind == _WRITE or spec.name == "kv|once":
        # ONCE cannot wrap the others.
        is_of_keys = spec.group != "sessions" and "admin" not in spec.flags
        return Handling.WRITES if is_of_keys else Handling.RELAYED
    if spec.kind == Kind.BLOCKING and not spec.may_block(request):
        return Handling.JOINS if "readonly" in spec.flags else Handling.WRITES
    if spec.kind in (Kind.BLOCKING, Kind.WATCH):
        return Handling.ALONE
    return Handling.JOINS if spec.kind == Kind.READ and "|" not in spec.name else Handling.UNLOGGED


def is_unrepeatable(table: CommandTable, request: Request) -> bool:
    """Whether a request that `cut_batch` has not taken leaves its connection resumable."""
    return table.resolve(request).name in _UNREPEATABLE


def _handling_of_listener(
    table: CommandTable, spec: CommandSpec, request: Request, can_follow: Callable[[int], bool]
) -> Handling:
    """Return ALONE for a subscription or tracking that another leader can continue, or RELAYED."""
    if spec.name in SUBSCRIBING:
        channels = set(request[1:])
        if spec.name == "subscribe":
            channels.discard(INVALIDATIONS)
        is_safe = not channels or (table.logs_messages and _NODE_CHANNELS.isdisjoint(channels))
    elif spec.name == "client|tracking":
        targets = [after for word, after in pairwise(request) if word.lower() == b"redirect"]
        is_safe = all(_ID.fullmatch(one) and can_follow(int(one)) for one in targets)
    else:
        is_safe = spec.name in UNSUBSCRIBING
    return Handling.ALONE if is_safe else Handling.RELAYED


def cut_batch(
    table: CommandTable,
    requests: list[Request],
    is_denied: Callable[[Request], bool],
    can_follow: Callable[[int], bool],
    *,
    may_select: bool = False,
    is_in_multi: bool = False,
    has_search: bool = False,
    is_tracking: bool = False,
) -> tuple[int, int, bool]:
    """Find the first requests that can be replayed together.

    With `may_select`, a SELECT joins the others if it is outside a transaction and will succeed.
    `has_search` says that the client's open transaction reads an index, so its EXEC runs alone.
    With `is_tracking`, so does each search: tracking would see the requests behind it twice.
    `can_follow` says whether a client that redirects its invalidations to a CLIENT ID can be
    resumed.

    Returns:
        Their number, which is 0 if the connection must be relayed; the position of their last
        write, or -1; and whether they may change the connection's state outside MULTI. An EXEC
        counts as a write only after one of its transaction's in the same batch.
    """
    plain = table.plain
    last_write, last_multi, changes_state, may_write, has_exec = -1, -1, False, True, False
    for position, request in enumerate(requests):
        spec = plain.get(request[0])
        if spec is not None:
            if spec.kind == _WRITE:
                if not may_write:
                    return position, last_write, changes_state
                last_write = position
            continue
        try:
            spec = table.resolve(request)
        except CommandError:
            # It is only refused, but a SELECT that is refused closes the connection.
            handling = Handling.ALONE
        else:
            is_alone = has_search if spec.name == "exec" else is_tracking and spec.is_search
            handling = Handling.ALONE if is_alone else handling_of(spec, request)
            if handling is Handling.RELAYED:
                handling = _handling_of_listener(table, spec, request, can_follow)
        changes_state = changes_state or spec is None or spec.kind in (Kind.LOCAL, Kind.WATCH)
        name = "" if spec is None else spec.name
        if name in ("multi", "exec", "discard"):
            is_in_multi = name == "multi"
        elif name == "select" and may_select and may_write and not is_in_multi:
            # Keys are translated in advance, so it must not follow a search, which may be resent.
            is_valid = database_chosen_by(request) is not None and not is_denied(request)
            handling = Handling.JOINS if is_valid else handling
        if name == "multi":
            last_multi = position
        elif handling is Handling.WRITES and may_write:
            has_exec = has_exec or name == "exec"
            if name != "exec" or last_write > last_multi:
                last_write = position
        elif handling is Handling.UNLOGGED and last_write < 0 and not has_exec:
            may_write = False
        elif handling is not Handling.JOINS:
            runs = handling is Handling.ALONE or is_denied(request)
            return position or int(runs), last_write, changes_state
    return len(requests), last_write, changes_state
