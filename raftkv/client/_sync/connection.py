"""Blocking connections to a node.

`Channel` is a byte stream; `Connection` exchanges requests and replies over one. Neither retries or
chooses a node. The caller must close the connection after an incomplete exchange.

Invariant: sending and receiving overlap, so a long pipeline cannot deadlock with a server that
waits for its replies to be read.

A forked child can neither use nor shut down a socket of its parent.

client._sync.pool lends each connection to one thread at a time.
"""

from __future__ import annotations

import contextlib
import socket
import time
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from raftkv.client._sync.waiting import Wakeup
from raftkv.client.protocol import NOT_READY, ReplyReader, split_address, unreachable
from raftkv.client.readiness import is_ready
from raftkv.client.retry_policy import WAIT_CHECK_S, WAIT_LEFT, ExchangeResult, ExchangeStatus
from raftkv.errors import ProtocolError
from raftkv.system.resolver import HOST_CACHE, SocketAddress
from raftkv.system.threads import ProcessIdentity, current_process, for_this_thread

if TYPE_CHECKING:
    from raftkv.client.tls import Tls

_RECEIVE_BYTES = 256 * 1024
# Poll interval for a pending DNS lookup, in case its notification is lost.
_POLL_S = 0.5


class Channel:
    """A connected socket; created by `open_channel`."""

    def __init__(self, connected: socket.socket, process: ProcessIdentity) -> None:
        connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connected.setblocking(False)
        self._socket = connected
        self._process = process

    def __del__(self) -> None:
        # A signal handler can raise anywhere, so the owner may never call `close`.
        with contextlib.suppress(AttributeError):
            self._socket.close()

    def close(self) -> None:
        """Close the socket, even while a thread is waiting on it."""
        if self._process.is_current():
            with contextlib.suppress(OSError):
                self._socket.shutdown(socket.SHUT_RDWR)
        self._socket.close()

    def is_silent(self) -> bool:
        """Whether the socket is still open and has no unread data."""
        try:
            self._socket.recv(1, socket.MSG_PEEK)
        except BlockingIOError:
            return True
        except OSError:
            return False
        return False

    def send_some(self, data: memoryview | bytes) -> int:
        """Send without blocking and return the number of bytes sent."""
        self._process.check()
        try:
            return self._socket.send(data)
        except BlockingIOError:
            return 0

    def send(self, data: bytes, *, longest_s: float) -> None:
        """Send all of `data`.

        Raises:
            OSError: The connection closed, or the send timed out.
        """
        end_s = time.monotonic() + longest_s
        unsent = memoryview(data)
        while unsent := unsent[self.send_some(unsent) :]:
            if not self.wait(end_s - time.monotonic(), reads=False, writes=True):
                raise TimeoutError("timed out sending to the node")

    def wait(self, seconds: float, *, reads: bool = True, writes: bool = False) -> bool:
        """Wait until the socket is ready; return False on timeout."""
        if (descriptor := self._socket.fileno()) < 0:
            self._process.check()
            raise ConnectionError("closed by another thread")
        is_in_time = is_ready(descriptor, seconds, reads=reads, writes=writes)
        self._process.check()
        return is_in_time

    def receive(self, *, longest_s: float = 0.0) -> bytes:
        """Return the bytes received within `longest_s`, possibly none.

        Raises:
            OSError: The connection closed.
        """
        return self._read() if self.wait(longest_s) else b""

    def _read(self) -> bytes:
        """Return what has arrived; call `wait` first, which checks the process."""
        try:
            data = self._socket.recv(_RECEIVE_BYTES)
        except BlockingIOError:
            return b""
        if not data:
            raise ConnectionError("closed by the server")
        return data


def open_channel(address: str, *, connect_s_max: float, tls: Tls | None = None) -> Channel:
    """Connect to a node.

    Args:
        address: `host:port` of the node.
        connect_s_max: Connect timeout in seconds.
        tls: TLS settings, or None for plaintext.

    Raises:
        OSError: The node is unreachable or not trusted; nothing was sent.
    """
    end_s = time.monotonic() + connect_s_max
    failure: OSError | None = None
    process = current_process()
    for target in _socket_addresses(address, end_s):
        connected = for_this_thread(socket, "socket")(target.family, socket.SOCK_STREAM)
        try:
            connected.settimeout(max(0.001, end_s - time.monotonic()))
            connected.connect(target.address)
            process.check()
            if tls is None:
                return Channel(connected, process)
            # Imported lazily: ssl takes longer to load than the rest of the client.
            from raftkv.client.tls import encrypted

            return Channel(encrypted(connected, address, tls, end_s - time.monotonic()), process)
        except OSError as error:
            connected.close()
            process.check()
            failure = error
        except BaseException:
            connected.close()
            raise
    HOST_CACHE.invalidate(split_address(address)[0])
    raise failure or TimeoutError("timed out resolving the host name")


