"""Builds one index, keeps it up to date, and executes its requests.

After the build, it works in *passes*. A pass takes the changed entries and the waiting requests at
one instant, indexes those entries, and then executes those requests. So a search sees exactly one
revision, which is not older than its arrival, however fast writes go on.

A transaction begins a pass in each of its indexes at the same instant. An index that is still busy
keeps that pass for later.
"""

from __future__ import annotations

from bisect import insort
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import replace
from operator import attrgetter
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.errors import CommandError
from raftkv.kv.catalog.opcodes import INTERNAL_ERROR, ErrorReply
from raftkv.kv.catalog.option_reader import shown
from raftkv.kv.state.buckets import BUCKET_COUNT
from raftkv.kv.state.entries import Entry
from raftkv.kv.state.system.indexes import Schema
from raftkv.kv.store import KvStore
from raftkv.resp.encoder import encode
from raftkv.search.aggregator import Aggregator
from raftkv.search.info import info_reply
from raftkv.search.query.aggregate_options import AggregateOptions, CursorOptions
from raftkv.search.query.hybrid_options import HybridOptions
from raftkv.search.reply import REPLY_BYTES_MAX, ReplyMemory, SearchReply
from raftkv.search.requests import Request
from raftkv.search.steps import Steps, chunks
from raftkv.system.fair_share import Budget
from raftkv.types import EncodedReply, IndexStatus

if TYPE_CHECKING:
    from raftkv.search.contents.index import Index

# Limits: the searches that hold one index by turns, and those together with the ones that only
# write their replies. Each of the former holds several arrays, and each of the latter documents.
_RUNNING_MAX: Final = 8
_JOBS_MAX: Final = 16
_TURN_COST: Final = 500
_INFO_COST_PER_FIELD: Final = 10
# The cost of a backlog that slows writers, and the weight of one key in the average cost.
_BACKLOG_COST: Final = 100_000
_COST_WEIGHT: Final = 1 / 16
# FT.INFO reports the progress of a build that lasts longer.
_INFO_WAIT_MS: Final = 1000
# A search waits at its gateway for a build that lasts longer.
_BUILD_WAIT_MS: Final = 100
_FIRST_SENT: Final = attrgetter("first_sent_ms")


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
        self.replies: ReplyMemory = Budget("memory for the results of searches", REPLY_BYTES_MAX)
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


class _Pass(NamedTuple):
    """What an index takes from the store at one instant.

    Attributes:
        entries: Those of the changed keys, until they are indexed.
        requests: They see this instant; the one that has waited longest is first.
        lost_keys: The keys of ended leases; None if the store holds nothing that has expired.
    """

    entries: dict[bytes, Entry | None]
    requests: deque[Request]
    now_ms: int = 0
    lost_keys: frozenset[bytes] | None = None


