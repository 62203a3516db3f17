# Made from client/_async/watch.py by `python -m tests.tools.sync_client`: change it there.
"""A watch for threads: an iterator over changes, with its own connection.

client.watching decides what to send and when to switch nodes. Only one thread at a time may use a
watch, but another may close it. A forked child continues from the same change, on its own
connection.
"""

from __future__ import annotations

import time
from types import TracebackType
from typing import TYPE_CHECKING, NoReturn, Self

from raftkv.client._sync.connection import Channel, open_channel
from raftkv.client._sync.waiting import INTERRUPTIONS, sleep
from raftkv.client.retry_policy import CLOSED, CONNECT_S_MAX
from raftkv.client.watching import Change, WatchState
from raftkv.errors import ConnectFailedError
from raftkv.system.threads import PerProcess

if TYPE_CHECKING:
    from raftkv.client.tls import Tls


class _Link:
    """The connection of a watch in one process."""

    channel: Channel | None = None


class Watch[V]:
    """The changes of a key or prefix, in order; created by `Client.watch`.

    Iteration waits for changes and ends when the watch is closed. The loss of a node or of the
    leader only causes a pause.
    """

    def __init__(self, watching: WatchState[V], tls: Tls | None = None) -> None:
        self._watching = watching
        self._tls = tls
        self._links = PerProcess(_Link)
        self._is_closed = False
        self._was_disconnected = False

    def __reduce__(self) -> NoReturn:
        raise TypeError("a watch cannot leave its process; pass its client and its revision")

    def start(self) -> None:
        """Connect; called by `Client.watch`."""
        self._watching.begin(time.monotonic())
        try:
            while not self._watching.is_started:
                if self._is_closed:
                    raise ConnectFailedError(CLOSED)
                self._advance(time.monotonic() + 1.0)
            self._watching.check_accepted()
            self._was_disconnected = self._is_closed
        except BaseException:
            self._disconnect()
            raise

    @property
    def revision(self) -> int:
        """The revision up to which all changes have been returned; resume from the next one."""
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
            timeout_s: Seconds to wait; 0 to return only a change that has already arrived.

        Returns:
            The change, or None on timeout or if the watch is closed.

        Raises:
            CompactedError: Undelivered changes were compacted; the watch has ended.
            ConnectFailedError: No node was reachable within the client's deadline. No change is
                lost, and the next call resumes.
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
        """Close the watch."""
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
        self._was_disconnected = True
        link = self._links.get()
        channel, link.channel = link.channel, None
        if channel is not None:
            channel.close()

    def _advance(self, end_s: float) -> bool:
        """Connect if necessary and wait for data; return whether any arrived."""
        link = self._links.get()
        try:
            channel = link.channel or self._connect(link)
            return self._receive(channel, end_s)
        except OSError as error:
            self._disconnect()
            if not self._is_closed:
                sleep(self._watching.failed(error, time.monotonic()))
            return False
        except INTERRUPTIONS:
            # Data already read may be lost, so reconnect and receive it again. Drop the reference
            # before calling anything, because that call may be interrupted too.
            torn, link.channel = link.channel, None
            if torn is not None:
                torn.close()
            raise

    def _connect(self, link: _Link) -> Channel:
        channel = open_channel(self._watching.choose(), connect_s_max=CONNECT_S_MAX, tls=self._tls)
        link.channel = channel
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
        if request := watching.due(time.monotonic()):
            channel.send(request, longest_s=CONNECT_S_MAX)
        if reason := watching.left():
            raise ConnectionError(reason)
        return bool(data)
