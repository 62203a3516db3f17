"""Distinguishes a client that reads slowly from one that reads nothing, and detects deadlock.

Many clients send a whole pipeline before they read. If the server in turn reads nothing until its
replies have left, both wait for ever. Nodes and gateways use this module to find such clients.

Time is counted in calls, not by a clock: while the process is busy, nothing is sent to anybody.
"""

from __future__ import annotations

import asyncio
import struct
import sys
from collections.abc import Callable
from typing import Final

from raftkv.transport.trunk import Stream

if sys.platform != "win32":
    import fcntl
    import termios

# Output that has not moved for this long is stuck.
STUCK_MS: Final = 150
# How long a peer may make no progress while its output exceeds a limit, or its connection ends.
STALLED_MS: Final = 5000
# How long it may make none in either direction while it has more to send.
DEADLOCKED_MS: Final = 30_000
_CLOSING_CHECK_MS: Final = 1000
# Less unread input blocks no sender; it may be the end of a TLS session.
_UNREAD_BYTES_MIN: Final = 1024
_COUNT: Final = struct.Struct("i")

CallLater = Callable[[float, Callable[[], None]], object]


class OutputStall:
    """Watches a connection whose transport cannot send all its output.

    Attributes:
        is_stuck: The peer has read nothing for `STUCK_MS`.
    """

    __slots__ = ("_buffered", "_idle_ms", "_queued", "_transport", "_unread_ms", "is_stuck")

    def __init__(self, transport: asyncio.Transport) -> None:
        self._transport = transport
        self._buffered = self._queued = -1
        self._unread_ms = self._idle_ms = 0
        self.is_stuck = False

    def look(self, elapsed_ms: int = 0) -> None:
        """Update `is_stuck`."""
        # The transport's buffer shrinks only after megabytes have been read; the kernel's, sooner.
        buffered, queued = self._transport.get_write_buffer_size(), _progress(self._transport)
        if buffered < self._buffered or queued != self._queued:
            self._unread_ms = self._idle_ms = 0
        else:
            self._unread_ms += elapsed_ms
        self._buffered, self._queued = buffered, queued
        self.is_stuck = self._unread_ms >= STUCK_MS

    def note_input(self) -> None:
        """Record that the peer has sent something."""
        self._idle_ms = 0
        self.look()

    def count_idle(self, elapsed_ms: int) -> int:
        """Return for how many milliseconds nothing has moved in either direction."""
        self.look()
        self._idle_ms += elapsed_ms
        return self._idle_ms

    @property
    def may_wait_to_send(self) -> bool:
        """Whether so much input is unread that the peer may be blocked; True if that is unknown."""
        return not 0 <= _unread_bytes(self._transport) < _UNREAD_BYTES_MIN


def close_or_reset(transport: asyncio.Transport, call_later: CallLater) -> None:
    """Close once everything is written, or reset if the peer waits to send instead of reading."""
    if transport.is_closing():
        return
    # TLS has a timeout of its own for closing.
    is_pending = transport.get_write_buffer_size() and not transport.get_extra_info("sslcontext")
    transport.close()
    if is_pending:
        _watch_closing(transport, OutputStall(transport), call_later)


def _watch_closing(transport: asyncio.Transport, stall: OutputStall, call_later: CallLater) -> None:
    def check() -> None:
        if not transport.get_write_buffer_size():
            return
        if stall.count_idle(_CLOSING_CHECK_MS) > STALLED_MS and stall.may_wait_to_send:
            transport.abort()
        else:
            _watch_closing(transport, stall, call_later)

    call_later(_CLOSING_CHECK_MS / 1000, check)


def _progress(transport: asyncio.Transport) -> int:
    """Return a number that changes when output moves below the transport's own buffer."""
    stream: object = transport
    if not isinstance(stream, Stream):
        return _unsent_bytes(transport)
    shared = stream.congested_transport
    return stream.progress + (0 if shared is None else _unsent_bytes(shared))


def _unread_bytes(transport: asyncio.Transport) -> int:
    """Return how much input waits below the transport, or -1 if that is unknown."""
    stream: object = transport
    if isinstance(stream, Stream):
        return stream.get_read_buffer_size()
    return -1 if sys.platform == "win32" else _ask(transport, termios.FIONREAD)


def _unsent_bytes(transport: asyncio.Transport) -> int:
    """Return how much output the kernel holds; 0 where it does not tell."""
    return max(_ask(transport, termios.TIOCOUTQ), 0) if sys.platform == "linux" else 0


def _ask(transport: asyncio.Transport, request: int) -> int:
    """Return the length of one of a socket's queues, or -1."""
    opened = transport.get_extra_info("socket")
    if opened is None:
        return -1
    try:
        return int(_COUNT.unpack(fcntl.ioctl(opened.fileno(), request, bytes(_COUNT.size)))[0])
    except OSError, ValueError:
        return -1
