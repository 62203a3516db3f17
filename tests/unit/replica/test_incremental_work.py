"""Sliced reads take turns, and each gets its reply."""

from __future__ import annotations

from collections.abc import Generator

from raftkv.kv.apply.batch_codec import encode_batch
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.store import KvStore
from raftkv.replica.incremental_work import IncrementalWork
from raftkv.seams import SHUTTING_DOWN
from tests.support.replica.fakes import FakeCompletion


def quorum_view(slices: int, result: object) -> Generator[None, None, object]:
    for _ in range(slices):
        yield
    return result


def test_reads_take_turns() -> None:
    slices = IncrementalWork()
    long, short = FakeCompletion(), FakeCompletion()
    slices.add(quorum_view(3, "long"), long)
    slices.add(quorum_view(1, "short"), short)
    turns = 0
    while not short.answers:
        slices.run_one()
        turns += 1
    assert not long.answers, "the short one does not wait for the long one"
    assert turns <= 4
    while slices.pending:
        slices.run_one()
    assert (long.answer, short.answer) == (["long"], ["short"])


def test_a_store_is_freed_beside_reads() -> None:
    slices = IncrementalWork()
    store = KvStore()
    commands = [(Opcode.SET, b"key%d" % number, b"value") for number in range(5000)]
    store.apply(1, encode_batch(1, 1, 1, commands))
    completion = FakeCompletion()
    slices.retire(store)
    slices.add(quorum_view(1, "read"), completion)
    turns = 0
    while slices.pending:
        slices.run_one()
        turns += 1
    assert completion.answer == ["read"]
    assert turns > 1


def test_a_store_is_kept_until_nothing_of_it_is_read() -> None:
    slices = IncrementalWork()
    store = KvStore()
    fields = [arg for number in range(5000) for arg in (b"%d" % number, b"v")]
    store.apply(1, encode_batch(1, 1, 1, [(int(Opcode.HSET), b"h", 0, *fields)]))
    state_snapshot = store.start_snapshot()
    slices.retire(store)
    for _ in range(20):
        slices.run_one()
    assert slices.pending
    state_snapshot.close()
    turns = 0
    while slices.pending:
        slices.run_one()
        turns += 1
    assert turns > 1


def test_unfinished_reads_fail_on_close() -> None:
    slices = IncrementalWork()
    completion = FakeCompletion()
    closed: list[str] = []

    def read() -> Generator[None, None, object]:
        try:
            yield
        finally:
            closed.append("closed")
        return None

    slices.add(read(), completion)
    slices.run_one()
    slices.close(SHUTTING_DOWN)
    assert completion.answer == SHUTTING_DOWN
    assert closed == ["closed"]
    assert not slices.pending
