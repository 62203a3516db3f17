"""Connections to a node on an asyncio loop.

`AsyncChannel` is a byte stream; `AsyncConnection` exchanges requests and replies. Neither retries
or chooses a node. Sending and receiving are independent, so a long pipeline cannot deadlock with a
server that waits for its replies to be read.

Invariant: after a cancelled or timed-out exchange the caller must close the connection, because the
replies may still arrive. A forked child never closes a connection of its parent: that would also
remove it from the parent's event loop.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
import time
from collections.abc import Callable, Iterable
from typing import Any, cast

from raftkv.client.protocol import NOT_READY, ReplyReader, split_address
from raftkv.client.readiness import is_ready
from raftkv.client.retry_policy import WAIT_CHECK_S, WAIT_LEFT, ExchangeResult, ExchangeStatus
from raftkv.client.tls import Tls, explained, server_name
from raftkv.errors import ProtocolError
from raftkv.system.resolver import HOST_CACHE
from raftkv.system.threads import ProcessIdentity, current_process
from raftkv.types.protected_mode import denial_in

_RECEIVE_BYTES = 256 * 1024


async def _open_socket(address: str, connect_s_max: float) -> socket.socket:
    """Return a connected socket.

    Raises:
        OSError: The node cannot be reached; nothing was sent.
    """
    failure: OSError | None = None
    try:
        async with asyncio.timeout(connect_s_max):
            for target in await HOST_CACHE.wait_for(*split_address(address)):
                try:
                    return await target.connect()
                except OSError as error:
                    failure = error
    except TimeoutError as error:
        failure = failure or error
    HOST_CACHE.invalidate(split_address(address)[0])
    raise failure or ConnectionError("the host name resolves to no address")


def _tls_options(address: str, tls: Tls | None, left_s: float) -> dict[str, Any]:
    if tls is None:
        return {}
    return {
        "ssl": tls.context(),
        "server_hostname": server_name(address),
        "ssl_handshake_timeout": max(0.001, left_s),
    }


class _OwnWriter(asyncio.StreamWriter):
    """A writer that a forked child can drop; asyncio's own would close the parent's transport."""

    process: ProcessIdentity

    def __del__(self, *_: object) -> None:
        if self.process.is_current():
            super().__del__()


class AsyncChannel:
    """A connected byte stream; created by `open_channel`."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._process = current_process()

    def close(self) -> None:
        """Close immediately, even while a task is waiting on the stream."""
        if self._process.is_current():
            self._writer.transport.abort()

    async def send(self, data: bytes, *, longest_s: float) -> None:
        """Send all of `data`.

        Raises:
            OSError: The connection closed, or the send timed out.
        """
        self._process.check()
        self._writer.write(data)
        async with asyncio.timeout(longest_s):
            await self._writer.drain()

    async def receive(self, *, longest_s: float = 0.0) -> bytes:
        """Return the bytes received within `longest_s`, possibly none.

        Raises:
            OSError: The connection closed.
        """
        data: bytes | None = None
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(longest_s):
                data = await self._reader.read(_RECEIVE_BYTES)
        if data == b"":
            raise ConnectionError("closed by the server")
        return data or b""


async def open_channel(
    address: str, *, connect_s_max: float, tls: Tls | None = None
) -> AsyncChannel:
    """Connect to a node.

    Args:
        address: `host:port` of the node.
        connect_s_max: Connect timeout in seconds.
        tls: TLS settings, or None for plaintext.

    Raises:
        OSError: The node is unreachable or not trusted; nothing was sent.
    """
    end_s = time.monotonic() + connect_s_max
    connected = await _open_socket(address, connect_s_max)
    return AsyncChannel(*await open_streams(connected, address, tls, end_s - time.monotonic()))


