"""Formats a connection's line for CLIENT LIST, CLIENT INFO and ACL LOG."""

from __future__ import annotations

import re
from typing import Final, NamedTuple, Protocol

from raftkv.server.clients.multi import MultiState
from raftkv.server.clients.session import ClientSession
from raftkv.server.clients.usage import ClientUsage
from raftkv.server.pipeline.request_pipeline import RequestPipeline
from raftkv.server.push.mailbox import Mailbox
from raftkv.server.push.tracked_client import TrackedClient

# No value contains a space, and the fields that Redis 7.4 lacks come last.
_EXTRA_FIELDS: Final = re.compile(rb" tot-net-in=.*")


class Buffers(NamedTuple):
    """The buffer sizes of one connection.

    Attributes:
        descriptor: The socket's file descriptor, or -1.
        request_bytes: Size of the incomplete request.
        reply_bytes: Replies waiting for an earlier one.
        unsent_bytes: Written to the transport but not yet sent.
        is_read: Reading is not paused.
    """

    descriptor: int
    request_bytes: int
    reply_bytes: int
    unsent_bytes: int
    is_read: bool


class ListedConnection(Protocol):
    """The part of a connection that CLIENT LIST shows."""

    session: ClientSession
    transaction: MultiState
    pipeline: RequestPipeline
    mailbox: Mailbox
    number: int
    client_address: str
    local_address: str
    usage: ClientUsage

    def buffers(self) -> Buffers:
        """Return the current buffer sizes."""
        ...

    def held_bytes(self) -> int:
        """Return the memory that the connection uses."""
        ...


def _flags(
    connection: ListedConnection, tracked: TrackedClient | None, *, is_monitor: bool
) -> bytes:
    """Return Redis' flag letters for the client's state."""
    session = connection.session
    states = {
        b"O": is_monitor,
        b"P": session.is_subscribed,
        b"r": session.readonly,
        b"x": connection.transaction.queue is not None,
        b"b": connection.pipeline.backlog.blocked is not None,
        b"c": connection.pipeline.ending,
        b"t": tracked is not None,
        b"R": tracked is not None and tracked.is_redirect_broken,
        b"B": tracked is not None and tracked.modes.broadcasts,
    }
    return b"".join(letter for letter, holds in states.items() if holds) or b"N"


def _is_resumable(connection: ListedConnection) -> bool:
    session, pipeline = connection.session, connection.pipeline
    if pipeline.numbering is None or session.is_redirect_target:
        return False
    return not session.is_subscribed or pipeline.context.table.logs_messages


def describe(
    connection: ListedConnection,
    command: bytes,
    *,
    seconds: int,
    is_monitor: bool,
    tracked: TrackedClient | None,
) -> bytes:
    """Return the CLIENT LIST line of a connection at the clock second `seconds`."""
    session, mailbox = connection.session, connection.mailbox
    queue = connection.transaction.queue
    buffers = connection.buffers()
    events = b"r" * buffers.is_read + b"w" * (buffers.unsent_bytes > 0)
    fields: dict[str, int | bytes] = {
        "id": connection.number,
        "addr": connection.client_address.encode(),
        "laddr": (session.gateway or connection.local_address).encode(),
        "fd": buffers.descriptor,
        "name": session.name,
        "age": seconds - connection.usage.opened_second,
        "idle": seconds - connection.usage.active_second,
        "flags": _flags(connection, tracked, is_monitor=is_monitor),
        "db": session.database,
        "sub": len(mailbox.channels),
        "psub": len(mailbox.patterns),
        "ssub": len(mailbox.shard_channels),
        "multi": -1 if queue is None else len(queue),
        "watch": len(connection.transaction.watched),
        "qbuf": buffers.request_bytes,
        "qbuf-free": 0,
        "argv-mem": 0,
        "multi-mem": connection.transaction.queued_bytes,
        "rbs": 0,
        "rbp": 0,
        "obl": buffers.reply_bytes,
        "oll": 0,
        "omem": buffers.unsent_bytes,
        "tot-mem": connection.held_bytes() + connection.transaction.queued_bytes,
        "events": events,
        "cmd": command,
        "user": session.user,
        "redir": -1 if tracked is None else tracked.modes.redirect,
        "resp": session.protocol,
        "lib-name": session.library_name,
        "lib-ver": session.library_version,
        "tot-net-in": connection.usage.bytes_received,
        "tot-net-out": connection.usage.bytes_sent,
        "tot-cmds": connection.usage.request_count,
    }
    if session.gateway:
        fields["resumable"] = int(_is_resumable(connection))
        fields["gateway"] = session.gateway.encode()
    shown = (
        b"%b=%b" % (name.encode(), value if isinstance(value, bytes) else b"%d" % value)
        for name, value in fields.items()
    )
    return b" ".join(shown) + b"\n"


def without_extra_fields(lines: bytes) -> bytes:
    """Reduce lines of `describe` to the fields of Redis 7.4; go-redis rejects any other."""
    return _EXTRA_FIELDS.sub(b"", lines)
