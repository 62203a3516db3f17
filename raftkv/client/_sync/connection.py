"""Blocking connections to a node.

`Channel` is a socket and what can be said of it in bytes; `Connection` speaks requests and
replies on one. Neither retries or chooses a node: an exchange reports how it ended, and its
connection is closed by its user when that was anything but complete.

Invariant: sending and receiving overlap, so that a long pipeline cannot block against a
server that waits for its replies to be read.

Used by one thread at a time: client._sync.pool lends connections out.
"""

from __future__ import annotations

import contextlib
import select
import socket
import time
from collections.abc import Iterable
from typing import TYPE_CHECKING

from raftkv.client._sync.waiting import Bell
from raftkv.client.protocol import NOT_READY, ReplyReader, unreachable
from raftkv.client.resolver import NAMES, Place
from raftkv.client.retry_policy import Exchanged, Fate
from raftkv.errors import ProtocolError

if TYPE_CHECKING:
    from raftkv.client.tls import Tls

_RECEIVE_BYTES = 256 * 1024
# A name is asked for again after so long, though nobody may have told that it is known.
_LOOK_S = 0.5


class Channel:
    """A connected socket; made by `open_channel`."""

    def __init__(self, connected: socket.socket) -> None:
        connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connected.setblocking(False)
        self._socket = connected
        self._poll = select.poll()

    def __del__(self) -> None:
        # An exception, which a signal handler may raise anywhere, can make away with its user.
        with contextlib.suppress(AttributeError):
            self._socket.close()

    def close(self) -> None:
        """Close the socket, also under a thread that waits for it."""
        with contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)
        self._socket.close()

    def is_silent(self) -> bool:
        """Whether it is still open and has nothing unread."""
        try:
            self._socket.recv(1, socket.MSG_PEEK)
        except BlockingIOError:
            return True
        except OSError:
            return False
        return False

    def send_some(self, data: memoryview | bytes) -> int:
        """Send what goes at once and return how many bytes that were."""
        try:
            return self._socket.send(data)
        except BlockingIOError:
            return 0

    def send(self, data: bytes, *, longest_s: float) -> None:
        """Send all.

        Raises:
            OSError: The connection ended, or takes nothing any more.
        """
        end_s = time.monotonic() + longest_s
        unsent = memoryview(data)
        while unsent := unsent[self.send_some(unsent) :]:
            if not self.wait(end_s - time.monotonic(), select.POLLOUT):
                raise TimeoutError("the node takes nothing")

    def wait(self, seconds: float, events: int = select.POLLIN) -> bool:
        """Wait until the socket can be used; False when the time is over."""
        self._poll.register(self._socket, events)
        return bool(self._poll.poll(max(0.0, seconds) * 1000))

    def receive(self, *, longest_s: float = 0.0) -> bytes:
        """Return what has arrived, or arrives in time; may be nothing.

        Raises:
            OSError: The connection ended.
        """
        if longest_s > 0 and not self.wait(longest_s):
            return b""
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
        connect_s_max: Seconds until the connection must stand.
        tls: Whom to trust, for a port with TLS.

    Raises:
        OSError: It cannot be reached, or is not trusted; nothing was sent.
    """
    end_s = time.monotonic() + connect_s_max
    failure: OSError | None = None
    for place in _places(address, end_s):
        connected = socket.socket(place.family, socket.SOCK_STREAM)
        try:
            connected.settimeout(max(0.001, end_s - time.monotonic()))
            connected.connect(place.address)
            if tls is None:
                return Channel(connected)
            # Python's ssl takes longer to load than all else together.
            from raftkv.client.tls import encrypted

            return Channel(encrypted(connected, address, tls, end_s - time.monotonic()))
        except OSError as error:
            connected.close()
            failure = error
        except BaseException:
            connected.close()
            raise
    NAMES.doubt(address)
    raise failure or TimeoutError("its name is still being looked up")


def _places(address: str, end_s: float) -> list[Place]:
    """Return where an address leads; nothing if that is not known in time."""
    bell = Bell()
    while not (places := NAMES.places(address, bell.ring)):
        left_s = end_s - time.monotonic()
        if left_s <= 0:
            break
        bell.wait(min(left_s, _LOOK_S))
    return places


class Connection:
    """A connection that speaks requests and replies; made by `open_connection`.

    Attributes:
        address: `host:port` of the node.
    """

    def __init__(self, address: str, channel: Channel) -> None:
        self.address = address
        self._channel = channel
        self._reader = ReplyReader()

    def close(self) -> None:
        """Close at once; the server drops what it has not answered."""
        self._channel.close()

    def send_and_close(self, payload: bytes) -> None:
        """Send a request of which no answer is awaited, as far as that goes at once."""
        with contextlib.suppress(OSError):
            self._channel.send_some(payload)
        self.close()

    def is_usable(self) -> bool:
        """Whether an idle connection is still open and has nothing unread.

        A server closes its connections when it loses the leadership. Seeing that
        before sending keeps the next write from an unknown outcome.
        """
        return self._channel.is_silent()

    def exchange(self, payload: bytes, reply_count: int, *, reply_s_max: float) -> Exchanged:
        """Send requests and collect their replies."""
        end_s = time.monotonic() + reply_s_max
        replies: list[object] = []
        unsent = memoryview(payload)
        while len(replies) < reply_count:
            if unsent:
                try:
                    unsent = unsent[self._channel.send_some(unsent) :]
                except OSError as error:
                    if len(unsent) == len(payload):
                        return Exchanged(Fate.UNREACHABLE, detail=unreachable(self.address, error))
                    # The server may have said why before it closed.
                    unsent = unsent[:0]
            wanted = select.POLLIN | (select.POLLOUT if unsent else 0)
            try:
                if not self._channel.wait(end_s - time.monotonic(), wanted):
                    return Exchanged(Fate.TIMED_OUT, replies, f"{self.address}: no reply in time")
                self._reader.feed(self._channel.receive())
                while (reply := self._reader.next_reply()) is not NOT_READY:
                    replies.append(reply)
            except (OSError, ProtocolError) as error:
                return Exchanged(Fate.LOST, replies, unreachable(self.address, error))
        return Exchanged(Fate.COMPLETE, replies)


def open_connection(address: str, *, connect_s_max: float, tls: Tls | None = None) -> Connection:
    """Connect to a node; arguments and errors as of `open_channel`."""
    return Connection(address, open_channel(address, connect_s_max=connect_s_max, tls=tls))


def end_all(connections: Iterable[Connection]) -> None:
    """Do nothing: a connection in use ends when its thread gives it back."""
