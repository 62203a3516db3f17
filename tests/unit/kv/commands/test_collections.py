"""What every type of collection owes the store, whatever it holds."""

from __future__ import annotations

import random
import subprocess
import sys
from itertools import chain, pairwise
from typing import Any

import pytest

from raftkv.errors import ProtocolError
from raftkv.kv.apply import registry
from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.snapshot.loader import SnapshotLoader
from raftkv.kv.snapshot.writer import CONTINUED, TYPE_STRING
from raftkv.kv.state.collection import PART_BYTES, PART_ELEMENTS, WRONG_TYPE, parts_of
from raftkv.kv.store import KvStore
from tests.support.kv.collection_commands import ADD, READ, REMOVE, TYPES, names
from tests.support.kv.driver import (
    apply,
    check_invariants,
    free_all,
    load_snapshot,
    reload,
    snapshot_slices,
)
from tests.support.kv.old_formats import released_bytes
from tests.support.repo import ROOT

FORMATS = (ROOT / "docs" / "internals" / "formats" / "store.md").read_text()


every_type = pytest.mark.parametrize("kind", TYPES)


def filled(kind: str, size: int, key: bytes = b"k") -> KvStore:
    store = KvStore()
    for first in range(0, size, 1000):
        apply(store, [ADD[kind](key, names(min(1000, size - first), first))])
    return store


def value_of(store: KvStore, key: bytes = b"k") -> Any:
    entry = store._keyspace.find(key)
    assert entry is not None
    return entry[0]


def test_every_type_is_tested_and_has_a_unique_documented_type_code() -> None:
    held = {family.type_name: family.type_code for family in registry.COLLECTIONS.values()}
    # Streams and documents are made of other things than names, and have their own tests.
    assert sorted(held.keys() - {"stream", "ReJSON-RL"}) == TYPES == sorted(REMOVE) == sorted(READ)
    assert len(set(held.values()) | {TYPE_STRING}) == len(held) + 1
    assert all(TYPE_STRING < code < CONTINUED for code in held.values())
    for name, code in held.items():
        assert f"| {code} | {name} |" in FORMATS


def test_every_opcode_is_on_the_page_of_formats() -> None:
    table = FORMATS.split("### Opcodes")[1].split("\n## ")[0]
    for opcode in Opcode:
        assert opcode.name.split("_", 1)[-1] in table, opcode.name


