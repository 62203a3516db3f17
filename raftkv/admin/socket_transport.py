"""Adapts a WebSocket to an asyncio transport.

Binary frames carry a byte stream in both directions, split at arbitrary points. Flow control works
as on a socket. While reading is paused, at most one frame is consumed beyond what the HTTP server
has buffered. If the browser stops reading, the write buffer grows and the protocol is told to pause
writing.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterable
from typing import Any, Final

from aiohttp import WSCloseCode, WSMsgType, web

# Limits: size of a frame from the browser, and of one sent to it.
FRAME_BYTES_MAX: Final = 1024 * 1024
_SENT_BYTES_MAX: Final = 64 * 1024
_HIGH_WATER_BYTES: Final = 64 * 1024
# Time that a browser gets to acknowledge the close frame.
_CLOSE_TIMEOUT_S: Final = 1.0


class SocketClosing(Exception):
    """Raised to close a WebSocket.

    Attributes:
        code: The close code.
        reason: The close reason, at most 123 bytes.
    """

    def __init__(self, code: int, reason: str = "") -> None:
        super().__init__(reason)
        self.code = code
        self.reason = reason


class SocketTransport(asyncio.Transport):
    """The transport for one accepted WebSocket; `run` drives it until it closes.

    Attributes:
        below: The underlying transport.
    """

    def __init__(
        self,
        socket: web.WebSocketResponse,
        below: asyncio.Transport,
        protocol: asyncio.Protocol,
        *,
        check: Callable[[], None],
        closing: Callable[[], SocketClosing],
    ) -> None:
        """Wrap an accepted WebSocket.

        Args:
            socket: Must accept frames of up to `FRAME_BYTES_MAX`.
            below: The underlying transport, which provides the addresses.
            protocol: Receives the bytes.
            check: Called before each frame is delivered; raises `SocketClosing` to close.
            closing: Returns the close code and reason when the protocol ends the connection.
        """
        super().__init__()
        self._socket = socket
        self.below = below
        self._protocol = protocol
        self._check = check
        self._closing_reason = closing
        self._unsent = bytearray()
        self._high = _HIGH_WATER_BYTES
        self._low = _HIGH_WATER_BYTES // 4
        self._is_full = self._is_closing = self._is_lost = False
        self._has_work = asyncio.Event()
        self._may_read = asyncio.Event()
        self._may_read.set()
        self._aborting: asyncio.Task[None] | None = None

    async def run(self) -> None:
        """Transfer bytes until either side closes the connection."""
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
                await self.close_with(
                    SocketClosing(WSCloseCode.UNSUPPORTED_DATA, "binary frames only")
                )
            if message.type is not WSMsgType.BINARY:
                return
            await self._may_read.wait()
            if self.is_closing():
                return
            try:
                self._check()
            except SocketClosing as closing:
                await self.close_with(closing)
                return
            if message.data:
                self._protocol.data_received(bytes(message.data))
            # Yield to the event loop; receiving an already buffered frame would not.
            await asyncio.sleep(0)

    def is_reading(self) -> bool:
        return self._may_read.is_set()

    def pause_reading(self) -> None:
        self._may_read.clear()

    def resume_reading(self) -> None:
        self._may_read.set()

    # ------------------------------------------------------------ to the browser

    async def _write(self) -> None:
        # A browser that disconnects during a send is not an error.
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
        await self.close_with(self._closing_reason())

    async def close_with(self, closing: SocketClosing) -> None:
        """Close the WebSocket with the given code and reason."""
        self.close()
        self._unsent.clear()
        self._lose()
        try:
            async with asyncio.timeout(_CLOSE_TIMEOUT_S):
                await self._socket.close(code=closing.code, message=closing.reason.encode())
        except ConnectionError, TimeoutError:
            self.below.abort()

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Copy bytes into the write buffer."""
        if self._is_closing:
            return
        self._unsent += data
        self._has_work.set()
        if len(self._unsent) > self._high and not self._is_full:
            self._is_full = True
            self._protocol.pause_writing()

    def writelines(self, parts: Iterable[bytes | bytearray | memoryview]) -> None:
        self.write(b"".join(parts))

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Set the high and low water marks for write flow control."""
        self._high = _HIGH_WATER_BYTES if high is None else high
        self._low = self._high // 4 if low is None else low

    def get_write_buffer_limits(self) -> tuple[int, int]:
        return self._low, self._high

    def get_write_buffer_size(self) -> int:
        """Return the number of bytes not yet handed to the operating system."""
        below = 0 if self.below.is_closing() else self.below.get_write_buffer_size()
        return len(self._unsent) + below

    # ------------------------------------------------------------ closing

    def is_closing(self) -> bool:
        return self._is_closing

    def close(self) -> None:
        """Close after the buffered data is written."""
        self._is_closing = True
        self._has_work.set()
        self._may_read.set()

    def abort(self) -> None:
        """Discard the buffered data, but still try to send a close frame."""
        if self._aborting is None:
            self.close()
            self._unsent.clear()
            self._aborting = asyncio.create_task(self.close_with(self._closing_reason()))

    def _lose(self) -> None:
        if not self._is_lost:
            self._is_lost = True
            self._protocol.connection_lost(None)

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return information about the underlying socket."""
        return self.below.get_extra_info(name, default)