class Indexer:
    """Owns the contents of one index on one store.

    Attributes:
        changed: The current entries of the keys that have changed since the last pass began.
        waiting: The requests for the next pass, oldest first.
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
        self._pass = _Pass({}, deque())
        self._later_passes: deque[_Pass] = deque()
        self._running: deque[_Job] = deque()
        # These only write their replies, so passes go on beside them.
        self._replying: deque[_Job] = deque()
        self._steps: Steps[None] | None = None
        self._scanned_buckets = self._searches = self._metered_ms = 0
        self._key_cost = 0.0

    @property
    def backlog(self) -> int:
        """The number of changed keys that are not indexed yet."""
        return len(self.changed) + sum(len(one.entries) for one in self._passes())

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
        entries = [one.entries for one in self._passes()]
        return [self.changed, *entries, *(() if self.index is None else self.index.tables())]

    def _passes(self) -> list[_Pass]:
        return [self._pass, *self._later_passes]

    def pin(self, requests: Sequence[Request]) -> None:
        """Have requests see the store's current state. The index must be built."""
        self._later_passes.append(self._take_pass(requests))

    def read_cursor(self, request: Request, options: CursorOptions) -> None:
        """Begin to answer FT.CURSOR, which needs nothing from the index."""
        reply = self._reply_to(request)
        self._replying.appendleft(_Job(request, reply, self._use_cursor(request, options, reply)))

    def _reply_to(self, request: Request) -> SearchReply:
        return SearchReply(request.reader.protocol, self._shared.replies, request.reader.user_name)

    def close(self) -> list[Request]:
        """Stop all work, and return the unfinished requests."""
        for job in (jobs := self._running + self._replying):
            job.steps.close()
        self._steps = None
        admitted = [request for one in self._passes() for request in one.requests]
        return [*(job.request for job in jobs), *admitted, *self.waiting]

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
        while self.changed or self.waiting or self._later_passes or not self.is_built:
            self._pass = self._later_passes.popleft() if self._later_passes else self._take_pass()
            yield from self._catch_up(index)
            self.is_built = True
            yield from self._serve(index)

    def _build(self) -> Steps[Index]:
        """Index every key. The first pass then corrects those that have changed meanwhile."""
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

    def _take_pass(self, pinned: Sequence[Request] = ()) -> _Pass:
        store, requests = self._store, deque(pinned)
        self._admit(requests)
        lost_keys = store.lost_keys() if requests and store.holds_expired else None
        entries, self.changed = self.changed, {}
        return _Pass(entries, requests, store.log_time_ms, lost_keys)

    def _catch_up(self, index: Index) -> Steps[None]:
        entries, _, index.now_ms, lost_keys = self._pass
        while entries:
            self._key_cost *= 1 - _COST_WEIGHT
            for cost in index.put(*entries.popitem()):
                self._key_cost += cost * _COST_WEIGHT
                yield cost
        if lost_keys is not None:
            yield from index.expire()
        for keys in chunks(lost_keys or ()):
            for key in filter(self.schema.covers, keys):
                yield from index.put(key, None)
            yield len(keys) // 4

    # ------------------------------------------------------------ requests

    def _admit(self, requests: deque[Request]) -> None:
        """Assign the waiting requests to the store's current state."""
        while self.waiting:
            request = self.waiting.popleft()
            if request.withdraw is None or not request.withdraw(self._store):
                insort(requests, request, key=_FIRST_SENT)

    def _serve(self, index: Index) -> Steps[None]:
        admitted = self._pass.requests
        while admitted or self._running:
            is_current = not (self.changed or self._later_passes)
            if self.waiting and is_current and not self._store.holds_expired:
                self._admit(admitted)
            self._meter()
            room = min(_RUNNING_MAX, _JOBS_MAX - len(self._replying))
            if admitted and len(self._running) < room:
                request = admitted.popleft()
                request.since_ms, request.meter.has_begun = self._shared.now_ms, True
                reply = self._reply_to(request)
                self._running.appendleft(_Job(request, reply, self._execute(index, request, reply)))
            if jobs := self._running or self._replying:
                yield self._take_turn(jobs)

    def _meter(self) -> None:
        """Divide the time since the last call among the searches that hold the index."""
        elapsed_ms, self._metered_ms = self._shared.now_ms - self._metered_ms, self._shared.now_ms
        for job in self._running if elapsed_ms else ():
            job.request.meter.used_ms += elapsed_ms / len(self._running)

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
            (self._replying if reply.has_begun else jobs).append(job)
            return cost
        steps.close()
        request.finish(result)
        return cost

    def _check_time(self, request: Request, *, holds_index: bool) -> None:
        shared, asked_ms = self._shared, request.options.timeout_ms
        used_ms: float = shared.now_ms - request.since_ms
        limit_ms, subject = min(asked_ms or shared.run_ms_max, shared.run_ms_max), "search"
        if asked_ms is None and holds_index:
            limit_ms = min(limit_ms, shared.run_ms)
            # A gateway's client can wait for the others. One of a node would give up.
            if request.reader.deadline_ms or request.is_pinned:
                used_ms = request.meter.used_ms
                subject = "transaction" if request.is_pinned else subject
        if used_ms > limit_ms or request.is_abandoned():
            raise CommandError(
                f"ERR Timeout limit was reached: the {subject} took over {limit_ms} ms; "
                "narrow it, or raise TIMEOUT"
            )

    def _execute(self, index: Index, request: Request, reply: SearchReply) -> Steps[object]:
        from raftkv.search.contents.results import search

        if request.query is None:
            yield _INFO_COST_PER_FIELD * len(self.schema.fields)
            info = self._info(request, self.status())
            # A transaction collects many replies, and counts the size of encoded ones.
            return (
                EncodedReply([encode(info, request.reader.protocol)]) if request.is_pinned else info
            )
        request.authorize(self._store, self.schema)
        options, aggregator = request.options, self._shared.aggregator
        with closing(reply):
            self._searches += 1
            if isinstance(options, HybridOptions):
                return (yield from aggregator.combine(index, request, options, reply))
            if isinstance(options, AggregateOptions):
                return (yield from aggregator.aggregate(index, request, options, reply))
            yield from search(index, request.query, options, reply, self._store.find)
        return reply.parts

    def _use_cursor(
        self, request: Request, options: CursorOptions, reply: SearchReply
    ) -> Steps[object]:
        request.authorize(self._store, self.schema)
        with closing(reply):
            return (yield from self._shared.aggregator.use_cursor(request, options, reply))

    def _info(self, request: Request, status: IndexStatus) -> object:
        try:
            request.authorize(self._store, self.schema)
        except CommandError as error:
            return ErrorReply(error.message)
        failures = {} if self.index is None else self.index.failures
        aliases = self._store.indexes[self.name].aliases
        return info_reply(self.schema, aliases, status, failures, request.reader.protocol)

    def expire(self) -> int:
        """Answer the requests that can wait no longer, and return the number of the others."""
        queues = [*(one.requests for one in self._passes()), self.waiting]
        for queue in queues:
            for _ in range(len(queue)):
                request = queue.popleft()
                if self.is_overdue(request):
                    self.give_up(request)
                else:
                    queue.append(request)
        return sum(map(len, queues))

    def is_overdue(self, request: Request) -> bool:
        """Whether a request can wait no longer on this node."""
        shared, limit_ms = self._shared, self._shared.wait_ms
        patience_ms = request.patience_ms(shared.now_ms)
        if request.meter.has_begun:
            # Its transaction is running, and would be given up again at each attempt.
            limit_ms = shared.run_ms_max
        elif not self.is_built and request.query is None and not request.is_pinned:
            limit_ms = min(limit_ms, _INFO_WAIT_MS)
        elif patience_ms <= 0:
            limit_ms = max(limit_ms - request.reader.waited_ms, min(limit_ms, _BUILD_WAIT_MS))
        elif not self.is_built and patience_ms > limit_ms:
            limit_ms = min(limit_ms, _BUILD_WAIT_MS)
        is_late = shared.now_ms - request.since_ms >= limit_ms
        return is_late or bool(self.error) or request.is_abandoned()

    def give_up(self, request: Request) -> None:
        """Answer a request that this index has not served."""
        status, subject = self.status(), f"the index {shown(self.name)}"
        if request.query is None and not request.is_pinned:
            request.finish(self._info(request, replace(status, is_built=False)))
        elif self.error:
            request.finish(ErrorReply(f"ERR {subject} is not available: {self.error}"))
        elif not self.is_built:
            request.postpone(
                f"{subject} is being built ({status.progress:.0%})", self._shared.now_ms
            )
        else:
            is_searching = self._running or len(self._replying) >= _JOBS_MAX
            reason = "other searches" if is_searching else f"{self.backlog} changed keys"
            request.postpone(f"{subject} is busy with {reason}", self._shared.now_ms)