async def open_streams(
    connected: socket.socket, address: str, tls: Tls | None, handshake_s_max: float
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Wrap a socket that is connected to the node at `address`."""
    loop, reader = asyncio.get_running_loop(), asyncio.StreamReader()
    protocol = asyncio.StreamReaderProtocol(reader)
    try:
        transport, _ = await loop.create_connection(
            lambda: protocol, sock=connected, **_tls_options(address, tls, handshake_s_max)
        )
    except ssl.SSLError as error:
        raise explained(error) from None
    writer = _OwnWriter(transport, protocol, reader, loop)
    writer.process = current_process()
    return reader, writer


class AsyncConnection(asyncio.Protocol):
    """A request-reply connection; created by `open_connection`.

    Attributes:
        address: `host:port` of the node.
        cluster: The id of the node's cluster when it was opened; None if the node did not say.
        closed: Future that completes when the connection has closed.
        is_leaving: The connection closes once its write buffer is flushed.
    """

    def __init__(self, address: str) -> None:
        self.address = address
        self.cluster: str | None = None
        self.is_leaving = False
        self.closed = asyncio.get_running_loop().create_future()
        self._reader = ReplyReader()
        self._replies: list[object] = []
        self._reply_count = 0
        self._done: asyncio.Future[ExchangeStatus] | None = None
        self._detail = "closed by the server"
        self._transport: asyncio.Transport | None = None
        self._process = current_process()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        try:
            self._reader.feed(data)
            while (reply := self._reader.next_reply()) is not NOT_READY:
                self._replies.append(reply)
        except ProtocolError as error:
            self._detail = str(error)
            self.close()
            return
        if self._done is None:
            self._detail = denial_in(self._replies) or self._detail
            self.close()  # Unsolicited reply: the connection is out of sync.
        elif len(self._replies) >= self._reply_count:
            self._finish(ExchangeStatus.COMPLETE)

    def connection_lost(self, error: Exception | None) -> None:
        if error is not None:
            self._detail = str(error) or "connection lost"
        self._finish(ExchangeStatus.LOST)
        if not self.closed.done():
            self.closed.set_result(None)

    def _finish(self, fate: ExchangeStatus) -> None:
        if self._done is not None and not self._done.done():
            self._done.set_result(fate)

    def is_usable(self) -> bool:
        """Whether an idle connection is still open and has no unread data.

        Polls the socket, because the loop may not have noticed yet that the server closed it. A
        write sent on such a connection would have an unknown outcome.
        """
        if self._transport is None or self._transport.is_closing():
            return False
        return not is_ready(self._transport.get_extra_info("socket").fileno(), 0.0)

    def send_and_close(self, payload: bytes) -> None:
        """Send a request and close without waiting for the reply."""
        if self._transport is not None and not self._transport.is_closing():
            self.is_leaving = True
            self._transport.write(payload)
            self._transport.close()

    def close(self) -> None:
        """Abort the connection; `closed` completes once the loop has closed it."""
        if self._transport is not None and not self.closed.done() and self._process.is_current():
            self._transport.abort()

    async def exchange(
        self,
        payload: bytes,
        reply_count: int,
        *,
        reply_s_max: float,
        is_futile: Callable[[], bool] | None = None,
    ) -> ExchangeResult:
        """Send requests and collect their replies, unless `is_futile` ends the wait."""
        self._process.check()
        if self._transport is None or self._transport.is_closing():
            return ExchangeResult(
                ExchangeStatus.UNREACHABLE, detail=f"{self.address}: {self._detail}"
            )
        self._replies, self._reply_count = [], reply_count
        self._done = asyncio.get_running_loop().create_future()
        self._transport.write(payload)
        try:
            async with asyncio.timeout(reply_s_max):
                while is_futile and not self._done.done():
                    await asyncio.wait([self._done], timeout=WAIT_CHECK_S)
                    if not self._done.done() and is_futile():
                        self._detail = WAIT_LEFT
                        self._finish(ExchangeStatus.LOST)
                fate = await self._done
        except TimeoutError:
            return ExchangeResult(
                ExchangeStatus.TIMED_OUT, self._replies, f"{self.address}: no reply in time"
            )
        finally:
            self._done = None
        return ExchangeResult(fate, self._replies, f"{self.address}: {self._detail}")


async def open_connection(
    address: str, *, connect_s_max: float, tls: Tls | None = None
) -> AsyncConnection:
    """Connect to a node; see `open_channel` for arguments and errors."""
    end_s = time.monotonic() + connect_s_max
    connected = await _open_socket(address, connect_s_max)
    connection = AsyncConnection(address)
    options = _tls_options(address, tls, end_s - time.monotonic())
    try:
        await asyncio.get_running_loop().create_connection(
            lambda: connection, sock=connected, **options
        )
    except BaseException as error:
        connected.close()
        connection.close()
        if isinstance(error, ssl.SSLError):
            raise explained(error) from None
        raise
    return connection


async def end_all(connections: Iterable[AsyncConnection]) -> None:
    """Close connections, including those in use, and wait until they are closed."""
    ending = list(connections)
    for connection in ending:
        if connection.is_leaving:
            # Its last request is flushed in this loop iteration. Abort afterwards, or TLS would
            # wait for the node's close_notify.
            asyncio.get_running_loop().call_soon(connection.close)
        else:
            connection.close()
    for connection in ending:
        await connection.closed
