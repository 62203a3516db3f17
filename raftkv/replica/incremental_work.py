"""Runs long operations on the main thread incrementally, so that they do not block other clients.

Reads that visit every key, and the freeing of a replaced store, each do a bounded amount of work
per turn. Concurrent reads are served round-robin.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Generator

from raftkv.kv.guard import GUARD
from raftkv.kv.store import KvStore
from raftkv.replica.writes.delivery import deliver
from raftkv.seams import Completion, Failure


class IncrementalWork:
    """Queues of unfinished incremental reads, and of replaced stores to free.

    Attributes:
        pending: Whether any work remains.
    """

    def __init__(self) -> None:
        self.pending = False
        self._reads: deque[tuple[Generator[None, None, object], Completion]] = deque()
        self._retired: deque[KvStore] = deque()

    def add(self, generator: Generator[None, None, object], completion: Completion) -> None:
        """Queue a read to run incrementally; `completion` receives its single result."""
        self._reads.append((generator, completion))
        self.pending = True

    def retire(self, store: KvStore) -> None:
        """Free a store that has been replaced."""
        store.retire()
        self._retired.append(store)
        self.pending = True

    def run_one(self) -> None:
        """Do a bounded amount of work on the next read, and on freeing a replaced store."""
        if self._reads:
            generator, completion = self._reads.popleft()
            GUARD.origin, GUARD.remaining = completion, 1
            try:
                next(generator)
            except StopIteration as stop:
                deliver(completion, [stop.value])
            else:
                self._reads.append((generator, completion))
            GUARD.origin = None
        if self._retired:
            store = self._retired[0]
            if not store.free_slice() and not store.status.is_viewed:
                self._retired.popleft()
        self.pending = bool(self._reads or self._retired)

    def close(self, failure: Failure) -> None:
        """Fail the unfinished reads."""
        while self._reads:
            generator, completion = self._reads.popleft()
            generator.close()
            completion.fail(failure)
        self.pending = bool(self._retired)
