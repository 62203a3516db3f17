"""Runs `raftkv.search` in the replica's turns, and on the leader completes FT.DROPINDEX DD."""

from __future__ import annotations

import importlib
import os
import traceback
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from raftkv.encoding.text import prefix_label
from raftkv.errors import CommandError
from raftkv.kv.apply.transactions import commands_inside, with_commands
from raftkv.kv.catalog.opcodes import SEARCH_OPCODES, AnswerKind, Command, ErrorReply, Opcode
from raftkv.kv.state.entries import Entry
from raftkv.kv.state.system.indexes import Definition, Definitions
from raftkv.kv.store import KvStore
from raftkv.replica.context import ReplicaContext
from raftkv.replica.memory.index_memory import IndexMemory
from raftkv.replica.writes.chunked_proposals import asker_of
from raftkv.replica.writes.delivery import deliver
from raftkv.replica.writes.witness_store import NO_DATA
from raftkv.seams import Completion, Failure, Worker
from raftkv.search.deletion import deletions
from raftkv.search.engine import SLICE_COST, SearchEngine
from raftkv.search.indexer import Indexer, Shared
from raftkv.search.query.aggregate_options import parse_aggregate_options, parse_cursor_options
from raftkv.search.query.hybrid_options import parse_hybrid_options
from raftkv.search.query.options import Options, parse_options
from raftkv.search.requests import Request
from raftkv.search.transaction import Transaction
from raftkv.types import IndexStatus

_RETRY_MS: Final = 200
# Another client's request takes about ten turns on all nodes, and waits for this work in each.
_WORK_MS_MAX: Final = 5
_SLICES_PER_MS: Final = 3
_OPTION_PARSERS: Final[dict[int, Callable[[Sequence[bytes]], Options]]] = {
    Opcode.FT_AGGREGATE: parse_aggregate_options,
    Opcode.FT_CURSOR: parse_cursor_options,
    Opcode.FT_HYBRID: parse_hybrid_options,
}


def _load() -> None:
    # Searches do not use BLAS, which would start a thread and reserve memory for each core.
    os.environ["OPENBLAS_NUM_THREADS"] = "1"
    importlib.import_module("raftkv.search.contents.results")
    importlib.import_module("raftkv.search.contents.hybrid")


def _parsed(whole: Request, command: Command) -> Request | ErrorReply:
    """Return the request for a read of an index, with the sender and the callbacks of `whole`."""
    try:
        options = _OPTION_PARSERS.get(command[0], parse_options)(command[3:])
    except CommandError as error:
        return ErrorReply(error.message)
    query = None if command[0] == Opcode.FT_INFO else command[2]
    return replace(whole, name=command[1], query=query, options=options)


def _finish(completion: Completion, result: object) -> None:
    if isinstance(result, Failure):
        completion.fail(result)
    else:
        deliver(completion, [result])


class _Deletion:
    """The leader's progress with one index; it receives the outcome of each command."""

    def __init__(self, name: bytes, definition: Definition, steps: Iterator[int | Command]) -> None:
        self.name, self.definition, self.steps = name, definition, steps
        self.is_in_flight = self.has_failed = False

    def resolve(self, results: Sequence[object]) -> None:
        self.is_in_flight, self.has_failed = False, isinstance(results[0], ErrorReply)

    def fail(self, _failure: Failure) -> None:
        self.has_failed = True