def _socket_addresses(address: str, end_s: float) -> list[SocketAddress]:
    """Resolve an address; return an empty list on timeout."""
    wakeup = Wakeup()
    while not (addresses := HOST_CACHE.addresses(*split_address(address), wakeup.notify)):
        left_s = end_s - time.monotonic()
        if left_s <= 0:
            break
        wakeup.wait(min(left_s, _POLL_S))
    return addresses


class Connection:
    """A request-reply connection; created by `open_connection`.

    Attributes:
        address: `host:port` of the node.
        cluster: The id of the node's cluster when it was opened; None if the node did not say.
    """

    def __init__(self, address: str, channel: Channel) -> None:
        self.address = address
        self.cluster: str | None = None
        self._channel = channel
        self._reader = ReplyReader()

    def read_with(self, reader: ReplyReader) -> None:
        """Parse later replies with another reader; none may be outstanding."""
        self._reader = reader

    def close(self) -> None:
        """Close immediately; the server drops pending requests."""
        self._channel.close()

    def send_and_close(self, payload: bytes) -> None:
        """Send as much of a request as fits without blocking, then close."""
        with contextlib.suppress(OSError):
            self._channel.send_some(payload)
        self.close()

    def is_usable(self) -> bool:
        """Whether an idle connection is still open and has no unread data.

        A server closes its connections when it loses leadership. A write sent on such a connection
        would have an unknown outcome.
        """
        return self._channel.is_silent()

    def exchange(
        self,
        payload: bytes,
        reply_count: int,
        *,
        reply_s_max: float,
        is_futile: Callable[[], bool] | None = None,
    ) -> ExchangeResult:
        """Send requests and collect their replies, unless `is_futile` ends the wait."""
        end_s = time.monotonic() + reply_s_max
        replies: list[object] = []
        unsent = memoryview(payload)
        while len(replies) < reply_count:
            if unsent:
                try:
                    unsent = unsent[self._channel.send_some(unsent) :]
                except OSError as error:
                    if error.errno is None or isinstance(error, TimeoutError):
                        # A signal handler may have raised it, after the data was sent.
                        return ExchangeResult(
                            ExchangeStatus.LOST, replies, unreachable(self.address, error)
                        )
                    if len(unsent) == len(payload):
                        return ExchangeResult(
                            ExchangeStatus.UNREACHABLE, detail=unreachable(self.address, error)
                        )
                    # The server may have sent an error before it closed.
                    unsent = unsent[:0]
            try:
                while is_futile and not unsent and end_s - time.monotonic() > WAIT_CHECK_S:
                    if self._channel.wait(WAIT_CHECK_S):
                        break
                    if is_futile():
                        raise ConnectionError(WAIT_LEFT)
                if not self._channel.wait(end_s - time.monotonic(), writes=bool(unsent)):
                    return ExchangeResult(
                        ExchangeStatus.TIMED_OUT, replies, f"{self.address}: no reply in time"
                    )
                self._reader.feed(self._channel._read())
                while (reply := self._reader.next_reply()) is not NOT_READY:
                    replies.append(reply)
            except (OSError, ProtocolError) as error:
                return ExchangeResult(
                    ExchangeStatus.LOST, replies, unreachable(self.address, error)
                )
        return ExchangeResult(ExchangeStatus.COMPLETE, replies)


def open_connection(address: str, *, connect_s_max: float, tls: Tls | None = None) -> Connection:
    """Connect to a node; see `open_channel` for arguments and errors."""
    return Connection(address, open_channel(address, connect_s_max=connect_s_max, tls=tls))


def end_all(connections: Iterable[Connection]) -> None:
    """Do nothing: a connection in use is closed when its thread returns it."""
