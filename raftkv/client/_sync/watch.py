# Made from client/_async/watch.py by `python -m tests.tools.sync_client`: change it there.
"""A watch for threads: an iterator over the changes, on a connection of its own.

Owns the connection. What is asked, and when another node is, is decided by
client.watching. One thread at a time may use a watch; another one may close it.
"""

from __future__ import annotations

import time
from types import TracebackType
from typing import TYPE_CHECKING, Generic, Self, TypeVar

from raftkv.client._sync.connection import Channel, open_channel
from raftkv.client._sync.waiting import INTERRUPTIONS, sleep
from raftkv.client.retry_policy import CLOSED, CONNECT_S_MAX
from raftkv.client.watching import Change, Watching
from raftkv.errors import ConnectFailedError

if TYPE_CHECKING:
    from raftkv.client.tls import Tls

V = TypeVar("V")


class Watch(Generic[V]):
    """The changes of a key or a prefix, in order; made by `Client.watch`.

    Iterating waits for changes and ends when the watch is closed. Loss of a node or of
    the leader is not noticed, but for a pause.
    """

    def __init__(self, watching: Watching[V], tls: Tls | None = None) -> None:
        self._watching = watching
        self._tls = tls
        self._channel: Channel | None = None
        self._is_closed = False

    def start(self) -> None:
        """Connect; called by `Client.watch`."""
        self._watching.begin(time.monotonic())
        try:
            while not self._watching.is_started:
                if self._is_closed:
                    raise ConnectFailedError(CLOSED)
                self._advance(time.monotonic() + 1.0)
            self._watching.check_accepted()
        except BaseException:
            self._disconnect()
            raise

    @property
    def revision(self) -> int:
        """Revision up to which all changes have been returned: go on from the next."""
        return self._watching.revision or 0

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Change[V]:
        while not self._is_closed:
            change = self.next_change(timeout_s=3600.0)
            if change is not None:
                return change
        raise StopIteration

    def next_change(self, *, timeout_s: float) -> Change[V] | None:
        """Return the next change.

        Args:
            timeout_s: Seconds to wait for it; 0 for what has arrived already.

        Returns:
            None when there was none in time, or the watch is closed.

        Raises:
            CompactedError: Changes were missed, because they are gone; the watch is over.
            ConnectFailedError: No node could be reached for the deadline of the client.
                Nothing is missed; the next call goes on.
        """
        end_s = time.monotonic() + timeout_s
        while not self._is_closed:
            change = self._watching.take()
            if change is not None:
                return change
            if not self._advance(end_s) and time.monotonic() >= end_s:
                return self._watching.take()
        return None

    def close(self) -> None:
        """End the watch."""
        self._is_closed = True
        self._disconnect()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.close()

    def _disconnect(self) -> None:
        channel, self._channel = self._channel, None
        if channel is not None:
            channel.close()

    def _advance(self, end_s: float) -> bool:
        """Connect, or wait for bytes; whether anything arrived."""
        try:
            channel = self._channel or self._connect()
            return self._receive(channel, end_s)
        except OSError as error:
            self._disconnect()
            if not self._is_closed:
                sleep(self._watching.failed(error, time.monotonic()))
            return False
        except INTERRUPTIONS:
            # What was read may be lost: it is told again on another connection. This one is
            # dropped before anything is called, because a call may be interrupted again.
            torn, self._channel = self._channel, None
            if torn is not None:
                torn.close()
            raise

    def _connect(self) -> Channel:
        channel = open_channel(self._watching.choose(), connect_s_max=CONNECT_S_MAX, tls=self._tls)
        self._channel = channel
        if self._is_closed:
            raise ConnectionError("closed")
        request = self._watching.connected(time.monotonic())
        channel.send(request, longest_s=CONNECT_S_MAX)
        return channel

    def _receive(self, channel: Channel, end_s: float) -> bool:
        watching = self._watching
        now_s = time.monotonic()
        wait_s = max(0.0, min(end_s - now_s, watching.wait_s(now_s)))
        data = channel.receive(longest_s=wait_s)
        if data:
            watching.received(data, time.monotonic())
        elif request := watching.due(time.monotonic()):
            channel.send(request, longest_s=CONNECT_S_MAX)
        if reason := watching.left():
            raise ConnectionError(reason)
        return bool(data)
