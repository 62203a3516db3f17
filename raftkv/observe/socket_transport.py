"""A WebSocket as the transport of a protocol, as if its bytes came over a socket of their own.

Binary frames carry a stream in both directions, cut anywhere. Flow control works as on a socket:
while reading is paused, nothing more is taken from the browser than one frame and what the
server holds before that; a browser that takes nothing makes the write buffer grow, and the protocol
hears of it.

Knows nothing of what the bytes mean. Who calls: `observe.console_socket`.
Tests: tests/unit/observe/test_console_socket.py.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterable
from typing import Any, Final

from aiohttp import WSCloseCode, WSMsgType, web

# Limits: bytes of a frame from the browser, and of one to it.
FRAME_BYTES_MAX: Final = 1024 * 1024
_SENT_BYTES_MAX: Final = 64 * 1024
_HIGH_WATER_BYTES: Final = 64 * 1024
# What a browser gets to answer that a connection ends.
_PARTING_S: Final = 1.0


class Parting(Exception):
    """Ends a WebSocket.

    Attributes:
        code: Of the last frame.
        reason: In it, at most 123 bytes.
    """

    def __init__(self, code: int, reason: str = "") -> None:
        """Take what the browser is told."""
        super().__init__(reason)
        self.code = code
        self.reason = reason


class SocketTransport(asyncio.Transport):
    """One WebSocket that was accepted; `run` until it has ended.

    Attributes:
        below: What carries it.
    """

    def __init__(
        self,
        socket: web.WebSocketResponse,
        below: asyncio.Transport,
        protocol: asyncio.Protocol,
        *,
        check: Callable[[], None],
        parting: Callable[[], Parting],
    ) -> None:
        """Prepare.

        Args:
            socket: Accepts frames of up to `FRAME_BYTES_MAX`.
            below: What carries it; knows the addresses.
            protocol: Gets the bytes.
            check: Called before each frame is taken; raises `Parting` to end it all.
            parting: Returns what the browser is told when the protocol ends the connection.
        """
        super().__init__()
        self._socket = socket
        self.below = below
        self._protocol = protocol
        self._check = check
        self._parting = parting
        self._unsent = bytearray()
        self._high = _HIGH_WATER_BYTES
        self._low = _HIGH_WATER_BYTES // 4
        self._is_full = self._is_closing = self._is_lost = False
        self._has_work = asyncio.Event()
        self._may_read = asyncio.Event()
        self._may_read.set()
        self._aborting: asyncio.Task[None] | None = None

    async def run(self) -> None:
        """Carry bytes until one side ends the connection."""
        self._protocol.connection_made(self)
        writing = asyncio.create_task(self._write())
        try:
            await self._read()
            if self._is_closing:
                await writing
        finally:
            self._is_closing = True
            writing.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await writing
            self._lose()
            if self._aborting is not None:
                await self._aborting

    # ------------------------------------------------------------ from the browser

    async def _read(self) -> None:
        while True:
            message = await self._socket.receive()
            if message.type is WSMsgType.TEXT:
                await self.part(Parting(WSCloseCode.UNSUPPORTED_DATA, "binary frames only"))
            if message.type is not WSMsgType.BINARY:
                return
            await self._may_read.wait()
            if self.is_closing():
                return
            try:
                self._check()
            except Parting as parting:
                await self.part(parting)
                return
            if message.data:
                self._protocol.data_received(bytes(message.data))
            # Frames that have come already are taken without a pause of the loop else.
            await asyncio.sleep(0)

    def is_reading(self) -> bool:
        """Whether bytes are handed to the protocol."""
        return self._may_read.is_set()

    def pause_reading(self) -> None:
        """Hand over no more."""
        self._may_read.clear()

    def resume_reading(self) -> None:
        """Go on."""
        self._may_read.set()

    # ------------------------------------------------------------ to the browser

    async def _write(self) -> None:
        # A browser that leaves while something is sent is no event.
        with contextlib.suppress(ConnectionError):
            while self._unsent or not self._is_closing:
                if not self._unsent:
                    self._has_work.clear()
                    await self._has_work.wait()
                    continue
                data = bytes(memoryview(self._unsent)[:_SENT_BYTES_MAX])
                del self._unsent[:_SENT_BYTES_MAX]
                await self._socket.send_bytes(data)
                if self._is_full and len(self._unsent) <= self._low:
                    self._is_full = False
                    self._protocol.resume_writing()
        self._lose()
        await self.part(self._parting())

    async def part(self, parting: Parting) -> None:
        """Tell the browser why this ends, and end it."""
        self.close()
        self._unsent.clear()
        self._lose()
        try:
            async with asyncio.timeout(_PARTING_S):
                await self._socket.close(code=parting.code, message=parting.reason.encode())
        except (ConnectionError, TimeoutError):
            self.below.abort()

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Send bytes; they are copied."""
        if self._is_closing:
            return
        self._unsent += data
        self._has_work.set()
        if len(self._unsent) > self._high and not self._is_full:
            self._is_full = True
            self._protocol.pause_writing()

    def writelines(self, parts: Iterable[bytes | bytearray | memoryview]) -> None:
        """Send several pieces."""
        self.write(b"".join(parts))

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Choose when the protocol is told that the browser takes nothing, and that it did."""
        self._high = _HIGH_WATER_BYTES if high is None else high
        self._low = self._high // 4 if low is None else low

    def get_write_buffer_limits(self) -> tuple[int, int]:
        """Return both."""
        return self._low, self._high

    def get_write_buffer_size(self) -> int:
        """Return how many bytes the operating system has not taken."""
        below = 0 if self.below.is_closing() else self.below.get_write_buffer_size()
        return len(self._unsent) + below

    # ------------------------------------------------------------ the end

    def is_closing(self) -> bool:
        """Whether nothing more is taken."""
        return self._is_closing

    def close(self) -> None:
        """End once everything is written."""
        self._is_closing = True
        self._has_work.set()
        self._may_read.set()

    def abort(self) -> None:
        """End without what was not sent, but with a word to a browser that still listens."""
        if self._aborting is None:
            self.close()
            self._unsent.clear()
            self._aborting = asyncio.create_task(self.part(self._parting()))

    def _lose(self) -> None:
        if not self._is_lost:
            self._is_lost = True
            self._protocol.connection_lost(None)

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return what is known of the socket below: addresses, and the socket itself."""
        return self.below.get_extra_info(name, default)
