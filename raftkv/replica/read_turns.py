"""Executes reads that may be served, and makes expensive ones take turns with all other work.

A read stays linearizable if it is executed later than it could have been. The reads of one client
are executed in order, so none sees an older state than the one before it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

from raftkv.kv.acl.users import Users
from raftkv.kv.catalog.opcodes import Command, ErrorReply, Opcode
from raftkv.kv.guard import GUARD
from raftkv.kv.store import KvStore, ReadProgress
from raftkv.replica.incremental_work import IncrementalWork
from raftkv.replica.reads.linearizable import Read
from raftkv.replica.writes.chunked_proposals import asker_of
from raftkv.replica.writes.delivery import deliver
from raftkv.seams import Completion, Failure

# A read must not see what was written after its user lost the permission for it.
USERS_CHANGED: Final = ErrorReply("NOTAPPLIED the ACL changed while the read waited")
_CLIENT_GONE: Final = Failure("the client has disconnected", definite=True)
_GET: Final = int(Opcode.GET)


class ReadTurns:
    """Serves reads at once until `Guard.must_yield`, and then client by client.

    Attributes:
        waiting: The unfinished reads, by the `id` of their client, in the order of the next turns.
    """

    def __init__(self, incremental: IncrementalWork, wake: Callable[[], None]) -> None:
        self.waiting: dict[int, deque[tuple[Read, ReadProgress, Users]]] = {}
        self._incremental = incremental
        self._wake = wake

    def serve_all(self, store: KvStore, reads: Sequence[Read]) -> None:
        """Serve the reads of many clients. Single GETs share one call into the store."""
        gets: list[Command] = []
        completions: list[Completion] = []
        others: list[Read] = []
        askers = set(self.waiting)
        for read in reads:
            commands, completion = read.commands, read.completion
            is_get = len(commands) == 1 and commands[0][0] == _GET
            if is_get and not (askers and id(asker_of(completion)) in askers):
                gets.append(commands[0])
                completions.append(completion)
            else:
                askers.add(id(asker_of(completion)))
                others.append(read)
        for completion, result in zip(completions, store.execute_all(gets), strict=True):
            deliver(completion, [result])
        for read in others:
            self.serve(store, read)

    def serve(self, store: KvStore, read: Read) -> None:
        """Execute a client's reads, or as many as there is time for."""
        progress = ReadProgress([])
        must_wait = GUARD.must_yield or (
            self.waiting and id(asker_of(read.completion)) in self.waiting
        )
        if must_wait or not self._advance(store, read, progress):
            queue = self.waiting.setdefault(id(asker_of(read.completion)), deque())
            queue.append((read, progress, store.users))
            self._wake()

    def take_turn(self, store: KvStore) -> None:
        """Continue the waiting reads; at least one advances."""
        GUARD.must_yield = False
        while self.waiting and not GUARD.must_yield:
            client, queue = next(iter(self.waiting.items()))
            read, progress, users = queue[0]
            asker = asker_of(read.completion)
            name = getattr(asker, "user_name", b"")
            if getattr(asker, "is_closed", False):
                read.completion.fail(_CLIENT_GONE)
                queue.popleft()
            elif users.by_name.get(name) != store.users.by_name.get(name):
                missing = len(read.commands) - len(progress.results)
                deliver(read.completion, progress.results + [USERS_CHANGED] * missing)
                queue.popleft()
            elif self._advance(store, read, progress):
                queue.popleft()
            del self.waiting[client]
            if queue:
                self.waiting[client] = queue
        if self.waiting:
            self._wake()

    def _advance(self, store: KvStore, read: Read, progress: ReadProgress) -> bool:
        """Execute at least one command; return whether the read needs no further turn."""
        if read.sliced:
            self._incremental.add(store.sliced(read.commands[0]), read.completion)
            self._wake()
            return True
        results = self._execute(store, read, progress)
        if len(results) < len(read.commands):
            return False
        deliver(read.completion, results)
        return True

    def _execute(self, store: KvStore, read: Read, progress: ReadProgress) -> list[object]:
        # A separate method, so that the simulator can observe it in the compiled build.
        return store.execute_all(read.commands, progress)

    def close(self, failure: Failure) -> None:
        """Fail the unfinished reads."""
        waiting, self.waiting = self.waiting, {}
        for queue in waiting.values():
            for read, _, _ in queue:
                read.completion.fail(failure)