@every_type
@pytest.mark.parametrize("size", [1, 255, 256, 257, 3000])
def test_collection_survives_a_snapshot(kind: str, size: int) -> None:
    store = filled(kind, size)
    apply(store, [REMOVE[kind](b"k", names(size // 3, size // 4)), (1, b"text", b"v")])
    apply(store, [(int(Opcode.EXPIRE), b"k", 5000, None, 0, b"pexpire")])
    again = reload(store)
    assert snapshot_slices(again) == snapshot_slices(store)
    assert again.execute(READ[kind](b"k")) == store.execute(READ[kind](b"k"))
    first, second = value_of(store), value_of(again)
    assert (first.size, first.content_bytes) == (second.size, second.content_bytes)
    check_invariants(again)
    for one in (store, again):
        apply(one, [ADD[kind](b"k", names(300, 7)), READ[kind](b"k")], at_ms=1)
    assert again.state_hash == store.state_hash


@every_type
def test_snapshot_parts_are_bounded_and_deterministic(kind: str) -> None:
    store = filled(kind, 15_000)
    parts = list(parts_of(value_of(store)))
    assert len(parts) > 5
    assert max(len(part) for part, _ in parts) <= PART_ELEMENTS + 2
    large = filled(kind, 1, key=b"large")
    apply(large, [ADD[kind](b"large", [b"x" * 30_000 + name for name in names(40)])])
    assert max(size for _, size in parts_of(value_of(large, b"large"))) <= PART_BYTES + 70_000
    assert snapshot_slices(reload(large)) == snapshot_slices(large)


@every_type
def test_a_snapshot_part_ends_exactly_where_the_next_element_would_not_fit(kind: str) -> None:
    store = filled(kind, 1500)
    apply(store, [ADD[kind](b"k", [bytes(size) for size in (*range(1, 900), 2 * PART_BYTES)])])
    value = value_of(store)
    parts, width = list(parts_of(value)), value.width
    assert [one for part, _ in parts for one in part] == [*chain.from_iterable(value.elements())]
    for part, size in parts:
        assert size == value.bytes_in(part)
        assert len(part) == width or (len(part) - width < PART_ELEMENTS and size <= PART_BYTES)
    for (part, size), (following, _) in pairwise(parts):
        assert len(part) >= PART_ELEMENTS or size + value.bytes_in(following[:width]) > PART_BYTES


@every_type
def test_the_bytes_are_counted(kind: str) -> None:
    store = filled(kind, 1000)
    apply(store, [ADD[kind](b"k", names(300, 900)), REMOVE[kind](b"k", names(100, 300))])
    value = value_of(store)
    held = [item for items in value.elements() for item in items]
    assert value.content_bytes == sum(len(item) for item in held if isinstance(item, bytes))
    assert len(held) == value.size * value.width
    usage = store.execute((int(Opcode.MEMORY_USAGE), b"k"))
    assert isinstance(usage, int)
    assert usage > value.content_bytes


@every_type
def test_a_collection_without_elements_is_no_key(kind: str) -> None:
    store = filled(kind, 700)
    apply(store, [REMOVE[kind](b"k", names(700))])
    assert store.status.key_count == 0
    assert store.execute((int(Opcode.TYPE), b"k")) == "none"


@every_type
def test_snapshot_is_unaffected_by_concurrent_writes(kind: str) -> None:
    chooser = random.Random(1)
    store = filled(kind, 5000)
    moment = snapshot_slices(store)
    slices = store.start_snapshot().slices()
    pieces = [next(slices)]
    for step in range(60):
        apply(store, [ADD[kind](b"k", names(3, 10_000 + 3 * step))])
        apply(store, [REMOVE[kind](b"k", names(1, chooser.randrange(4000)))])
        if step % 10 == 5:
            pieces += [piece for piece in [next(slices, None)] if piece]
    apply(store, [(int(Opcode.DEL), b"k")])
    free_all(store)
    assert pieces + list(slices) == moment
    free_all(store)
    assert not store._keyspace.lazy_free.nodes


@every_type
def test_copy_is_unaffected_by_changes_to_the_original(kind: str) -> None:
    store = filled(kind, 3000)
    before = store.execute(READ[kind](b"k"))
    apply(store, [(int(Opcode.COPY), b"k", b"copy", 0), REMOVE[kind](b"k", names(2000))])
    assert store.execute(READ[kind](b"copy")) == before
    apply(store, [(int(Opcode.RENAME), b"copy", b"k"), (int(Opcode.FLUSH),)])
    free_all(store)
    assert store.status.key_count == 0


@every_type
def test_removed_collection_is_freed_in_slices(kind: str) -> None:
    gone: list[Command] = [
        (int(Opcode.DEL), b"k"),
        (1, b"k", b"text"),
        (int(Opcode.FLUSH),),
        (int(Opcode.EXPIRE), b"k", -1, None, 0, b"pexpire"),
        (int(Opcode.RENAME), b"other", b"k"),
    ]
    for command in gone:
        store = filled(kind, 9_000)
        apply(store, [(1, b"other", b"v")])
        apply(store, [command])
        store.history.compact(store.revision)
        steps = 1
        while store.free_slice():
            steps += 1
        assert steps >= 2, command
        assert not store._keyspace.lazy_free.nodes


@every_type
def test_a_command_of_another_type_is_refused_without_a_change(kind: str) -> None:
    store = KvStore()
    apply(store, [(1, b"k", b"text"), ADD[kind](b"c", names(2))])
    revision = store.revision
    commands = [ADD[kind](b"k", names(1)), REMOVE[kind](b"k", names(1)), READ[kind](b"k")]
    commands += [(int(Opcode.GET), b"c"), (int(Opcode.APPEND), b"c", b"x", 100)]
    for result in apply(store, commands):
        assert result.message == WRONG_TYPE
    assert store.revision == revision


@every_type
def test_an_unexpected_failure_leaves_nothing_behind(kind: str) -> None:
    store = filled(kind, 400)
    before, revision = snapshot_slices(store)[1:], store.revision

    for command in (ADD[kind](b"k", names(500, 300)), REMOVE[kind](b"k", names(400))):
        handler = registry.HANDLERS[Opcode(command[0])]

        def failing(keyspace: Any, command: Command, handler: Any = handler) -> object:
            handler(keyspace, command)
            raise ZeroDivisionError

        store._handlers[command[0]] = failing
        (result,) = apply(store, [command])
        assert result.message == "ERR internal error"
        assert snapshot_slices(store)[1:] == before
        assert store.revision == revision


@every_type
@pytest.mark.parametrize("damage", ["cut", "twice", "order"])
def test_a_damaged_collection_is_refused(kind: str, damage: str) -> None:
    pieces = snapshot_slices(filled(kind, 9_000))
    assert len(pieces) > 5
    if damage == "cut":
        del pieces[2]
    elif damage == "twice":
        pieces.insert(2, pieces[2])
    else:
        pieces[1], pieces[2] = pieces[2], pieces[1]
    loader = SnapshotLoader()
    with pytest.raises(ProtocolError):
        loader.feed(b"".join(pieces))


@every_type
def test_items_of_a_wrong_type_are_refused(kind: str) -> None:
    family = next(one for one in registry.COLLECTIONS.values() if one.type_name == kind)
    for part in ([None] * family.width, [1] * family.width, [b"a"] * (family.width * 2 - 1)):
        if len(part) % family.width or type(part[0]) is not bytes:
            with pytest.raises((TypeError, ValueError)):
                family.empty().extended(part)


GOLDEN = ROOT / "tests" / "golden" / "kv"


def golden_store() -> KvStore:
    """The store whose image is kept in the golden files; must not change."""
    store = KvStore()
    apply(store, [(1, b"text", b"value")], at_ms=1_700_000_000_000)
    for kind in ("hash", "list", "set", "zset"):
        apply(store, [ADD[kind](b"small " + kind.encode(), names(3))])
        apply(store, [ADD[kind](b"large " + kind.encode(), names(1100))])
    apply(store, [(int(Opcode.EXPIRE), b"small set", 60_000, None, 0, b"pexpire")])
    return store


def with_history(store: KvStore) -> KvStore:
    """Add what the golden file of the version with a history has besides; must not change."""
    for kind in ("hash", "list", "set", "zset"):
        apply(store, [ADD[kind](b"gone " + kind.encode(), names(1100))])
        apply(store, [(int(Opcode.DEL), b"gone " + kind.encode())])
    return store


def test_the_bytes_are_those_of_the_golden_file() -> None:
    golden = (GOLDEN / "image-2-collections.bin").read_bytes()
    assert released_bytes(with_history(golden_store())) == golden
    store = load_snapshot(golden)
    check_invariants(store)
    assert snapshot_slices(store) == snapshot_slices(with_history(golden_store()))
    for event in store.history.events(store.revision - 1, 1):
        assert event.previous is not None
        assert event.previous[0].size == 1100


def test_collections_load_from_a_snapshot_without_history() -> None:
    store = load_snapshot((GOLDEN / "image-1-collections.bin").read_bytes())
    assert store.state_hash.hex() == "5269278db0896dcf9bb38d2eaed7b670"
    for kind in ("hash", "list", "set", "zset"):
        key = b"large " + kind.encode()
        assert value_of(store, key).size == 1100
        assert store.execute(READ[kind](key)) == golden_store().execute(READ[kind](key))


PROGRAM = """
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.store import KvStore
from tests.support.kv.collection_commands import ADD, READ, REMOVE, TYPES, names
from tests.support.kv.driver import apply

store = KvStore()
for kind in TYPES:
    apply(store, [ADD[kind](kind.encode(), names(900)), READ[kind](kind.encode())])
    apply(store, [REMOVE[kind](kind.encode(), names(300)), READ[kind](kind.encode())])
for count in (None, 3, 200):
    apply(store, [(int(Opcode.SPOP), b"set", count)] * 2)
print(store.state_hash.hex())
"""


@pytest.mark.slow
def test_nothing_depends_on_how_python_hashes() -> None:
    hashes = {
        subprocess.run(
            [sys.executable, "-c", PROGRAM], cwd=ROOT, check=True, capture_output=True,
            env={"PYTHONHASHSEED": seed, "PYTHONPATH": str(ROOT)}, timeout=60,
        ).stdout
        for seed in ("1", "2", "77")
    }  # fmt: skip
    assert len(hashes) == 1
