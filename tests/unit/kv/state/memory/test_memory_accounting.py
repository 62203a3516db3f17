"""Dataset size and `maxmemory` are the same however a store reached its state."""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.kv.catalog.opcodes import (
    GROWING_OPCODES,
    INTERNAL_ERROR,
    OK,
    OUT_OF_MEMORY,
    WRITE_OPCODES,
    Command,
    ErrorReply,
    Opcode,
)
from raftkv.kv.snapshot.loader import SnapshotLoader
from raftkv.kv.state.memory.memory_accounting import UNLIMITED, bytes_of
from raftkv.kv.store import KvStore
from raftkv.server.command_table import CommandSpec
from tests.support.kv.commands import multi
from tests.support.kv.driver import apply, check_invariants, reload
from tests.support.server.command_table import PARSED, request_for

SET, DEL = int(Opcode.SET), int(Opcode.DEL)
FULL = ErrorReply(OUT_OF_MEMORY)
ABORTED = ErrorReply(f"EXECABORT Transaction discarded because of: {OUT_OF_MEMORY}")


def limit(store: KvStore, bytes_max: int) -> None:
    assert apply(store, [(int(Opcode.LIMIT_DATASET), bytes_max)]) == [OK]


def full_store(bytes_over: int = 1) -> KvStore:
    """A store with one string and one list whose limit is exceeded."""
    store = KvStore()
    push = (int(Opcode.LIST_PUSH), b"list", 1, 0, b"element")
    apply(store, [(SET, b"key", b"value"), push])
    limit(store, store.dataset.used - bytes_over)
    return store


# ---------------------------------------------------------------- the formula


@pytest.mark.parametrize(
    ("commands", "size"),
    [
        ([], 0),
        ([(SET, b"key", b"value")], 3 + 5 + 290),
        ([(SET, b"key", b"value"), (SET, b"key", b"")], 3 + 290),
        ([(SET, b"key", b"value"), (DEL, b"key")], 0),
        ([(SET, b"key", b"value"), (int(Opcode.FLUSH),)], 0),
        ([(int(Opcode.SET_WITH), b"k", b"v", 0, 60_000, None, b"set")], 1 + 1 + 290 + 112),
        ([(int(Opcode.HSET), b"k", 0, b"field", b"value")], 1 + 10 + 170 + 290),
        ([(int(Opcode.LIST_PUSH), b"k", 0, 0, b"ab", b"c")], 1 + 3 + 2 * 42 + 290),
        ([(int(Opcode.ZADD), b"k", 0, b"1", b"ab")], 1 + 2 + 220 + 290),
    ],
)
def test_dataset_bytes_match_the_expected_key_size(commands: list[Command], size: int) -> None:
    one_by_one, together = KvStore(), KvStore()
    for command in commands:
        apply(one_by_one, [command])
    apply(together, commands)
    for store in (one_by_one, together, reload(together)):
        assert store.dataset.used == size
        check_invariants(store)


def test_memory_usage_says_what_a_key_counts_for() -> None:
    store = full_store()
    sizes = [store.execute((int(Opcode.MEMORY_USAGE), key)) for key in (b"key", b"list")]
    assert sizes == [bytes_of(b"key", b"value", 0), 4 + 7 + 42 + 290]
    assert sum(sizes) == store.dataset.used  # type: ignore[arg-type]


def test_dataset_bytes_are_correct_after_rollback_and_expiry() -> None:
    store = KvStore()
    apply(store, [(int(Opcode.SET_WITH), b"mortal", b"v", 0, 50, None, b"set")], at_ms=100)
    apply(store, [(SET, b"other", b"v")], at_ms=100)
    # Fails midway, after some writes and a flush.
    broken = multi((SET, b"new", b"v"), (int(Opcode.FLUSH),), (SET, b"x", 5), (DEL, b"other"))
    assert apply(store, [broken], at_ms=100) == [INTERNAL_ERROR]
    check_invariants(store)
    assert store.dataset.used == 2 * 290 + 112 + 7 + 6
    apply(store, [], at_ms=150)
    assert store.dataset.used == 290 + 6
    check_invariants(store)


# ------------------------------------------------------------------ the limit


def test_growing_writes_get_oom_and_change_nothing() -> None:
    store = full_store()
    revision, before = store.revision, store.dataset.used
    commands: list[Command] = [
        (SET, b"key", b"v"),
        (SET, b"new", b"v"),
        (SET, b"newer", b"v"),
        (int(Opcode.INCRBY), b"n", 1),
        (int(Opcode.LMOVE), b"list", b"other", 0, 0),
    ]
    assert apply(store, commands) == [FULL] * 5
    assert (store.revision, store.dataset.used) == (revision, before)
    check_invariants(store)


