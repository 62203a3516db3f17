"""Executes the reads that are ready, and interleaves expensive ones with other work.

A read stays linearizable if it is executed later than it could have been. The reads of one client
are executed in order, so none sees an older state than the one before it. A client whose read
meets an overdue key is set aside until an entry has expired it; see `replica.reads.expiry`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from msgspec import Struct

from raftkv.kv.acl.users import Users
from raftkv.kv.catalog.opcodes import SEARCH_OPCODES, Command, ErrorReply, Opcode
from raftkv.kv.guard import GUARD
from raftkv.kv.store import KvStore, ReadProgress
from raftkv.replica.incremental_work import IncrementalWork
from raftkv.replica.reads.expiry import LISTING_OPCODES, ExpiryCheck
from raftkv.replica.reads.linearizable import Read
from raftkv.replica.writes.chunked_proposals import asker_of
from raftkv.replica.writes.delivery import deliver
from raftkv.seams import READ_TIMEOUT, Completion, Failure

# A read must not see what was written after its user lost the permission for it.
USERS_CHANGED: Final = ErrorReply("NOTAPPLIED the ACL changed while the read waited")
_CLIENT_GONE: Final = Failure("the client has disconnected", definite=True)
_GET: Final = int(Opcode.GET)
# See `SearchRunner.read`.
type Search = Callable[
    [Command, Completion, Callable[[KvStore], bool], Callable[[Command, KvStore], object]], None
]


class _Unfinished(Struct):
    read: Read
    progress: ReadProgress
    users: Users
    check: ExpiryCheck | None
    deadline_ms: int


class ReadTurns:
    """Serves reads at once until `Guard.must_yield`, and then client by client.

    Attributes:
        waiting: The unfinished reads, by the `id` of their client, in the order of the next turns.
        overdue: The same for the clients whose first read waits for an entry.
    """

    def __init__(
        self,
        incremental: IncrementalWork,
        search: Search,
        wake: Callable[[], None],
    ) -> None:
        self.waiting: dict[int, deque[_Unfinished]] = {}
        self.overdue: dict[int, deque[_Unfinished]] = {}
        self._incremental = incremental
        self._search = search
        self._wake = wake

    def serve_all(self, store: KvStore, reads: Sequence[Read], check: ExpiryCheck | None) -> None:
        """Serve the reads of many clients. Single GETs share one call into the store."""
        gets: list[Command] = []
        completions: list[Completion] = []
        others: list[Read] = []
        askers = {*self.waiting, *self.overdue}
        for read in reads:
            commands, completion = read.commands, read.completion
            is_get = len(commands) == 1 and commands[0][0] == _GET
            if is_get and not (askers and id(asker_of(completion)) in askers):
                gets.append(commands[0])
                completions.append(completion)
            else:
                askers.add(id(asker_of(completion)))
                others.append(read)
        results = store.execute_all(gets, ReadProgress([], None if check is None else check.time))
        for completion, result in zip(completions, results, strict=False):
            deliver(completion, [result])
        for position in range(len(results), len(gets)):
            self.serve(store, Read([gets[position]], completions[position], sliced=False), check)
        for read in others:
            self.serve(store, read, check)

    def serve(self, store: KvStore, read: Read, check: ExpiryCheck | None) -> None:
        """Execute a client's reads, or as many as there is time for.

        Without a `check`, keys expire only by the log.
        """
        progress = ReadProgress([])
        queue = None
        if self.waiting or self.overdue:
            client = id(asker_of(read.completion))
            queue = self.waiting.get(client) or self.overdue.get(client)
        if queue is None:
            if not GUARD.must_yield and self._advance(store, read, progress, check):
                return
            queue = deque()
            clients = self.overdue if progress.met_overdue else self.waiting
            clients[id(asker_of(read.completion))] = queue
        deadline_ms = 0 if check is None else check.deadline_ms
        queue.append(_Unfinished(read, progress, store.users, check, deadline_ms))
        self._wake()

    def take_turn(self, store: KvStore) -> None:
        """Continue the waiting reads; at least one advances."""
        GUARD.must_yield = False
        while self.waiting and not GUARD.must_yield:
            client, queue = next(iter(self.waiting.items()))
            first = queue[0]
            read, progress = first.read, first.progress
            asker = asker_of(read.completion)
            name = getattr(asker, "user_name", b"")
            if getattr(asker, "is_closed", False):
                read.completion.fail(_CLIENT_GONE)
                queue.popleft()
            elif first.users.by_name.get(name) != store.users.by_name.get(name):
                missing = len(read.commands) - len(progress.results)
                deliver(read.completion, progress.results + [USERS_CHANGED] * missing)
                queue.popleft()
            elif self._advance(store, read, progress, first.check):
                queue.popleft()
            del self.waiting[client]
            if queue and queue[0].progress.met_overdue:
                self.overdue[client] = queue
                self._wake()
            elif queue:
                self.waiting[client] = queue
        if self.waiting:
            self._wake()

    def _advance(
        self, store: KvStore, read: Read, progress: ReadProgress, check: ExpiryCheck | None
    ) -> bool:
        """Execute commands until they must yield or wait; return whether the read has ended."""
        if read.sliced:
            return self._begin_sliced(store, read, progress, check)
        commands = read.commands
        progress.time = None if check is None else check.time
        results = self._execute(store, read, progress)
        while progress.met_overdue and check is not None and check.refusal is not None:
            command = commands[len(results)]
            is_listing = command[0] in LISTING_OPCODES
            results.append(store.execute(command) if is_listing else check.refusal)
            progress.met_overdue = False
            if not GUARD.must_yield:
                results = self._execute(store, read, progress)
        if len(results) < len(commands):
            return False
        deliver(read.completion, results)
        return True

    def _begin_sliced(
        self, store: KvStore, read: Read, progress: ReadProgress, check: ExpiryCheck | None
    ) -> bool:
        command = read.commands[0]
        if check is not None and store.sliced_meets_overdue(command, check.time):
            if check.refusal is None:
                progress.met_overdue = True
                return False
            if command[0] not in LISTING_OPCODES:
                deliver(read.completion, [check.refusal])
                return True
        if command[0] in SEARCH_OPCODES or command[0] == Opcode.EXEC:
            withdraw = partial(self._withdraw_search, read, check)
            self._search(command, read.completion, withdraw, partial(self._beside, read, check))
        else:
            self._incremental.add(store.sliced(command), read.completion)
        self._wake()
        return True

    def _withdraw_search(self, read: Read, check: ExpiryCheck | None, store: KvStore) -> bool:
        """Serve a search anew if an overdue key was written while it waited for its index."""
        if check is None or not store.sliced_meets_overdue(read.commands[0], check.time):
            return False
        self.serve(store, read, check)
        return True

    def _beside(
        self, read: Read, check: ExpiryCheck | None, command: Command, store: KvStore
    ) -> object:
        """Execute the other reads of a transaction that searches; no key is overdue."""
        progress = ReadProgress([], None if check is None else check.time)
        return self._execute(store, Read([command], read.completion, sliced=False), progress)[0]

    def _execute(self, store: KvStore, read: Read, progress: ReadProgress) -> list[object]:
        # A separate method, so that the simulator can observe it in the compiled build.
        GUARD.origin = read.completion
        results = store.execute_all(read.commands, progress)
        GUARD.origin = None
        return results

    # ------------------------------------------------------ waiting for an entry

    def overdue_checks(self) -> list[ExpiryCheck]:
        """Return the checks of the reads that wait for an entry."""
        checks = [queue[0].check for queue in self.overdue.values()]
        return [check for check in checks if check is not None]

    def resume_overdue(self, store: KvStore, now_ms: int) -> None:
        """Give their turn back to the clients that need not wait, and time out the others."""
        for client, queue in [*self.overdue.items()]:
            first = queue[0]
            check = first.check
            assert check is not None
            first.progress.met_overdue = False
            if check.refusal is None and store.may_have_overdue(check.time):
                if now_ms < first.deadline_ms:
                    continue
                queue.popleft().read.completion.fail(READ_TIMEOUT)
            del self.overdue[client]
            if queue:
                self.waiting[client] = queue

    def next_deadline_ms(self) -> int | None:
        """Return the next time at which a read stops waiting for an entry."""
        return min([queue[0].deadline_ms for queue in self.overdue.values()], default=None)

    def postpone(self, stalled_ms: int) -> None:
        """Extend all deadlines by the time that this node was blocked."""
        for queue in (*self.waiting.values(), *self.overdue.values()):
            for unfinished in queue:
                unfinished.deadline_ms += stalled_ms

    def fail_overdue(self, failure: Failure) -> None:
        """Fail all reads of the clients that wait for an entry."""
        overdue, self.overdue = self.overdue, {}
        _fail(overdue, failure)

    def close(self, failure: Failure) -> None:
        """Fail the unfinished reads."""
        waiting, self.waiting = self.waiting, {}
        _fail(waiting, failure)
        self.fail_overdue(failure)


def _fail(clients: dict[int, deque[_Unfinished]], failure: Failure) -> None:
    for queue in clients.values():
        for unfinished in queue:
            unfinished.read.completion.fail(failure)