class SearchRunner:
    """Owns all that a node knows about indexes besides their definitions.

    Attributes:
        is_active: `turn` has work even if the store has no index.
        is_warming: Since its start, this node has always been behind or building an index.
    """

    def __init__(
        self,
        context: ReplicaContext,
        propose: Callable[[Sequence[Command], Completion], None],
        loader: Worker,
        random_bits: Callable[[int], int],
    ) -> None:
        timing = context.config.timing
        self.is_active = False
        self.is_warming = True
        self._context = context
        self._propose = propose
        self._loader = loader
        self._shared = Shared(
            timing.request_timeout_ms, timing.command_timeout_ms, self._report, random_bits
        )
        self.engine = SearchEngine(self._shared)
        self.memory = IndexMemory(context, self.engine, self._shared.replies)
        self.budgets = [self._shared.replies, self._shared.aggregator.cursors.budget]
        self._is_loading = self._is_loaded = False
        self._load_error = ""
        self._stalled_ms = self._retry_ms = 0
        self._worked_ms = context.clock.now_ms()
        self._deletion: _Deletion | None = None
        # When each build began; None once its end is logged.
        self._builds: dict[Indexer, int | None] = {}
        self._statuses: tuple[IndexStatus, ...] | None = None
        # The last definitions among which none was being dropped.
        self._settled: Definitions = {}

    def statuses(self) -> tuple[IndexStatus, ...]:
        """Return the indexes by name. One INFO asks many times, so they are kept for a turn."""
        if self._statuses is None:
            self._statuses = tuple(one.status() for _, one in sorted(self.engine.indexers.items()))
        return self._statuses

    def note_builds(self, now_ms: int, *, is_behind: bool) -> None:
        """Log the builds that have finished, and update `is_warming`."""
        known, self._builds, is_building = self._builds, {}, False
        for indexer in self.engine.indexers.values():
            begun_ms = known.get(indexer, now_ms)
            self._builds[indexer] = None if indexer.is_built else begun_ms
            is_building |= not (indexer.is_built or indexer.error)
            if indexer.is_built and begun_ms is not None:
                status = indexer.status()
                self._context.observer.event(
                    "search_index_built",
                    search_index=prefix_label(status.name),
                    documents=status.documents,
                    used_bytes=status.used_bytes,
                    duration_ms=now_ms - begun_ms,
                )
        self.is_warming = self.is_warming and (is_behind or is_building)

    @property
    def lacks_index(self) -> bool:
        """Whether an index is being built, or is not available."""
        return not all(one.is_built for one in self.engine.indexers.values())

    @property
    def has_lost_index(self) -> bool:
        """Whether an index is not available."""
        return any(one.error for one in self.engine.indexers.values())

    def tables(self) -> list[object]:
        """Return the containers that grow with the indexes."""
        tables = (table for one in self.engine.indexers.values() for table in one.tables())
        return [table for table in tables if type(table) in (list, dict)]

    def read(
        self,
        command: Command,
        completion: Completion,
        withdraw: Callable[[KvStore], bool],
        execute: Callable[[Command, KvStore], object],
    ) -> None:
        """Execute a read of an index, or an EXEC with some, whose read barrier has passed.

        `execute` returns the result of the transaction's other reads.
        """
        if self._context.core.is_witness:
            deliver(completion, [NO_DATA])
            return
        whole = Request(
            name=b"",
            query=None,
            options=Options(),
            reader=command[-1],
            finish=partial(_finish, completion),
            is_abandoned=partial(getattr, asker_of(completion), "is_closed", False),
            since_ms=self._context.clock.now_ms() - self._stalled_ms,
            withdraw=withdraw,
        )
        self.is_active = True
        if command[0] == Opcode.EXEC:
            self.engine.submit_transaction(self._transaction(whole, command[:-1], execute))
        elif isinstance(request := _parsed(whole, command[:-1]), Request):
            self.engine.submit(request)
        else:
            whole.finish(request)

    def _transaction(
        self, whole: Request, command: Command, execute: Callable[[Command, KvStore], object]
    ) -> Transaction:
        searches: dict[int, Request] = {}
        others = commands_inside(command)
        for position, one in enumerate(others):
            if one[0] in SEARCH_OPCODES:
                error = b""
                if isinstance(request := _parsed(whole, one), Request):
                    request.withdraw, searches[position] = None, request
                else:
                    error = request.message.encode("utf-8", "replace")
                others[position] = (int(Opcode.ANSWER), int(AnswerKind.ERROR), error)
        read = partial(execute, with_commands(command, others))
        return Transaction(whole, searches, read, self._shared.replies)

    def postpone(self, stalled_ms: int) -> None:
        """Extend all deadlines by the time that this node was blocked."""
        self._stalled_ms += stalled_ms

    def close(self, failure: Failure) -> None:
        """Fail the unfinished requests."""
        for request in self.engine.close():
            request.finish(failure)

    def turn(self, now_ms: int) -> bool:
        """Do a slice of work; return whether a request may have ended."""
        context, engine = self._context, self.engine
        if context.core.is_witness:
            return False
        had_work = engine.has_work
        self._shared.now_ms = now_ms - self._stalled_ms
        engine.follow(context.store)
        if engine.has_work and self._is_prepared():
            self._work()
        if not context.core.has_own_noop:
            self._deletion = None
        elif context.store.indexes is not self._settled and now_ms >= self._retry_ms:
            self._delete(context.store, now_ms)
        self.is_active = bool(engine.indexers) or engine.has_work
        self._statuses = None
        return had_work

    def _work(self) -> None:
        """Work for 2 ms, and half of the time since the last call, so that a busy node keeps up."""
        clock = self._context.clock
        begun_ms = clock.now_ms()
        allowed_ms = min(2 + (begun_ms - self._worked_ms) // 2, _WORK_MS_MAX)
        # The simulator's clock stands still meanwhile.
        for _ in range(_SLICES_PER_MS * allowed_ms):
            self.engine.work()
            self._worked_ms = clock.now_ms()
            if not self.engine.has_work:
                return
            if self._worked_ms - begun_ms >= allowed_ms:
                break
        self._context.wake()

    def _is_prepared(self) -> bool:
        """Import the libraries on a worker; on this thread, that would delay every client."""
        if not self._is_loading:
            if not self.memory.may_load:
                # Freeing indexes that were never begun needs no library.
                return not self.memory.is_awaited
            self._is_loading = True
            self._loader.submit(_load, self._note_loaded)
        if self._load_error:
            for name in [name for name, one in self.engine.indexers.items() if not one.error]:
                self.engine.reset(name, self._load_error)
                self.memory.forget(name)
        return self._is_loaded

    def _note_loaded(self, error: BaseException | None) -> None:
        self._is_loaded = True
        if error is not None:
            self._load_error = "numpy or the stemmer cannot be imported; see the node's log"
            self._report(b"", error)
        self._context.wake()

    def _report(self, name: bytes, error: BaseException) -> None:
        if isinstance(error, MemoryError) and name in self.engine.indexers:
            self.memory.note_shortage(self.engine.indexers[name])
        else:
            self.memory.forget(name)
        # Other messages could quote a document.
        reason = repr(error) if self._load_error else type(error).__name__
        frames = "".join(traceback.format_tb(error.__traceback__, -4))
        self._context.observer.event(
            "search_failed", search_index=prefix_label(name), error=reason, trace=frames
        )

    def _delete(self, store: KvStore, now_ms: int) -> None:
        deletion = self._deletion
        if deletion is None or store.indexes.get(deletion.name) is not deletion.definition:
            deletion = self._deletion = self._next_deletion(store)
        if deletion is None:
            self._settled = store.indexes
        elif deletion.has_failed:
            self._deletion, self._retry_ms = None, now_ms + _RETRY_MS
        elif not deletion.is_in_flight:
            self._context.wake()
            cost = 0
            for step in deletion.steps:
                if not isinstance(step, int):
                    deletion.is_in_flight = True
                    self._propose((step,), deletion)
                    return
                if (cost := cost + step) >= _SLICES_PER_MS * SLICE_COST:
                    return
            self._deletion = None

    def _next_deletion(self, store: KvStore) -> _Deletion | None:
        for name, definition in store.indexes.items():
            if definition.dropped_at is not None:
                steps = deletions(store, name, definition, partial(self._is_indexed, name))
                return _Deletion(name, definition, steps)
        return None

    def _is_indexed(self, name: bytes, key: bytes, entry: Entry) -> bool:
        index = self.engine.indexers[name].index
        return index is not None and index.has(key, entry)