def test_dataset_exactly_at_the_limit_is_not_full() -> None:
    store = full_store(bytes_over=0)
    assert not store.dataset_is_full
    # The first exceeds the limit; later ones are refused, even in a run of SETs.
    commands = [(SET, b"key", b"longer value"), (SET, b"key", b"v"), (SET, b"key", b"v")]
    assert apply(store, commands) == [OK, FULL, FULL]
    assert store.dataset_is_full


def test_deleting_or_lifting_the_limit_allows_writes_again() -> None:
    store = full_store()
    assert apply(store, [(SET, b"a", b""), (DEL, b"list"), (SET, b"a", b"")]) == [FULL, 1, OK]
    limit(store, 0)
    assert apply(store, [(SET, b"big", b"x" * 10_000)]) == [OK]
    assert store._keyspace.dataset.bound == UNLIMITED


def test_reads_and_pops_and_deadlines_are_never_refused() -> None:
    store = full_store()
    commands: list[Command] = [
        (int(Opcode.GET), b"key"),
        (int(Opcode.EXPIRE), b"key", 60_000, None, 0, b"expire"),
        (int(Opcode.LIST_POP), b"list", 0, None),
        (int(Opcode.RENAME), b"key", b"other"),
    ]
    assert apply(store, commands) == [b"value", 1, b"element", OK]


def test_a_transaction_is_refused_as_a_whole() -> None:
    store = full_store()
    revision = store.revision
    grows = multi((DEL, b"list"), (SET, b"a", b"1"))
    assert apply(store, [grows, multi((DEL, b"none"), (int(Opcode.GET), b"key"))]) == [
        ABORTED,
        [0, b"value"],
    ]
    assert store.revision == revision
    branches: list[Any] = [1, 3, SET, b"a", b"1", 1, 2, DEL, b"list"]
    compare = (b"key", 1, 0, 0)  # EXISTS = 0, which does not hold
    txn = (int(Opcode.TXN), 1, *compare, *branches)
    assert apply(store, [txn]) == [[0, [1], revision + 1]]
    limit(store, 1)
    assert apply(store, [(int(Opcode.TXN), 0, *branches)]) == [ABORTED]


def test_failed_watch_takes_precedence_over_oom() -> None:
    store = full_store()
    (result,) = apply(store, [(int(Opcode.EXEC), 1, b"key", 99, 1, 3, SET, b"a", b"1")])
    assert result == []


@pytest.mark.parametrize("bytes_max", [-1, None, b"5"])
def test_invalid_limit_is_rejected(bytes_max: object) -> None:
    store = KvStore()
    assert apply(store, [(int(Opcode.LIMIT_DATASET), bytes_max)]) == [INTERNAL_ERROR]
    assert store.dataset.maxmemory == 0


def test_limit_is_enforced_after_loading_a_snapshot() -> None:
    store = full_store()
    restored = reload(store)
    assert restored.dataset.maxmemory == store.dataset.maxmemory
    for each in (store, restored):
        assert apply(each, [(SET, b"a", b"1")]) == [FULL]
    assert restored.state_hash == store.state_hash


def test_limit_cannot_be_set_in_a_transaction() -> None:
    store = KvStore()
    assert apply(store, [multi((int(Opcode.LIMIT_DATASET), 5))]) == [INTERNAL_ERROR]


def test_snapshot_with_wrong_dataset_bytes_is_rejected() -> None:
    store = full_store()
    pieces = list(store.start_snapshot().slices())
    store._keyspace.dataset.used += 1
    loader = SnapshotLoader()
    for piece in [next(store.start_snapshot().slices()), *pieces[1:]]:
        loader.feed(piece)
    with pytest.raises(Exception, match="dataset bytes, expected"):
        loader.finish()


@pytest.mark.parametrize("spec", PARSED, ids=lambda spec: spec.name)
def test_the_commands_that_are_refused_are_those_of_redis(spec: CommandSpec) -> None:
    from raftkv.config.schema import Limits

    for request in request_for(spec):
        opcode = spec.parse(request, Limits())[0]
        if opcode == Opcode.EVAL:
            # These refuse their inner commands that would add data.
            continue
        if "blocking" not in spec.flags or spec.name in ("blmove", "brpoplpush"):
            stores = opcode in (Opcode.SORT_STORE, Opcode.GEOSEARCHSTORE, Opcode.FT_CREATE)
            assert (opcode in GROWING_OPCODES) == (spec.grows or stores), spec.name
    assert GROWING_OPCODES <= WRITE_OPCODES
