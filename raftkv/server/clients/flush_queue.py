"""Who has something to write, and when the event loop lets them.

Streams whose answers have come put themselves on the list; the end of a turn, or the next
pass of the loop, writes for each of them once. Owns no stream, and does no I/O.

Called only on the thread that owns the state.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from raftkv.server.clients.reply_queue import Replies
from raftkv.server.clients.reply_sink import Client
from raftkv.server.clients.session import Session


class Writer(Protocol):
    """A stream with answers that are not written yet.

    Attributes:
        client: Gets them.
        session: What it has set.
        replies: These answers.
    """

    client: Client
    session: Session
    replies: Replies

    def flush(self) -> None:
        """Write what is due."""
        ...


class Agenda:
    """What is to be done at the end of a turn, or soon.

    Attributes:
        dirty: Streams with answers that the end of the turn will write.
        end_turn: Does now what is to be done at the end of a turn.
        call_soon: Calls back in the next pass of the event loop, and returns a handle; None
            before the listener has started: then the next tick does it.
        call_later: Calls back after so many seconds, once the listener has started.
    """

    def __init__(self, end_turn: Callable[[], None]) -> None:
        """Start with nothing to do; `end_turn` does what is on the list."""
        self.dirty: list[Writer] = []
        self.call_soon: Callable[[Callable[[], None]], object] = _leave_to_the_tick
        self.call_later: Callable[[float, Callable[[], None]], object] = _leave_to_the_tick
        self.end_turn = end_turn
        self._is_scheduled = False

    def flush_soon(self) -> None:
        """Write what is due once others had their turn; once, however often it is asked for."""
        if not self._is_scheduled:
            self._is_scheduled = self.call_soon(self._flush) is not None

    def _flush(self) -> None:
        self._is_scheduled = False
        self.end_turn()

    def write_all(self) -> None:
        """Let each stream on the list write once."""
        dirty, self.dirty = self.dirty, []
        for stream in dirty:
            stream.flush()


def _leave_to_the_tick(*_: object) -> None:
    """Stand in for an event loop."""
