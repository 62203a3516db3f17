"""All indexes of one node: follows the store, and shares the slices of work among them."""

from __future__ import annotations

from collections import defaultdict, deque
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.catalog.opcodes import ErrorReply
from raftkv.kv.catalog.option_reader import shown
from raftkv.kv.commands.indexes import UNKNOWN_INDEX
from raftkv.kv.state.changed_keys import ChangedKeys
from raftkv.kv.state.entries import Entry
from raftkv.kv.state.system.indexes import Definitions, is_indexable
from raftkv.kv.store import KvStore
from raftkv.search.indexer import Indexer, Shared
from raftkv.search.query.aggregate_options import CursorOptions
from raftkv.search.requests import Request
from raftkv.search.steps import release
from raftkv.search.transaction import Transaction

SLICE_COST: Final = 500
# Waiting requests are examined at this interval, and less often if there are many.
_EXPIRY_INTERVAL_MS: Final = 20
_EXPIRIES_PER_MS: Final = 20


class SearchEngine:
    """Each turn calls `follow` and then `work`, with no change of the store in between.

    Attributes:
        indexers: By the name of their index.
    """

    def __init__(self, shared: Shared) -> None:
        self.indexers: dict[bytes, Indexer] = {}
        self._shared = shared
        self._store: KvStore | None = None
        self._definitions: Definitions = {}
        # The own names of the indexes, by their names and aliases.
        self._names: dict[bytes, bytes] = {}
        self._changes: ChangedKeys | None = None
        self._gap_count = self._expiry_ms = 0
        # The indexers by the length of a prefix, and then by that prefix.
        self._routes: dict[int, dict[bytes, list[Indexer]]] = {}
        # The indexers that have work, in the order of their turns.
        self._busy: dict[Indexer, None] = {}
        self._unrouted: deque[Request] = deque()
        # These have not chosen their state yet.
        self._transactions: deque[Transaction] = deque()
        self._garbage = shared.garbage
        self._cursors = shared.aggregator.cursors

    @property
    def has_work(self) -> bool:
        return bool(self._busy or self._unrouted or self._transactions or self._garbage)

    def lagging_prefixes(self) -> tuple[bytes, ...]:
        """Return the prefixes whose writes should wait, or searches would run out of time."""
        return tuple(
            [start for one in self._busy if one.is_behind for start in one.schema.prefixes]
        )

    def submit(self, request: Request) -> None:
        """Answer a request from the store's current state, or a later one."""
        self._unrouted.append(request)

    def submit_transaction(self, transaction: Transaction) -> None:
        """Answer all commands of a transaction from one state, the current or a later one."""
        self._transactions.append(transaction)

    def follow(self, store: KvStore) -> None:
        """Hand the store's changes and the new requests to the indexers."""
        if store is not self._store or store.history.gap_count != self._gap_count:
            self._define(store, {})
            self._store, self._gap_count = store, store.history.gap_count
        if store.indexes is not self._definitions:
            self._define(store, store.indexes)
        if self._changes is not None and (keys := self._changes.take_names()):
            self._distribute(store, keys)
        while self._unrouted:
            self._route(store, self._unrouted.popleft())
        for _ in range(len(self._transactions)):
            self._begin(store, self._transactions.popleft())
        self._cursors.expire(self._shared.now_ms)
        if self._busy and self._shared.now_ms >= self._expiry_ms:
            count = sum([indexer.expire() for indexer in self._busy])
            self._expiry_ms = self._shared.now_ms + _EXPIRY_INTERVAL_MS + count // _EXPIRIES_PER_MS

    def _define(self, store: KvStore, definitions: Definitions) -> None:
        self._definitions = definitions
        self._names = {
            name: own for own, one in definitions.items() for name in (own, *one.aliases)
        }
        for name, indexer in [*self.indexers.items()]:
            if name not in definitions or definitions[name].schema is not indexer.schema:
                self._discard(name)
            else:
                # Their aliases may have moved.
                self._unrouted += indexer.waiting
                indexer.waiting.clear()
        for name, definition in definitions.items():
            if name not in self.indexers:
                indexer = self.indexers[name] = Indexer(
                    name, definition.schema, store, self._shared
                )
                self._busy[indexer] = None
        self._update_routes(store)

    def _update_routes(self, store: KvStore) -> None:
        self._routes = {}
        for indexer in self.indexers.values():
            for prefix in () if indexer.error else indexer.schema.prefixes:
                self._routes.setdefault(len(prefix), {}).setdefault(prefix, []).append(indexer)
        if self._routes:
            self._changes = self._changes or store.follow_changes(with_leases=False)
        elif self._changes is not None:
            self._changes.close()
            self._changes = None

    def _discard(self, name: bytes) -> None:
        for request in self._remove(name):
            if request.is_pinned:
                request.postpone(f"the index {shown(name)} was replaced", self._shared.now_ms)
            else:
                self._unrouted.append(request)

    def _remove(self, name: bytes) -> list[Request]:
        """Free an index and its cursors, and return its unfinished requests."""
        indexer = self.indexers.pop(name)
        self._busy.pop(indexer, None)
        requests = indexer.close()
        self._garbage.append(release(indexer.tables()))
        self._cursors.drop(lambda _id, cursor: cursor.owner.index_name == name)
        return requests

    def reset(self, name: bytes, error: str = "") -> None:
        """Free an index, and build it again; or with an `error`, refuse its searches."""
        store, schema = self._store, self.indexers[name].schema
        assert store is not None
        self._discard(name)
        indexer = self.indexers[name] = Indexer(name, schema, store, self._shared)
        indexer.error = error
        if not error:
            self._busy[indexer] = None
        self._update_routes(store)

    def _distribute(self, store: KvStore, keys: list[bytes]) -> None:
        for length, indexers in self._routes.items():
            changed: defaultdict[bytes, dict[bytes, Entry | None]] = defaultdict(dict)
            for key in keys:
                if key[:length] in indexers and is_indexable(key):
                    changed[key[:length]][key] = store.held(key)
            for prefix, entries in changed.items():
                for indexer in indexers[prefix]:
                    indexer.changed.update(entries)
                    # An index that is being dropped catches up only for a request.
                    if self._definitions[indexer.name].dropped_at is None:
                        self._busy[indexer] = None

    def _route(self, store: KvStore, request: Request) -> None:
        if (indexer := self._indexer_for(store, request)) is not None:
            if isinstance(request.options, CursorOptions):
                indexer.read_cursor(request, request.options)
            else:
                indexer.waiting.append(request)
            self._busy[indexer] = None

    def _indexer_for(self, store: KvStore, request: Request) -> Indexer | None:
        """Return the index that serves a request, or answer the request if none may."""
        name = self._names.get(request.name)
        if isinstance(request.options, CursorOptions):
            name = self._cursors.index_of(request.options.cursor_id, request) or name
        try:
            if name is None:
                missing = f"ERR {shown(request.name)}: no such index"
                raise CommandError(UNKNOWN_INDEX if request.query is None else missing)
            indexer, request.index_name = self.indexers[name], name
            request.authorize(store, indexer.schema)
        except CommandError as error:
            request.finish(ErrorReply(error.message))
            return None
        if indexer.error:
            indexer.give_up(request)
            return None
        return indexer

    def _begin(self, store: KvStore, transaction: Transaction) -> None:
        """Give a transaction the store's current state, unless an index must first be built."""
        for name, request in transaction.first_requests.items():
            indexer = self.indexers[self._names[name]] if name in self._names else None
            if indexer is not None and not (indexer.is_built or indexer.error):
                if indexer.is_overdue(request):
                    indexer.give_up(request)
                else:
                    self._transactions.append(transaction)
                return
        passes: defaultdict[Indexer, list[Request]] = defaultdict(list)
        for request in transaction.begin(store):
            if (indexer := self._indexer_for(store, request)) is not None:
                passes[indexer].append(request)
        for indexer, requests in passes.items():
            indexer.pin(requests)
            self._busy[indexer] = None

    def work(self) -> None:
        """Do one slice of work. The package `contents` should be loaded, which takes long."""
        budget = SLICE_COST
        while self._busy and budget > 0:
            indexer = next(iter(self._busy))
            del self._busy[indexer]
            try:
                cost, has_more = indexer.advance(budget)
            except Exception as error:
                # Every node would meet the same error, so it must not stop this one.
                self._shared.report(indexer.name, error)
                self.reset(indexer.name, f"indexing failed with {type(error).__name__}")
                return
            budget -= cost
            if has_more:
                self._busy[indexer] = None
        budget = SLICE_COST
        while self._garbage and budget > 0:
            if (freed := next(self._garbage[0], None)) is None:
                self._garbage.popleft()
            budget -= freed or 1

    def close(self) -> list[Request]:
        """Stop all work, and return the unfinished requests."""
        requests = [*self._unrouted, *(one for each in self._transactions for one in each.requests)]
        self._unrouted, self._transactions = deque(), deque()
        for name in [*self.indexers]:
            requests += self._remove(name)
        if self._store is not None:
            self._define(self._store, {})
        return requests
