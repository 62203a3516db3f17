"""Tracks the requests that peers have not answered yet. Does no I/O."""

from __future__ import annotations

from collections.abc import Hashable, Iterator

from raftkv.types import NodeId


class PeerRequests[T]:
    """What waits for each request, by peer and request id.

    A request is taken once: by its answer, its deadline or the loss of its link. So an answer that
    is late, repeated or from another peer finds nothing.
    """

    def __init__(self) -> None:
        self._pending: dict[tuple[NodeId, Hashable], tuple[int, T]] = {}

    def __len__(self) -> int:
        return len(self._pending)

    def add(self, node: NodeId, request_id: Hashable, deadline_ms: int, waiter: T) -> T:
        """Return the request's waiter. One that is pending keeps its waiter and its deadline."""
        return self._pending.setdefault((node, request_id), (deadline_ms, waiter))[1]

    def take_answered(self, node: NodeId, request_id: Hashable) -> T | None:
        return self._pending.pop((node, request_id), (0, None))[1]

    def take_sent_to(self, node: NodeId) -> Iterator[T]:
        for key in [key for key in self._pending if key[0] == node]:
            yield self._pending.pop(key)[1]

    def take_overdue(self, now_ms: int) -> Iterator[tuple[NodeId, T]]:
        for key in [key for key, (due_ms, _) in self._pending.items() if now_ms >= due_ms]:
            yield key[0], self._pending.pop(key)[1]
