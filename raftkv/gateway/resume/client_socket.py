"""The socket of a gateway's client: whether it is read, and what it could not send yet."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
from typing import Final

from raftkv.gateway.clock import Clock
from raftkv.gateway.resume.long_pushes import LONG_BYTES_MIN
from raftkv.gateway.resume.unsent_output import UnsentOutput
from raftkv.transport.keepalive import keep_alive
from raftkv.transport.output_stall import OutputStall, close_or_reset
from raftkv.transport.shared_parts import SharedOutput, SharedParts

# A client that has taken no output for this long does not hold up a restart.
_SENDING_MS: Final = 30


class ClientSocket:
    """Controls the flow on one accepted socket. Its methods are safe after the socket has closed.

    Attributes:
        is_gone: The socket has closed.
        has_ended: The client sends no more.
        is_reading: The gateway reads the client's requests.
        is_writable: The client reads its replies fast enough to get more.
        stall: Watches the output while the socket is not writable.
    """

    transport: asyncio.Transport

    def __init__(self, shared_parts: SharedParts) -> None:
        self._shared_parts = shared_parts
        self._shared: SharedOutput | None = None
        self._position = 0  # counts the bytes of the writes that the kernel has not taken at once
        self.is_gone = self.has_ended = False
        self.is_reading = self.is_writable = True
        self.stall: OutputStall | None = None
        self._has_read_ahead = self._is_tls = self._is_draining = False
        self._last_output: OutputStall | None = None
        self._unsent: UnsentOutput | None = None
        self._left: list[bytes] | None = None  # see `detach`
        self._dropped_bytes = self._buffer_bytes = 0
        self._keepalive_seconds = -1

    def attach(self, transport: asyncio.Transport, buffer_bytes: int) -> None:
        """Use this transport, which stays writable until it holds `buffer_bytes` of output."""
        self.transport, self._buffer_bytes = transport, buffer_bytes
        self._is_tls = transport.get_extra_info("sslcontext") is not None
        transport.set_write_buffer_limits(high=buffer_bytes)

    def keep_alive(self, idle_seconds: int) -> None:
        """Have the client's machine probed after this much silence; never if it is 0."""
        if idle_seconds != self._keepalive_seconds and self.is_open:
            self._keepalive_seconds = idle_seconds
            with contextlib.suppress(OSError):
                keep_alive(self.transport.get_extra_info("socket"), idle_seconds)

    @property
    def is_open(self) -> bool:
        return not (self.is_gone or self.transport.is_closing())

    # ------------------------------------------------------------ input

    def set_reading(self, *, is_wanted: bool) -> None:
        if is_wanted != self.is_reading and self.is_open:
            self.is_reading = is_wanted
            (self.transport.resume_reading if is_wanted else self.transport.pause_reading)()

    def note_input(self) -> None:
        """Record that the client has sent something while the socket is not writable."""
        if self.stall is not None:
            self.stall.note_input()
            self._has_read_ahead = True

    def take_has_read_ahead(self) -> bool:
        """Return whether `note_input` has recorded input since the last call."""
        has_read_ahead, self._has_read_ahead = self._has_read_ahead, False
        return has_read_ahead

    # ------------------------------------------------------------ output

    def set_writable(self, *, is_writable: bool) -> None:
        self.is_writable = is_writable
        self.stall = None if is_writable else OutputStall(self.transport)
        if is_writable and self._is_draining:
            self._end_drain()

    def drain(self) -> bool:
        """Stop being writable until the kernel has all output; return False if it has already."""
        if self.unsent_bytes and self.is_open:
            self._is_draining = True
            self.transport.set_write_buffer_limits(high=1, low=0)
            if self.is_writable:
                self._end_drain()
        return not self.is_writable

    def _end_drain(self) -> None:
        self._is_draining = False
        if self.is_open:
            self.transport.set_write_buffer_limits(high=self._buffer_bytes)

    @property
    def unsent_bytes(self) -> int:
        return 0 if self.is_gone else self.transport.get_write_buffer_size()

    def held_bytes(self) -> int:
        """Return the memory of the unsent output, with a part of what other clients get too."""
        unsent, shared = self.unsent_bytes, self._shared
        return unsent if shared is None else unsent - shared.saved_bytes(self._position - unsent)

    def write(self, data: bytes) -> None:
        """Send data, and keep what the kernel does not take, for the gateway's next process."""
        transport = self.transport
        if data and not (self.is_gone or transport.is_closing()):
            transport.write(data)
            # A client with TLS is never handed over.
            if not self._is_tls and (buffered := transport.get_write_buffer_size()):
                unsent = self._unsent = self._unsent or UnsentOutput()
                unsent.add(data, buffered)
                if len(data) >= LONG_BYTES_MIN:
                    shared = self._shared = self._shared or SharedOutput(self._shared_parts)
                    shared.forget_sent(self._position + len(data) - buffered)
                    shared.add((data,), self._position)
                self._position += len(data)

    def is_sending(self, elapsed_ms: int) -> bool:
        """Whether output is left, and the client is taking it; call it at this interval."""
        if not self.unsent_bytes:
            return False
        watched = self._last_output = self._last_output or OutputStall(self.transport)
        return watched.count_idle(elapsed_ms) <= _SENDING_MS

    def forget_sent_output(self) -> None:
        if (unsent := self._unsent) is not None and self._left is None:
            unsent.trim(self.transport.get_write_buffer_size())
        if (shared := self._shared) is not None:
            shared.forget_sent(self._position - self.unsent_bytes)

    # ------------------------------------------------------------ closing

    def detach(self) -> tuple[socket.socket, list[bytes]]:
        """Abort the transport, and return a socket that outlives it, and the output that is left.

        That list is filled only by `note_gone`. asyncio drops its buffer in `abort`, but uvloop
        goes on writing until it reports the loss of the connection.

        Raises:
            OSError: The process has no free descriptor.
        """
        copied = socket.socket(fileno=os.dup(self.transport.get_extra_info("socket").fileno()))
        left: list[bytes] = []
        buffered = self.unsent_bytes
        self.transport.abort()
        self._left, self._dropped_bytes = left, buffered - self.unsent_bytes
        return copied, left

    def note_gone(self) -> None:
        """Record that the transport has lost its connection, and so writes no more."""
        left, unsent = self._left, self._unsent
        if left is not None and unsent is not None:
            left += unsent.last(self._dropped_bytes + self.unsent_bytes)
        self.is_gone, self._left, self._unsent = True, None, None
        if (shared := self._shared) is not None:
            shared.clear()

    def end_output(self) -> None:
        """Half-close after the output so far, which TLS cannot."""
        if self.is_open and self.transport.can_write_eof():
            with contextlib.suppress(OSError):
                self.transport.write_eof()

    def close(self, clock: Clock) -> None:
        """Close after the output so far."""
        if not self.is_gone:
            close_or_reset(self.transport, clock.call_later)

    def abort(self) -> None:
        if not self.is_gone:
            self.transport.abort()
