"""Sends long messages to sockets in pieces, and only so many in one iteration of the event loop.

TLS and the kernel copy whatever they are given. Written at once, a message for a thousand
subscribers would be copied a thousand times, while all other clients wait. A trunk paces the
output of its streams by itself.

Runs only on the event loop thread.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from typing import Any, Final

from raftkv.server.clients.flush_queue import FlushQueue

_PIECE_BYTES: Final = 128 * 1024
_TURN_BYTES: Final = 4 * 1024 * 1024


class OutputPacer:
    """Lets the sockets of a node take turns."""

    def __init__(self, flush_queue: FlushQueue) -> None:
        self._flush_queue = flush_queue
        self._due: deque[PacedOutput] = deque()
        self._is_scheduled = False

    def add(self, output: PacedOutput) -> None:
        self._due.append(output)
        if not self._is_scheduled:
            self._schedule()

    def _schedule(self) -> None:
        self._is_scheduled = True
        if self._flush_queue.call_soon(self._turn) is None:
            self._turn()

    def _turn(self) -> None:
        room = _TURN_BYTES
        try:
            while self._due and room > 0:
                room -= self._due.popleft().send_piece()
        finally:
            self._is_scheduled = False
            if self._due:
                self._schedule()


class PacedOutput:
    """Stands in for a socket's transport, until it has passed on all that was written to it.

    Attributes:
        waiting_bytes: The output that the transport has not got yet.
        is_full: The transport has paused writing.
    """

    def __init__(
        self,
        transport: asyncio.Transport,
        pacer: OutputPacer,
        ended: Callable[[PacedOutput], None],
        *,
        is_full: bool,
    ) -> None:
        """`ended` is called when no output is left, unless the connection has closed."""
        self.transport = transport
        self.waiting_bytes = 0
        self.is_full = is_full
        self._pacer = pacer
        self._ended = ended
        self._waiting: deque[Any] = deque()
        self._is_due = self._is_closing = False

    def write(self, data: bytes) -> None:
        self.writelines((data,))

    def writelines(self, parts: Iterable[bytes]) -> None:
        if not self._is_closing:
            for part in parts:
                self._waiting.append(part)
                self.waiting_bytes += len(part)
            self._ask_for_turn()

    def resume_writing(self) -> None:
        self.is_full = False
        self._ask_for_turn()

    def _ask_for_turn(self) -> None:
        if self._waiting and not (self.is_full or self._is_due):
            self._is_due = True
            self._pacer.add(self)

    def send_piece(self) -> int:
        """Take a turn, and return the number of bytes that were passed on."""
        self._is_due = False
        if self.transport.is_closing() or not self._waiting:
            return 0
        piece, size = [], 0
        while self._waiting and size < _PIECE_BYTES:
            part = self._waiting.popleft()
            if len(part) > _PIECE_BYTES:
                view = memoryview(part)
                self._waiting.appendleft(view[_PIECE_BYTES:])
                part = view[:_PIECE_BYTES]
            piece.append(part)
            size += len(part)
        self.waiting_bytes -= size
        self.transport.write(b"".join(piece))
        if self._waiting:
            self._ask_for_turn()
        elif self._is_closing:
            self.transport.close()
        else:
            self._ended(self)
        return size

    def unread_bytes(self) -> int:
        """Return the output that waits for the client, and not for a turn."""
        return self.get_write_buffer_size() if self.is_full else 0

    def get_write_buffer_size(self) -> int:
        return self.waiting_bytes + self.transport.get_write_buffer_size()

    def get_extra_info(self, name: str) -> Any:
        return self.transport.get_extra_info(name)

    def pause_reading(self) -> None:
        self.transport.pause_reading()

    def resume_reading(self) -> None:
        self.transport.resume_reading()

    def is_closing(self) -> bool:
        return self._is_closing or self.transport.is_closing()

    def close(self) -> None:
        """Close after the output so far."""
        if not self.is_closing():
            self._is_closing = True
            self.transport.pause_reading()

    def abort(self) -> None:
        self._waiting.clear()
        self.waiting_bytes = 0
        self.transport.abort()
