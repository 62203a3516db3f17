"""Formats a connection's line for CLIENT LIST, CLIENT INFO and ACL LOG."""

from __future__ import annotations

import re
from typing import Final, NamedTuple, Protocol

from raftkv.server.clients.multi import MultiState
from raftkv.server.clients.settings import ConnectionSettings
from raftkv.server.clients.usage import ClientUsage
from raftkv.server.pipeline.request_pipeline import RequestPipeline
from raftkv.server.push.mailbox import Mailbox
from raftkv.server.push.redirect_targets import has_only_cache_channel
from raftkv.server.push.tracked_client import TrackedClient

# No value contains a space, and the fields that Redis 7.4 lacks come last.
# Limit: what a line shows of a name, so that no client can make the list too long for others.
_NAME_BYTES_MAX: Final = 1024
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

    settings: ConnectionSettings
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
    settings = connection.settings
    states = {
        b"O": is_monitor,
        b"P": settings.is_subscribed,
        b"r": settings.readonly,
        b"x": connection.transaction.queue is not None,
        b"b": connection.pipeline.backlog.blocked is not None,
        b"c": connection.pipeline.ending,
        b"t": tracked is not None,
        b"R": tracked is not None and tracked.is_redirect_broken,
        b"B": tracked is not None and tracked.modes.broadcasts,
    }
    return b"".join(letter for letter, holds in states.items() if holds) or b"N"


def _is_resumable(connection: ListedConnection) -> bool:
    settings, pipeline = connection.settings, connection.pipeline
    if pipeline.proposer.numbering is None or settings.is_pinned_target:
        return False
    needs_replay = settings.is_subscribed and not has_only_cache_channel(connection.mailbox)
    return not needs_replay or pipeline.context.table.logs_messages


def describe(
    connection: ListedConnection,
    command: bytes,
    *,
    seconds: int,
    is_monitor: bool,
    tracked: TrackedClient | None,
    is_trunk: bool,
) -> bytes:
    """Return the CLIENT LIST line of a connection at the clock second `seconds`."""
    settings, mailbox, usage = connection.settings, connection.mailbox, connection.usage
    transaction, queue = connection.transaction, connection.transaction.queue
    local_address = (settings.gateway or connection.local_address).encode()
    buffers = connection.buffers()
    events = b"r" * buffers.is_read + b"w" * (buffers.unsent_bytes > 0)
    line = (
        b"id=%d addr=%b laddr=%b fd=%d "
        b"name=%b age=%d idle=%d "
        b"flags=%b db=%d "
        b"sub=%d psub=%d ssub=%d "
        b"multi=%d watch=%d qbuf=%d qbuf-free=0 argv-mem=0 "
        b"multi-mem=%d rbs=0 rbp=0 obl=%d oll=0 omem=%d "
        b"tot-mem=%d events=%b cmd=%b user=%b "
        b"redir=%d resp=%d "
        b"lib-name=%b lib-ver=%b "
        b"tot-net-in=%d tot-net-out=%d tot-cmds=%d"
    ) % (
        connection.number, connection.client_address.encode(), local_address, buffers.descriptor,
        settings.name[:_NAME_BYTES_MAX],
        seconds - usage.opened_second, seconds - usage.active_second,
        _flags(connection, tracked, is_monitor=is_monitor), settings.database,
        len(mailbox.channels), len(mailbox.patterns), len(mailbox.shard_channels),
        -1 if queue is None else len(queue), len(transaction.watched), buffers.request_bytes,
        transaction.queued_bytes, buffers.reply_bytes, buffers.unsent_bytes,
        connection.held_bytes() + transaction.queued_bytes, events, command, settings.user,
        -1 if tracked is None else tracked.modes.redirect, settings.protocol,
        settings.library_name[:_NAME_BYTES_MAX], settings.library_version[:_NAME_BYTES_MAX],
        usage.bytes_received, usage.bytes_sent, usage.request_count,
    )  # fmt: skip
    if settings.gateway:
        line += b" resumable=%d gateway=%b" % (_is_resumable(connection), local_address)
    return line + (b" trunk=1\n" if is_trunk else b"\n")


def without_extra_fields(lines: bytes) -> bytes:
    """Reduce lines of `describe` to the fields of Redis 7.4; go-redis rejects any other."""
    return _EXTRA_FIELDS.sub(b"", lines)
