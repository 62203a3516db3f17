"""TCP proxies between the nodes, used to cut and delay links without privileges.

Peers dial each node through a proxy in this process, which forwards each direction with a separate
task. The proxy reads the dialer's id from the handshake, so each pair of nodes has its own link.

A cut holds back the bytes of one direction without notifying either side, like a network that drops
packets. They are delivered when the cut ends, as if retransmitted. A slow link delays every chunk
by the same time.

Not thread-safe: use it from one event loop.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
import weakref
from collections.abc import Iterable, Mapping
from functools import partial
from typing import NamedTuple

from raftkv.client.protocol import split_address
from raftkv.encoding.framing import HEADER_SIZE, decode_frame_header
from raftkv.lab.links import ClusterLinks, Direction
from raftkv.transport.fd_limit import Port
from raftkv.transport.handshake import (
    HANDSHAKE_BODY_BYTES_MAX,
    KIND_HELLO,
    claimed_sender,
)
from raftkv.transport.listener import SocketListener

# If a node is down or does not accept in time, its peer dials again.
_CONNECT_S_MAX = 2.0
_READ_BYTES_MAX = 1 << 16
# Maximum chunks in flight in one direction of a slow link; reading pauses at this limit.
_CHUNKS_MAX = 1024


class _Path:
    """State of one directed link between two nodes, shared by all its connections."""

    def __init__(self) -> None:
        self.is_open = asyncio.Event()
        self.is_open.set()
        self.delay_s = 0.0


class ProxyAddresses(NamedTuple):
    """A node's proxy address (`dialed`) and its real peer address (`listens`)."""

    dialed: str
    listens: str


class ProxiedLinks(ClusterLinks):
    """Links of one cluster, implemented by proxies.

    Args:
        addresses: Addresses by node id.
    """

    def __init__(self, addresses: Mapping[str, ProxyAddresses]) -> None:
        super().__init__(addresses)
        self._addresses = dict(addresses)
        self._paths = {direction: _Path() for direction in self.directions}
        # Unlike these, an `asyncio.Server` leaks a socket that it accepts just before it closes.
        self._listeners: list[SocketListener] = []
        self._transports: weakref.WeakSet[asyncio.WriteTransport] = weakref.WeakSet()
        self._connections: set[asyncio.Task[None]] = set()

    async def start(self) -> None:
        """Start listening on all proxy addresses.

        Raises:
            OSError: An address cannot be bound.
        """
        for target, proxy in self._addresses.items():
            make_protocol = partial(self._make_protocol, target)
            listener = SocketListener(proxy.dialed, make_protocol, self, port=Port.PEER)
            listener.use([socket.create_server(split_address(proxy.dialed))])
            self._listeners.append(listener)
            await listener.start()

    async def close(self) -> None:
        """Close all listeners and connections."""
        for listener in self._listeners:
            listener.stop_accepting()
        while any(listener.has_pending for listener in self._listeners):
            await asyncio.sleep(0)
        for task in self._connections:
            task.cancel()
        await asyncio.gather(*self._connections, return_exceptions=True)
        for transport in self._transports:
            if not transport.is_closing() or transport.get_write_buffer_size():
                transport.abort()
        await asyncio.sleep(0)  # Transports close their sockets in the next iteration.

    def event(self, name: str, /, **fields: object) -> None:
        """Log a listener's failure to accept; implements `seams.Observer`."""
        logging.getLogger("raftkv.lab").warning("%s %s", name, fields)

    # --------------------------------------------------------------------- faults

    def cut(self, directions: Iterable[Direction]) -> None:
        for direction in directions:
            self._paths[direction].is_open.clear()

    def restore(self, directions: Iterable[Direction] | None = None) -> None:
        for direction in self.directions if directions is None else directions:
            self._paths[direction].is_open.set()

    def slow(self, directions: Iterable[Direction], delay_s: float) -> None:
        for direction in directions:
            self._paths[direction].delay_s = delay_s

    def is_cut(self, direction: Direction) -> bool:
        return not self._paths[direction].is_open.is_set()

    def is_slow(self, direction: Direction) -> bool:
        """Whether a directed link has an injected delay."""
        return self._paths[direction].delay_s > 0

    # ---------------------------------------------------------------- connections

    def _make_protocol(self, target: str) -> asyncio.Protocol:
        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            # Nodes are expected to die or be absent.
            with contextlib.closing(writer), contextlib.suppress(OSError, EOFError):
                await self._forward(target, reader, writer)

        def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            self._transports.add(writer.transport)
            task = asyncio.create_task(serve(reader, writer))
            self._connections.add(task)
            task.add_done_callback(self._connections.discard)

        return asyncio.StreamReaderProtocol(asyncio.StreamReader(), accept)

    async def _forward(
        self, target: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Forward one connection until either end closes it."""
        host, port = split_address(self._addresses[target].listens)
        async with asyncio.timeout(_CONNECT_S_MAX):
            node_reader, node_writer = await asyncio.open_connection(host, port)
        self._transports.add(node_writer.transport)
        try:
            source, hello = await self._relay_handshake(reader, writer, node_reader, node_writer)
            there = self._paths.get((source, target))
            back = self._paths.get((target, source))
            if there is None or back is None:
                return
            async with asyncio.TaskGroup() as pumps:
                pumps.create_task(_pump(there, reader, node_writer, hello))
                pumps.create_task(_pump(back, node_reader, writer, b""))
        except* OSError:
            pass
        finally:
            node_writer.close()

    @staticmethod
    async def _relay_handshake(
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        node_reader: asyncio.StreamReader,
        node_writer: asyncio.StreamWriter,
    ) -> tuple[str, bytes]:
        """Relay the peer handshake's challenges; return the dialer's node id and hello frame."""
        node_writer.write(await _read_frame(reader))
        writer.write(await _read_frame(node_reader))
        hello = await _read_frame(reader)
        header = decode_frame_header(hello)
        sender = claimed_sender(hello[HEADER_SIZE:])
        if header is None or header.kind != KIND_HELLO or sender is None:
            raise ConnectionError("invalid peer hello")
        return sender, hello


async def _read_frame(reader: asyncio.StreamReader) -> bytes:
    """Read one complete handshake frame."""
    head = await reader.readexactly(HEADER_SIZE)
    header = decode_frame_header(head)
    if header is None or header.length > HANDSHAKE_BODY_BYTES_MAX:
        raise ConnectionError("invalid handshake frame")
    return head + await reader.readexactly(header.length)


async def _pump(
    path: _Path, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, first: bytes
) -> None:
    """Copy bytes in one direction, starting with `first`; raise when the sender closes."""
    loop = asyncio.get_running_loop()
    chunks: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(_CHUNKS_MAX)
    if first:
        chunks.put_nowait((loop.time() + path.delay_s, first))

    async def take() -> None:
        data = b"first"
        while data:
            try:
                data = await reader.read(_READ_BYTES_MAX)
            except OSError:
                data = b""  # A node that is killed with unread input resets its connections.
            await chunks.put((loop.time() + path.delay_s, data))
            # Stop reading during a cut, so that the sender sees backpressure as in a real one.
            await path.is_open.wait()

    taking = asyncio.create_task(take())
    try:
        while True:
            due_s, data = await chunks.get()
            await asyncio.sleep(max(0.0, due_s - loop.time()))
            await path.is_open.wait()
            if not data:
                # This also ends the other direction: nodes never half-close a connection.
                raise ConnectionResetError("closed")
            writer.write(data)
            await writer.drain()
    finally:
        taking.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await taking
