"""CLIENT REPLY OFF and SKIP: reply queues that drop all replies, or the next one.

They replace a pipeline's `ReplyQueue` while no request is pending, so other clients pay nothing for
the feature. Push messages, including those that confirm a subscription, are still delivered.
"""

from __future__ import annotations

from collections.abc import Callable

from raftkv.resp.elements import split_values
from raftkv.server.clients.reply_queue import ReplyQueue
from raftkv.server.clients.runs import SlicedRun


class MutedReplies(ReplyQueue):
    """Drops all replies."""

    __slots__ = ()

    def add(self, reply: bytes, *, slow: bool = False) -> None:
        """Drop a reply; if earlier requests are pending, queue an empty placeholder instead."""
        if self.queue:
            super().add(b"", slow=slow)

    def take(self) -> list[bytes]:
        """Drop the finished replies and return the push messages."""
        messages, self.ready = self.ready, []
        super().take()
        return messages


class SkippedReply(ReplyQueue):
    """Drops the replies to CLIENT REPLY SKIP and to the next request."""

    __slots__ = ("_left",)

    def __init__(
        self, pipeline_max: int, bytes_max: int, report: Callable[[Exception], None]
    ) -> None:
        super().__init__(pipeline_max, bytes_max, report)
        self._left = 2

    @property
    def needs_whole_replies(self) -> bool:
        return self._left > 0

    def add(self, reply: bytes, *, slow: bool = False) -> None:
        """Queue an encoded reply, unless it is to be skipped."""
        if self._left and not self.queue:
            self._left -= 1
        else:
            super().add(reply, slow=slow)

    def add_confirmation(self, reply: bytes) -> None:
        """Queue a subscription confirmation, which ends a CLIENT REPLY SKIP but is still sent."""
        if not self.queue:
            self._left = 0
        super().add_confirmation(reply)

    def take(self) -> list[bytes]:
        """Return the replies after the skipped one."""
        if not self._left or not self.queue:
            return super().take()
        messages, self.ready = self.ready, []
        head = self.queue[0]
        if self.is_amid_reply or (isinstance(head, SlicedRun) and head.replies):
            # The skipped reply may be long, so empty it instead of looking for its end.
            head.slices, head.replies = None, []
            self._left = 0
            return messages + super().take()
        parts = super().take()
        if parts:
            self._left = 0
            parts = split_values(b"".join(parts))[1:]
        return messages + parts
