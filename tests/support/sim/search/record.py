"""Records the indexes and documents after each log entry, and checks what drops delete.

It replays the committed log on a store of its own, which has no dry runs, snapshots or restarts.
"""

from __future__ import annotations

from math import inf
from typing import NamedTuple

from raftkv.kv.catalog.databases import prefix_of
from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.commands.operation import Handler
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.system.indexes import unpack_schema
from raftkv.kv.store import KvStore
from raftkv.replica.replay import replay_entry
from tests.support.sim.cluster import SimCluster, Violation
from tests.support.sim.disasters import timeline
from tests.support.sim.observed_store import observe
from tests.support.sim.search.scan import Document, Index

CACHED = b"c:"
KEYS = tuple(b"%b%d" % (prefix, one) for prefix in (b"a:", b"ab:", CACHED) for one in range(5))
_STORED_KEYS = (*KEYS, *(prefix_of(1) + key for key in KEYS))
_EVENTS = {
    Opcode.FLUSH: "flush",
    Opcode.EVICT: "eviction",
    Opcode.RENAME: "rename",
    Opcode.SWAPDB: "swap",
    Opcode.FT_DELETE: "dd",
}


class State(NamedTuple):
    """Database 0 after an entry.

    Attributes:
        events: What the entry did to which document.
        expired: What has expired but is still stored: `key`, `field` or `lease`, by key.
    """

    indexes: dict[bytes, Index]
    documents: dict[bytes, Document]
    events: list[tuple[str, Document]]
    expired: dict[bytes, str]


class Record:
    """Follows a cluster from its first entry."""

    def __init__(self, cluster: SimCluster) -> None:
        self._cluster = cluster
        self._timeline = timeline.Timeline(cluster, timeline.State())
        self._store = KvStore()
        observe(self._store, {*_EVENTS, Opcode.FT_CREATE, Opcode.FT_DROPINDEX}, self._execute)
        self._indexes: dict[bytes, Index] = {}
        self._events: list[tuple[str, Document]] = []
        self._states = [self._scan()]

    def require(self, holds: object, invariant: str, *details: object) -> None:
        self._cluster.invariants.checks[invariant] += 1
        if not holds:
            raise Violation(" ".join(map(str, details)), invariant=invariant)

    def at(self, index: int) -> State:
        """Return the state after a committed entry."""
        while len(self._states) <= index:
            self._replay(len(self._states))
        return self._states[index]

    def _replay(self, index: int) -> None:
        store, history, self._events = self._store, self._store.history, []
        revision, cut_count = store.revision, history.cut_count
        replay_entry(store, (index, 0), self._timeline.committed_record(index), ())
        state = self._scan()
        for key, old in self._states[-1].documents.items():
            if old.ends_ms[0] <= store.log_time_ms:
                state.events.append(("field_expiry" if key in state.documents else "expiry", old))
            if old.ends_ms[1] <= store.lease_time_ms:
                state.events.append(("lease_expiry", old))
        for one in state.documents.values():
            if revision < one.modified <= history.compacted and history.cut_count == cut_count:
                state.events.append(("trimming", one))
        self._states.append(state)

    def _scan(self) -> State:
        store, keyspace = self._store, self._store._keyspace
        state = State(dict(self._indexes), {}, self._events, {})
        for key in filter(store.held, KEYS):
            value, deadline_ms, created, modified, _ = store.held(key)
            if isinstance(value, bytes):
                continue
            ends_ms = [deadline_ms or inf]
            if keyspace.peek(key) is None:
                state.expired[key] = "key" if ends_ms[0] <= store.log_time_ms else "lease"
                continue
            content = {} if value.type_name == "hash" else {b"$": value.text}
            for part in () if content else value.elements():
                for name, data in zip(part[:: value.width], part[1 :: value.width], strict=True):
                    if (end_ms := value.deadline_of(name) or inf) > store.log_time_ms:
                        content[name] = data
                        ends_ms.append(end_ms)
                    else:
                        state.expired[key] = "field"
            lease = keyspace.leases.held.get(keyspace.lease_of(key))
            ends = min(ends_ms), lease.deadline_ms if lease else inf
            state.documents[key] = Document(created, key, modified, content, ends)
        return state

    def _execute(self, handler: Handler, keyspace: Keyspace, command: Command) -> object:
        before, live = self._scan().documents, [*filter(keyspace.peek, _STORED_KEYS)]
        result, indexes = handler(keyspace, command), self._indexes
        gone = [key for key in live if not keyspace.peek(key)]
        self._events += [(_EVENTS[command[0]], before[key]) for key in gone if key in before]
        match command:
            case (Opcode.FLUSH,) | (Opcode.FLUSH, 0):
                indexes.clear()
            case (Opcode.FT_CREATE, name, packed):
                schema = unpack_schema(packed)
                indexes.setdefault(name, Index(schema.key_type, schema.prefixes))
            case (Opcode.FT_DROPINDEX, name, 1):
                indexes[name] = indexes[name]._replace(dropped_at=keyspace.revision)
            case (Opcode.FT_DROPINDEX, name, 0) if indexes[name].dropped_at is None:
                del indexes[name]
            case (Opcode.FT_DELETE, name, *_):
                self._check_deletion(name, before, gone)
        return result

    def _check_deletion(
        self, name: bytes, before: dict[bytes, Document], gone: list[bytes]
    ) -> None:
        """DD deletes exactly the valid documents that have not changed since it was applied."""
        index = self._indexes.get(name)
        own = [] if index is None or index.dropped_at is None else index.covered(before)
        due = {one.key for one in own if one.is_valid and one.modified <= index.dropped_at}
        self.require(due.issuperset(gone), "drops_delete_only_their_documents", index, gone, own)
        if index is not None and name not in self._store.indexes:
            # The expiry of a field counts as a change.
            left = sorted(due.difference(gone, self._scan().expired))
            is_done = index.dropped_at is not None and not left
            self.require(is_done, "drops_delete_all_their_documents", index, "leaves", left)
            del self._indexes[name]
            for one in own:
                if one.key not in due:
                    is_changed = one.modified > index.dropped_at
                    self._cluster.note(f"search_dd_keeps_{'changed' if is_changed else 'invalid'}")
