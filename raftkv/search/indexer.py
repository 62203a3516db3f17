"""Builds one index, keeps it up to date, and executes its requests.

After the build, it works in *rounds*. A round takes the changed entries and the waiting requests at
one instant, indexes those entries, and then executes those requests. So a search sees exactly one
revision, which is not older than its arrival, however fast writes go on.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.errors import CommandError
from raftkv.kv.catalog.opcodes import INTERNAL_ERROR, ErrorReply
from raftkv.kv.catalog.option_reader import shown
from raftkv.kv.state.buckets import BUCKET_COUNT
from raftkv.kv.state.entries import Entry
from raftkv.kv.state.indexes import Schema
from raftkv.kv.store import KvStore
from raftkv.search.aggregator import Aggregator
from raftkv.search.info import info_reply
from raftkv.search.query.aggregate_options import AggregateOptions, CursorOptions
from raftkv.search.query.hybrid_options import HybridOptions
from raftkv.search.reply import ReplyMemory, SearchReply
from raftkv.search.requests import Request
from raftkv.search.steps import Steps, chunks
from raftkv.types import IndexStatus

if TYPE_CHECKING:
    from raftkv.search.contents.index import Index

# Limit: the searches of one index that take turns. Each holds several arrays.
_RUNNING_MAX: Final = 8
_TURN_COST: Final = 500
# The cost of a backlog that slows writers, and the weight of one key in the average cost.
_BACKLOG_COST: Final = 100_000
_COST_WEIGHT: Final = 1 / 16
# FT.INFO reports the progress of a build that lasts longer.
_INFO_WAIT_MS: Final = 1000


class Shared:
    """What the indexers of a node share.

    Attributes:
        now_ms: Monotonic time of this turn, without the time for which the node was blocked.
        wait_ms: How long a request may wait for its index.
        run_ms: How long a search may then hold it, without TIMEOUT.
        run_ms_max: The same with it.
        report: Logs an unexpected error of an index.
        garbage: Work that only frees memory.
    """

    def __init__(
        self,
        request_ms: int,
        command_ms: int,
        report: Callable[[bytes, Exception], None],
        random_bits: Callable[[int], int],
    ) -> None:
        self.now_ms = 0
        # Like the request timeout, both are below the time after which clients give up.
        self.wait_ms, self.run_ms = request_ms * 7 // 8, request_ms * 3 // 4
        self.run_ms_max = command_ms
        self.report = report
        self.replies = ReplyMemory()
        self.garbage: deque[Steps[None]] = deque()
        self.aggregator = Aggregator(
            self.replies,
            lambda limit: random_bits(64) % limit,
            lambda: self.now_ms,
            self.garbage.append,
        )


class _Job(NamedTuple):
    request: Request
    reply: SearchReply
    steps: Steps[object]


class Indexer:
    """Owns the contents of one index on one store.

    Attributes:
        changed: The current entries of the keys that have changed since the last round began.
        waiting: The requests for the next round, oldest first.
        error: Why this node cannot hold the index; empty if it can.
    """

    def __init__(self, name: bytes, schema: Schema, store: KvStore, shared: Shared) -> None:
        self.name, self.schema = name, schema
        self.index: Index | None = None
        self.changed: dict[bytes, Entry | None] = {}
        self.waiting: deque[Request] = deque()
        self.is_built = False
        self.error = ""
        self._store, self._shared = store, shared
        self._round: dict[bytes, Entry | None] = {}
        self._admitted: deque[Request] = deque()
        self._running: deque[_Job] = deque()
        # These only write their replies, so rounds go on beside them.
        self._replying: deque[_Job] = deque()
        self._steps: Steps[None] | None = None
        self._scanned_buckets = self._searches = 0
        self._key_cost = 0.0

    @property
    def backlog(self) -> int:
        """The number of changed keys that are not indexed yet."""
        return len(self.changed) + len(self._round)

    @property
    def is_behind(self) -> bool:
        """Whether writes have outpaced indexing, which no search holds up."""
        return self.is_built and not self._running and self.backlog * self._key_cost > _BACKLOG_COST

    def status(self) -> IndexStatus:
        index = self.index
        return IndexStatus(
            name=self.name,
            is_built=self.is_built,
            progress=1.0 if self.is_built else self._scanned_buckets / (BUCKET_COUNT + 1),
            documents=0 if index is None else len(index),
            failures=0 if index is None else len(index.failures),
            terms=0 if index is None else index.term_count,
            used_bytes=0 if index is None else index.byte_count,
            backlog=self.backlog,
            searches=self._searches,
            error=self.error,
        )

    def tables(self) -> list[object]:
        return [self.changed, self._round, *(() if self.index is None else self.index.tables())]

    def close(self) -> list[Request]:
        """Stop all work, and return the unfinished requests."""
        for job in (jobs := self._running + self._replying):
            job.steps.close()
        self._steps = None
        return [*(job.request for job in jobs), *self._admitted, *self.waiting]

    def advance(self, budget: int) -> tuple[int, bool]:
        """Work for about `budget`; return the cost, and whether work remains.

        `changed` must be complete up to the store's revision.
        """
        cost = self._take_turn(self._replying) if self._replying else 0
        budget += cost
        self._steps = self._steps or self._work()
        for step in self._steps:
            cost += step
            if cost >= budget:
                return cost, True
        self._steps = None
        return cost, bool(self._replying)

    # ------------------------------------------------------------ indexing

    def _work(self) -> Steps[None]:
        index = (yield from self._build()) if self.index is None else self.index
        while self.changed or self.waiting or not self.is_built:
            yield from self._catch_up(index)
            self.is_built = True
            yield from self._serve(index)

    def _build(self) -> Steps[Index]:
        """Index every key. The first round then corrects those that have changed meanwhile."""
        from raftkv.search.contents.index import Index

        store = self._store
        index = self.index = Index(self.schema)
        for number in range(BUCKET_COUNT):
            keys = store.keys_of_bucket(number)
            yield 1 + len(keys) * (4 + len(self.schema.prefixes) // 8) // 16
            for key in filter(self.schema.covers, keys):
                self.changed.pop(key, None)
                yield from index.put(key, store.held(key))
            self._scanned_buckets = number + 1
        return index

    def _catch_up(self, index: Index) -> Steps[None]:
        store = self._store
        # Everything is taken from the store before the first step.
        self._round, self.changed, index.now_ms = self.changed, {}, store.log_time_ms
        self._admit()
        has_expired = bool(self._admitted) and store.holds_expired
        lost_keys = store.lost_keys() if has_expired else ()
        while self._round:
            self._key_cost *= 1 - _COST_WEIGHT
            for cost in index.put(*self._round.popitem()):
                self._key_cost += cost * _COST_WEIGHT
                yield cost
        if has_expired:
            yield from index.expire()
        for keys in chunks(lost_keys):
            for key in filter(self.schema.covers, keys):
                yield from index.put(key, None)
            yield len(keys) // 4

    # ------------------------------------------------------------ requests

    def _admit(self) -> None:
        """Assign the waiting requests to the store's current state."""
        while self.waiting:
            request = self.waiting.popleft()
            if request.withdraw is None or not request.withdraw(self._store):
                self._admitted.append(request)

    def _serve(self, index: Index) -> Steps[None]:
        while self._admitted or self._running:
            if self.waiting and not self.changed and not self._store.holds_expired:
                self._admit()
            if self._admitted and len(self._running) < _RUNNING_MAX:
                request = self._admitted.popleft()
                request.since_ms = self._shared.now_ms
                reply = SearchReply(request.reader.protocol, self._shared.replies)
                self._running.appendleft(_Job(request, reply, self._execute(index, request, reply)))
            yield self._take_turn(self._running)

    def _take_turn(self, jobs: deque[_Job]) -> int:
        """Advance the next job, and return the cost."""
        request, reply, steps = job = jobs.popleft()
        cost = 20
        try:
            self._check_time(request, holds_index=jobs is self._running)
            while cost < _TURN_COST:
                cost += next(steps)
        except StopIteration as stop:
            result = stop.value
        except CommandError as error:
            result = ErrorReply(error.message)
        except Exception as error:
            # A search changes nothing, so its failure need not affect the index or the node.
            self._shared.report(self.name, error)
            result = INTERNAL_ERROR
        else:
            may_leave = reply.has_begun and len(self._replying) < _RUNNING_MAX
            (self._replying if may_leave else jobs).append(job)
            return cost
        steps.close()
        request.finish(result)
        return cost

    def _check_time(self, request: Request, *, holds_index: bool) -> None:
        shared, asked_ms = self._shared, request.options.timeout_ms
        limit_ms = (
            shared.run_ms if asked_ms is None and holds_index else asked_ms or shared.run_ms_max
        )
        limit_ms = min(limit_ms, shared.run_ms_max)
        if shared.now_ms - request.since_ms > limit_ms or request.is_abandoned():
            raise CommandError(
                f"ERR Timeout limit was reached: the search took over {limit_ms} ms; "
                "narrow it, or raise TIMEOUT"
            )

    def _execute(self, index: Index, request: Request, reply: SearchReply) -> Steps[object]:
        from raftkv.search.contents.results import search

        if request.query is None:
            return self._info(request, self.status())
        request.authorize(self._store, self.schema)
        options, aggregator = request.options, self._shared.aggregator
        with closing(reply):
            if isinstance(options, CursorOptions):
                return (yield from aggregator.use_cursor(request, options, reply))
            self._searches += 1
            if isinstance(options, HybridOptions):
                return (yield from aggregator.combine(index, request, options, reply))
            if isinstance(options, AggregateOptions):
                return (yield from aggregator.aggregate(index, request, options, reply))
            yield from search(index, request.query, options, reply, self._store.find)
        return reply.parts

    def _info(self, request: Request, status: IndexStatus) -> object:
        try:
            request.authorize(self._store, self.schema)
        except CommandError as error:
            return ErrorReply(error.message)
        failures = {} if self.index is None else self.index.failures
        return info_reply(self.schema, status, failures, request.reader.protocol)

    def expire(self) -> None:
        """Answer the requests that can wait no longer."""
        shared = self._shared
        info_ms = shared.wait_ms if self.is_built else min(shared.wait_ms, _INFO_WAIT_MS)
        for queue in (self._admitted, self.waiting):
            for _ in range(len(queue)):
                request = queue.popleft()
                limit_ms = info_ms if request.query is None else shared.wait_ms
                if self.error or shared.now_ms - request.since_ms >= limit_ms:
                    request.finish(self._unready_reply(request))
                else:
                    queue.append(request)

    def _unready_reply(self, request: Request) -> object:
        status, subject = self.status(), f"the index {shown(self.name)}"
        if request.query is None:
            return self._info(request, replace(status, is_built=False))
        if self.error:
            return ErrorReply(f"ERR {subject} is not available: {self.error}")
        if not self.is_built:
            return ErrorReply(f"NOTAPPLIED {subject} is being built ({status.progress:.0%})")
        reason = "other searches" if self._running else f"{self.backlog} changed keys"
        return ErrorReply(f"NOTAPPLIED {subject} is busy with {reason}")
