"""CLIENT REPLY: the replies of a client that wants none, or not the next one.

They take the place of the `Replies` of a stream at a moment when nothing is unanswered, so others
pay nothing for them. Messages go on, as in Redis.
"""

from __future__ import annotations

from collections.abc import Callable

from raftkv.resp.elements import split_values
from raftkv.server.clients.reply_queue import Replies


class MutedReplies(Replies):
    """Makes no bytes of replies."""

    __slots__ = ()

    def add(self, reply: bytes, *, slow: bool = False) -> None:
        """Drop an encoded reply; behind a run it keeps its place, which is counted."""
        if self.queue:
            super().add(b"", slow=slow)

    def take(self) -> list[bytes]:
        """Drop what is answered, and return the messages."""
        messages, self.ready = self.ready, []
        super().take()
        return messages


class SkippedReply(Replies):
    """Drops the reply to the request that asked for it, and the next one."""

    __slots__ = ("_left",)

    def __init__(
        self, pipeline_max: int, bytes_max: int, report: Callable[[Exception], None]
    ) -> None:
        """Start with nothing unanswered."""
        super().__init__(pipeline_max, bytes_max, report)
        self._left = 2

    def add(self, reply: bytes, *, slow: bool = False) -> None:
        """Drop an encoded reply if it is the one."""
        if self._left and not self.queue:
            self._left -= 1
        else:
            super().add(reply, slow=slow)

    def take(self) -> list[bytes]:
        """Return the replies behind the one that is dropped."""
        if not self._left or not self.queue:
            return super().take()
        messages, self.ready = self.ready, []
        if self.is_amid_reply:
            # Made in slices, of which none is needed; what is left of it is nothing.
            self.queue[0].slices = None
            self._left = 0
            return messages + super().take()
        parts = super().take()
        if parts:
            self._left = 0
            parts = split_values(b"".join(parts))[1:]
        return messages + parts
