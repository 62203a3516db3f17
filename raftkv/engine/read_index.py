"""Tracks linearizable reads that wait for a quorum to confirm the leader (ReadIndex).

A read may be served once three things hold (Raft thesis, 6.4): the leader's no-op of this term is
committed; a quorum has replied, in the same term, to a broadcast that *began after the read
arrived*; and the store has applied everything that was committed then. All reads of a step share
one round. `engine.syncobj_replication` counts the rounds.
"""

from __future__ import annotations

from collections import deque

from raftkv.engine.ready import ReadsReady
from raftkv.types import Index


class ReadIndex:
    """Tracks the linearizable reads of this term that wait for a quorum to confirm the leader.

    Attributes:
        pending: The rounds that reads wait for, oldest first.
    """

    def __init__(self) -> None:
        self.pending: deque[ReadsReady] = deque()

    def register(self, ticket: int, index: Index) -> None:
        """Register reads that wait until broadcast `ticket` is confirmed and `index` is applied."""
        self.pending.append(ReadsReady(ticket, index))

    def confirm(self, confirmed_round: int) -> ReadsReady | None:
        """Release the reads whose broadcast round a quorum has confirmed.

        Returns:
            The newest released ticket. It has the highest index, so it covers the others.
        """
        released = None
        while self.pending and self.pending[0].ticket <= confirmed_round:
            released = self.pending.popleft()
        return released

    def clear(self) -> bool:
        """Drop all pending reads, and return whether there were any."""
        had = bool(self.pending)
        self.pending.clear()
        return had
