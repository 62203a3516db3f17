"""Reads the past values of a store, and checks its edits against the values that it really had."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from raftkv.kv.algorithms import persistent_map
from raftkv.kv.catalog.opcodes import Command
from raftkv.kv.commands import mvcc_reads
from raftkv.kv.state.entries import Entry, value_bytes
from raftkv.kv.state.history.edits import Edits, type_name
from raftkv.kv.state.history.history import Change
from raftkv.kv.store import KvStore
from tests.support.kv.driver import apply, finish


def entry_at(store: KvStore, key: bytes, revision: int) -> Entry | None:
    """Return a key's entry as it was right after a revision."""
    return finish(mvcc_reads.entry_at(store._keyspace, key, revision))


def entry_after(store: KvStore, change: Change) -> Entry | None:
    """Return the entry after a change, with its value."""
    revision, _, key, _, after = change
    return after if after is None or type(after[0]) is bytes else entry_at(store, key, revision)


def comparable(name: str, items: list[Any], width: int) -> list[Any]:
    """Group the items of a collection into elements, sorted if their order is not defined."""
    elements = [items[at : at + width] for at in range(0, len(items), width)]
    is_unordered = name in ("hash", "set") and len(elements) > persistent_map.LEAF_MAX
    return sorted(elements) if is_unordered else elements


def content(entry: Entry | None) -> Any:
    """Return all that a rebuilt entry must have in common with the real one."""
    if entry is None:
        return None
    value, name = entry[0], type_name(entry[0])
    if name == "string":
        return (name, bytes(value), *entry[1:])
    elements = comparable(name, [item for part in value.elements() for item in part], value.width)
    return (name, elements, value.size, value_bytes(value), *entry[1:])


def whole_versions(store: KvStore, after_revision: int) -> list[Change]:
    """Return the changes after a revision that hold a whole previous value."""
    changes = store.history.changes_after(after_revision, store.history.change_count + 1)
    return [one for one in changes if one[3] is not None and not isinstance(one[3][0], Edits)]


def check_edits(
    store: KvStore, commands: Iterable[Command], keys: Sequence[bytes], *, at_ms: int = 0
) -> None:
    """Apply commands one by one; then check that `keys` can be rebuilt as they were after each."""

    def now() -> list[Any]:
        return [content(store._keyspace.held(key)) for key in keys]

    states = {store.revision: now()}
    for command in commands:
        apply(store, [command], at_ms=at_ms)
        states[store.revision] = now()
    for revision, state in states.items():
        assert [content(entry_at(store, key, revision)) for key in keys] == state, revision
