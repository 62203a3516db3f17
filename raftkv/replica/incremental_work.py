"""Long work on the main thread, split into slices so that it does not block other clients.

Reads that visit every key, and the freeing of a replaced store, each run one bounded slice per
turn. Several reads take turns.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Generator

from raftkv.kv.store import KvStore
from raftkv.replica.writes.delivery import deliver
from raftkv.seams import Completion, Failure


class IncrementalWork:
    """Queues of unfinished sliced reads and of stores to free."""

    def __init__(self) -> None:
        self._reads: deque[tuple[Generator[None, None, object], Completion]] = deque()
        self._retired: deque[KvStore] = deque()

    @property
    def pending(self) -> bool:
        """Whether there is another slice to run."""
        return bool(self._reads or self._retired)

    def add(self, generator: Generator[None, None, object], completion: Completion) -> None:
        """Run a read one slice at a time, and complete with its one result."""
        self._reads.append((generator, completion))

    def retire(self, store: KvStore) -> None:
        """Free a store that has been replaced."""
        store.retire()
        self._retired.append(store)

    def run_one(self) -> None:
        """Run one slice of the next read, and one of freeing."""
        if self._reads:
            generator, completion = self._reads.popleft()
            try:
                next(generator)
            except StopIteration as stop:
                deliver(completion, [stop.value])
            else:
                self._reads.append((generator, completion))
        if self._retired:
            store = self._retired[0]
            if not store.free_slice() and not store.is_viewed:
                self._retired.popleft()

    def close(self, failure: Failure) -> None:
        """Fail the unfinished reads."""
        while self._reads:
            generator, completion = self._reads.popleft()
            generator.close()
            completion.fail(failure)
