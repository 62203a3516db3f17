"""Schedules the flushing of pipelines that have replies to write.

A pipeline adds itself to the queue when results arrive. Each queued pipeline is flushed once, at
the end of the replica's turn or in the next event loop iteration. This module does no I/O.

Invariant: no queued pipeline waits for longer than that, whoever has completed its request.

Runs only on the event loop thread.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from raftkv.server.clients.reply_queue import ReplyQueue
from raftkv.server.clients.reply_sink import ReplySink
from raftkv.server.clients.settings import ConnectionSettings


class Flushable(Protocol):
    """A pipeline with unwritten replies.

    Attributes:
        dirty: It has been queued, and not flushed since.
        client: Receives the replies.
        settings: The client's connection settings.
        replies: The reply queue.
    """

    dirty: bool
    client: ReplySink
    settings: ConnectionSettings
    replies: ReplyQueue

    def flush(self) -> None:
        """Write the replies that are ready."""
        ...


class FlushQueue:
    """The pipelines to flush, and the event loop hooks that schedule the flush.

    Attributes:
        dirty: Pipelines to flush at the end of the replica turn.
        end_turn: Runs the end-of-turn work, including the flush, immediately.
        call_soon: Schedules a callback for the next loop iteration and returns a handle. Before the
            listener starts it returns None, and the next tick does the work.
        call_later: Schedules a callback after a delay in seconds, once the listener has started.
        after_flush: Called once, when the queued pipelines have next been flushed.
    """

    def __init__(self, end_turn: Callable[[], None]) -> None:
        self.dirty: list[Flushable] = []
        self.call_soon: Callable[[Callable[[], None]], object] = _leave_to_the_tick
        self.call_later: Callable[[float, Callable[[], None]], object] = _leave_to_the_tick
        self.end_turn = end_turn
        self.after_flush: Callable[[], None] | None = None
        self._is_scheduled = self._is_flushing = self._is_watching = False
        self._watched_from = 0
        self._writers: list[Callable[[], None]] = []

    def add(self, pipeline: Flushable) -> None:
        """Queue a pipeline that is not `dirty` yet."""
        pipeline.dirty = True
        self.dirty.append(pipeline)
        if not (self._is_watching or self._is_scheduled):
            self._watched_from = len(self.dirty) - 1
            self._is_watching = self.call_soon(self._flush_leftovers) is not None

    def _flush_leftovers(self) -> None:
        """Flush what neither a turn nor the arrival of its requests has flushed."""
        self._is_watching = False
        if self._is_scheduled:
            return
        for pipeline in self.dirty[self._watched_from :]:
            if pipeline.dirty:
                self.end_turn()
                return

    def flush_soon(self) -> None:
        """Schedule a flush for the next loop iteration; repeated calls schedule only one."""
        if not self._is_scheduled:
            self._is_scheduled = self.call_soon(self._flush) is not None

    def _flush(self) -> None:
        self._is_scheduled = False
        self.end_turn()

    def after_replies(self, write: Callable[[], None]) -> None:
        """Call `write` at the end of the flush in progress, or else in the next loop iteration."""
        if self._is_flushing:
            self._writers.append(write)
        else:
            self.call_soon(write)

    def write_all(self) -> None:
        """Flush each queued pipeline once."""
        dirty, self.dirty = self.dirty, []
        self._watched_from = 0
        self._is_flushing = True
        try:
            for pipeline in dirty:
                if pipeline.dirty:
                    pipeline.flush()
        finally:
            self._is_flushing = False
            while self._writers:
                self._writers.pop()()
        if self.after_flush is not None:
            callback, self.after_flush = self.after_flush, None
            callback()


def _leave_to_the_tick(*_: object) -> None:
    """Do nothing; until the event loop is attached, the periodic tick does the flushing."""
