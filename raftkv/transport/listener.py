"""Accepts connections on one address for as long as the node runs.

Owns the listening sockets and nothing of what comes in through them. Invariant:
no failure of accept() closes a listening socket; when the process or the machine
is out of descriptors, accepting pauses and is tried again.

Why not `loop.create_server`: when accept() fails, uvloop closes the waiting
connections or the whole server without a word, asyncio logs a traceback each
time. Here it is one event, a pause, and nothing else.

With TLS a connection reaches its protocol when the handshake is done. Those before that are
bounded in time and number, wait in the system's queue when there are too many, and a new one
takes the place of one whose client has been silent for long: whoever begins handshakes and does
not end them keeps nobody out. A handshake takes milliseconds of the event loop, so few of them go
on in one pass of it, and none before its first message is whole.

Who calls: `transport.mesh` for peers, and the servers above.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
import struct
from collections.abc import Callable, Iterator
from typing import Any, Final

from raftkv.config.schema import split_address
from raftkv.seams import Observer

# Connections that may wait to be accepted, where the system's limit allows (Linux: 4096).
# With Redis' 511, of a thousand clients that come at once some try again after a second.
_BACKLOG: Final = 4096
# Connections taken in one turn of the loop, so that a flood does not starve the rest.
_ACCEPTS_PER_TURN: Final = 16
_RETRY_DELAY_S: Final = 0.2
_TLS_HANDSHAKE_TIMEOUT_S: Final = 5.0
# Limit: handshakes at a time, and how long a client may be silent while others wait for its place.
HANDSHAKES_MAX: Final = 256
HANDSHAKE_PATIENCE_S: Final = 0.5
# Limit: of those, so many are carried out at a time, and each has so long before others go on
# beside it: it may wait for a client that is far away.
_HANDSHAKES_UNDER_WAY: Final = 4
_HANDSHAKE_TURN_S: Final = 0.05
# What precedes each record of TLS: type, version, length of the rest.
_RECORD_HEADER: Final = struct.Struct("!BHH")
_RECORD_BYTES_MAX: Final = 16 * 1024
# A socket that is readable again and again without having more has ended.
_LOOKS_MAX: Final = 4
# Whoever closes does not wait longer for the other side's word of parting.
_TLS_SHUTDOWN_TIMEOUT_S: Final = 1.0
# The same trouble is told once in so many seconds.
_TELL_S: Final = 60.0
# Limit: so many kinds of it are remembered for that.
_REASONS_TOLD_MAX: Final = 100
# A TLS connection begins with a record of this type, and none of ours without TLS does.
TLS_FIRST_BYTE: Final = b"\x16"


class Listener:
    """Listening sockets of one address.

    Attributes:
        make_protocol: Makes the protocol for one new connection; may be set until `start`.
        accepted_count: Connections taken since the start.
        failed_count: Failures of accept() since the start.
        handshakes_failed_count: Connections that did not get through their TLS handshake.
    """

    def __init__(
        self,
        address: str,
        make_protocol: Callable[[], asyncio.Protocol],
        observer: Observer,
        *,
        failure_event: str,
        tls: Callable[[], ssl.SSLContext] | None = None,
        allows_plain: bool = False,
    ) -> None:
        """Prepare; nothing is bound before `start`.

        Args:
            address: `host:port` to bind.
            make_protocol: See `Listener`.
            observer: Hears of failures of accept().
            failure_event: Under this name.
            tls: Returns the context for the next connection; None for plain TCP.
            allows_plain: Whether connections that do not begin with TLS are taken without.
        """
        self.accepted_count = 0
        self.failed_count = 0
        self.handshakes_failed_count = 0
        self._address = address
        self.make_protocol = make_protocol
        self._observer = observer
        self._failure_event = failure_event
        self._tls = tls
        self._allows_plain = allows_plain
        self._sockets: list[socket.socket] = []
        self._tasks: set[asyncio.Task[None]] = set()
        # Those whose clients have to say something, and since when; insertion order is age.
        self._silent: dict[asyncio.Task[None], float] = {}
        self._is_full = False
        self._turns = asyncio.Semaphore(_HANDSHAKES_UNDER_WAY)
        self._told_s: dict[str, float] = {}
        self._loop: asyncio.AbstractEventLoop | None = None

    async def bind(self) -> None:
        """Bind and listen; connections wait until `start`.

        Raises:
            OSError: The address is in use, or not one of this machine.
        """
        loop = asyncio.get_running_loop()
        host, port = split_address(self._address)
        found = await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
        try:
            for family, kind, protocol, _, target in dict.fromkeys(found):
                self._bind(socket.socket(family, kind, protocol), target)
        except OSError:
            self.stop()
            raise

    @property
    def addresses(self) -> list[tuple[str, int]]:
        """Addresses that are listened on."""
        return [listening.getsockname()[:2] for listening in self._sockets]

    async def start(self) -> None:
        """Take connections, after `bind` if that was not called.

        Raises:
            OSError: The address is in use, or not one of this machine.
        """
        if not self._sockets:
            await self.bind()
        self._loop = loop = asyncio.get_running_loop()
        for listening in self._sockets:
            loop.add_reader(listening, self._take, listening)

    def stop(self) -> None:
        """Close the listening sockets. Connections stay."""
        for listening in self._sockets:
            if self._loop is not None:
                self._loop.remove_reader(listening)
            listening.close()
        self._sockets.clear()
        for task in tuple(self._tasks):
            task.cancel()

    def _bind(self, listening: socket.socket, target: object) -> None:
        self._sockets.append(listening)
        listening.setblocking(False)
        listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if listening.family == socket.AF_INET6:
            # The IPv4 address of the same name has a socket of its own.
            listening.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        listening.bind(target)  # type: ignore[arg-type]
        listening.listen(_BACKLOG)

    def _take(self, listening: socket.socket) -> None:
        """Accept what waits. Called by the event loop."""
        assert self._loop is not None
        for _ in range(_ACCEPTS_PER_TURN):
            if self._tls is not None and len(self._tasks) >= HANDSHAKES_MAX:
                self._wait_for_place()
                return
            try:
                connection, address = listening.accept()
            except (BlockingIOError, InterruptedError, ConnectionAbortedError):
                return
            except OSError as error:
                # Out of descriptors or memory. The socket stays readable, so
                # without a pause the loop would spin.
                self.failed_count += 1
                self._observer.event(self._failure_event, error=str(error))
                self._loop.remove_reader(listening)
                self._loop.call_later(_RETRY_DELAY_S, self._resume, listening)
                return
            self.accepted_count += 1
            connection.setblocking(False)
            # A client that is gone already makes some systems refuse the option.
            with contextlib.suppress(OSError):
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            task = self._loop.create_task(self._adopt(connection, address))
            self._tasks.add(task)
            task.add_done_callback(self._adopted)

    def _resume(self, listening: socket.socket) -> None:
        if listening in self._sockets and self._loop is not None:
            self._loop.add_reader(listening, self._take, listening)

    def _adopted(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        self._silent.pop(task, None)
        if self._is_full:
            self._is_full = False
            for listening in self._sockets:
                self._resume(listening)

    def _wait_for_place(self) -> None:
        """Accept nobody until a handshake ends; end one whose client is silent for too long."""
        assert self._loop is not None
        left_s = HANDSHAKE_PATIENCE_S
        for oldest, since_s in self._silent.items():
            left_s += since_s - self._loop.time()
            if left_s <= 0:
                oldest.cancel()
            break
        self._is_full = True
        for listening in self._sockets:
            self._loop.remove_reader(listening)
            self._loop.call_later(max(left_s, 0), self._resume, listening)

    async def _adopt(self, connection: socket.socket, address: Any) -> None:
        """Put a protocol on an accepted connection."""
        assert self._loop is not None
        protocol = self.make_protocol()
        try:
            if self._tls is None:
                await self._loop.connect_accepted_socket(lambda: protocol, connection)
                return
            with self._silence():
                async with asyncio.timeout(_TLS_HANDSHAKE_TIMEOUT_S):
                    speaks_tls = await self._hear_first_message(connection)
            if speaks_tls:
                await self._shake_hands(protocol, connection, self._tls())
            elif self._allows_plain:
                await self._loop.connect_accepted_socket(lambda: protocol, connection)
            else:
                raise ssl.SSLError("it speaks no TLS, which this port needs")
        except (OSError, asyncio.CancelledError) as error:
            # ssl.SSLError is an OSError.
            connection.close()
            if self._tls is not None:
                self._note_failure(address, error)
            protocol.connection_lost(error if isinstance(error, OSError) else None)
            if isinstance(error, asyncio.CancelledError):
                raise

    async def _shake_hands(
        self, protocol: asyncio.Protocol, connection: socket.socket, tls: ssl.SSLContext
    ) -> None:
        """Let a protocol take over what has sent its first message of TLS."""
        assert self._loop is not None
        async with self._turns:
            handshake = self._loop.create_task(
                self._loop.connect_accepted_socket(
                    lambda: protocol,
                    connection,
                    ssl=tls,
                    ssl_handshake_timeout=_TLS_HANDSHAKE_TIMEOUT_S,
                    ssl_shutdown_timeout=_TLS_SHUTDOWN_TIMEOUT_S,
                )
            )
            try:
                await asyncio.wait((handshake,), timeout=_HANDSHAKE_TURN_S)
            except asyncio.CancelledError:
                handshake.cancel()
                raise
        with self._silence():
            await handshake

    @contextlib.contextmanager
    def _silence(self) -> Iterator[None]:
        """Note that the current task waits for its client."""
        assert self._loop is not None
        task = asyncio.current_task()
        assert task is not None
        self._silent[task] = self._loop.time()
        try:
            yield
        finally:
            self._silent.pop(task, None)

    async def _hear_first_message(self, connection: socket.socket) -> bool:
        """Wait until the first message is whole, and leave it there; False if it is not of TLS.

        Raises:
            ConnectionResetError: The connection ended before.
        """
        head = await self._look_ahead(connection, 1)
        if head != TLS_FIRST_BYTE:
            return False
        head = await self._look_ahead(connection, _RECORD_HEADER.size)
        _, _, size = _RECORD_HEADER.unpack(head)
        await self._look_ahead(connection, len(head) + min(size, _RECORD_BYTES_MAX))
        return True

    async def _look_ahead(self, connection: socket.socket, size: int) -> bytes:
        """Return the first bytes of a connection without taking them."""
        assert self._loop is not None
        # So the socket becomes readable when so much is there, or when it has ended.
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, size)
        try:
            for _ in range(_LOOKS_MAX):
                with contextlib.suppress(BlockingIOError, InterruptedError):
                    seen = connection.recv(size, socket.MSG_PEEK)
                    if len(seen) == size:
                        return seen
                readable = self._loop.create_future()
                self._loop.add_reader(connection, _tell, readable)
                try:
                    await readable
                finally:
                    self._loop.remove_reader(connection)
        finally:
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, 1)
        raise ConnectionResetError("closed before its first message was whole")

    def _note_failure(self, address: Any, error: BaseException) -> None:
        """Count a handshake that failed, and say so, but the same thing only once a minute."""
        assert self._loop is not None
        if not self._sockets:
            return
        self.handshakes_failed_count += 1
        if isinstance(error, TimeoutError | ConnectionAbortedError | asyncio.CancelledError):
            reason = "it did not finish its TLS handshake in time"
        elif isinstance(error, ssl.SSLError):
            words = (getattr(error, name, "") for name in ("verify_message", "reason"))
            reason = next(filter(None, words), str(error.args[-1]))
            reason = reason.replace("_", " ").lower() if reason.isupper() else reason
        else:
            # Whoever only looks whether the port is open leaves like this.
            return
        now_s = self._loop.time()
        if now_s - self._told_s.get(reason, -_TELL_S) < _TELL_S:
            return
        if len(self._told_s) >= _REASONS_TOLD_MAX:
            self._told_s.clear()
        self._told_s[reason] = now_s
        where = f"{address[0]}:{address[1]}" if isinstance(address, tuple) else ""
        self._observer.event(
            "tls_handshake_failed", port=self._address, address=where, reason=reason
        )


def _tell(readable: asyncio.Future[None]) -> None:
    if not readable.done():
        readable.set_result(None)
