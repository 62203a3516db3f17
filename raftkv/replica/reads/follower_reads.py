"""Reads that wait until this node has applied the leader's read index or a client's token.

A follower serves linearizable reads by asking the leader which index it must apply. All reads of a
turn share one request, and the leader replies once a broadcast round that began after
the request is confirmed. A consistency token names its index directly. Nothing is executed before
the index is applied, so every failure here is definite.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple

from raftkv.engine.ready import Ready
from raftkv.replica.reads.linearizable import Read, ReadQueue, Round
from raftkv.seams import NOT_LEADER, Completion, Failure
from raftkv.types import Index

# Failure of a read whose token is not applied in time.
BEHIND: Final = Failure("behind the token", definite=True)


class _Awaited(NamedTuple):
    index: Index  # type: ignore[assignment]  # hides tuple.index
    deadline_ms: int
    completion: Completion


class FollowerReads:
    """Requests that wait until this node has applied a read index or a consistency token.

    Attributes:
        active: A request has been waiting since the last call to `turn`, which is needed only then.
    """

    def __init__(self, request_timeout_ms: int) -> None:
        self.active = False
        self._timeout_ms = request_timeout_ms
        self._reads = ReadQueue(request_timeout_ms)
        # Ordered by deadline, because all have the same timeout.
        self._awaited: deque[_Awaited] = deque()

    @property
    def has_new(self) -> bool:
        """Whether reads have arrived that still need a read index request."""
        return bool(self._reads.new)

    def add(self, read: Read) -> None:
        """Queue reads that need the leader's read index."""
        self._reads.add(read)
        self.active = True

    def await_applied(self, index: Index, now_ms: int, completion: Completion) -> None:
        """Reply "OK" through `completion` once `index` is applied."""
        self._awaited.append(_Awaited(index, now_ms + self._timeout_ms, completion))
        self.active = True

    def turn(
        self,
        ready: Ready,
        applied_index: Index,
        now_ms: int,
        execute: Callable[[Round], None],
    ) -> None:
        """Advance all waiting requests. Called after newly committed entries are applied."""
        if self._reads.new:
            if ready.asked:
                self._reads.begin(ready.asked, now_ms)
            else:
                self.fail_all(NOT_LEADER)
        for answer in ready.index_answers:
            self._reads.confirm(answer)
        if ready.asks_failed or ready.leader_changed:
            self.fail_all(NOT_LEADER)
        self._reads.serve(applied_index, execute)
        self._reads.expire(now_ms)
        if self._awaited:
            self._serve_awaited(applied_index, now_ms)
        self.active = self._reads.pending or bool(self._awaited)

    def _serve_awaited(self, applied_index: Index, now_ms: int) -> None:
        waiting, self._awaited = self._awaited, deque()
        for awaited in waiting:
            if awaited.index <= applied_index:
                awaited.completion.resolve(["OK"])
            elif awaited.deadline_ms <= now_ms:
                awaited.completion.fail(BEHIND)
            else:
                self._awaited.append(awaited)

    def fail_all(self, failure: Failure) -> None:
        """Fail every read that has not been served."""
        self._reads.fail_all(failure)

    def close(self, failure: Failure) -> None:
        """Fail all waiting requests, because the node is stopping."""
        self._reads.fail_all(failure)
        waiting, self._awaited = self._awaited, deque()
        for awaited in waiting:
            awaited.completion.fail(failure)

    def postpone(self, stalled_ms: int) -> None:
        """Extend all deadlines by the time that this node was blocked."""
        self._reads.postpone(stalled_ms)
        self._awaited = deque(
            [
                awaited._replace(deadline_ms=awaited.deadline_ms + stalled_ms)
                for awaited in self._awaited
            ]
        )

    def next_deadline_ms(self) -> int | None:
        """Return the next time at which a request times out."""
        deadline_ms = self._reads.next_deadline_ms()
        if self._awaited:
            awaited_ms = self._awaited[0].deadline_ms
            deadline_ms = awaited_ms if deadline_ms is None else min(deadline_ms, awaited_ms)
        return deadline_ms
