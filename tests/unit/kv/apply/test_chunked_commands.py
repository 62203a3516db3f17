"""Chunked commands: splitting, reassembly and expiry."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.kv.apply.batch_codec import decode_batch, encode_batch
from raftkv.kv.apply.chunked_commands import (
    INCOMPLETE,
    KEPT_MAX,
    KEPT_MS,
    TOO_LATE,
    cut,
    cut_effects,
    execute_whole,
)
from raftkv.kv.catalog.opcodes import INTERNAL_ERROR, ErrorReply, Opcode
from raftkv.kv.store import KvStore
from raftkv.replica.writes.witness_store import WitnessStore
from tests.support.kv.commands import parsed, set_to
from tests.support.kv.driver import (
    apply,
    apply_scripts,
    load_snapshot,
    reload,
    scripting,
    snapshot_bytes,
    store_at,
)
from tests.support.repo import GOLDEN

WORDS = st.one_of(st.integers(0, 1 << 40), st.none(), st.binary(max_size=40))


class Node:
    """A store that applies one entry at a time."""

    def __init__(self) -> None:
        self.store = KvStore()
        self.now_ms = 1000

    def take(self, *commands: tuple[Any, ...]) -> list[Any]:
        index = self.store.applied_index + 1
        return self.store.apply(index, encode_batch(self.now_ms, self.now_ms, index, commands))


def whole(number: int) -> tuple[int, int]:
    return (int(Opcode.WHOLE), number)


@given(words=st.lists(WORDS, max_size=8), bytes_max=st.integers(1, 20))
def test_chunked_command_is_reassembled_unchanged(words: list[Any], bytes_max: int) -> None:
    seen = []
    node = Node()
    command = (int(Opcode.SET), *words)
    parts = list(cut(command, 7, lambda: bytes_max))
    for part in parts:
        given = [word for word in part[3:] if type(word) is bytes]
        assert sum(map(len, given)) <= bytes_max
        node.take(part)
    node.store._handlers[int(Opcode.SET)] = lambda _, given: seen.append(given)
    execute_whole(node.store._keyspace, whole(7))
    assert seen == [command]
    assert not node.store._keyspace.system.chunks


def test_the_parts_of_a_whole_command_are_freed_in_slices() -> None:
    node = Node()
    node.take(*cut(set_to(b"x" * 3000), 7, lambda: 30), whole(7))
    assert len(list(iter(node.store.free_slice, False))) > 10
    assert not node.store._keyspace.lazy_free.command_chunks


def test_other_writes_are_executed_between_chunks() -> None:
    node = Node()
    first, *rest = cut(set_to(b"x" * 100), 7, lambda: 30)
    node.take(first)
    assert node.take(set_to(b"other")) == ["OK"]
    for part in rest:
        assert node.take(part) == ["OK"]
    assert node.store.execute((int(Opcode.GET), b"k")) == b"other"
    revision = node.store.revision
    assert node.take(whole(7)) == ["OK"]
    assert node.store.revision == revision + 1
    assert node.store.execute((int(Opcode.GET), b"k")) == b"x" * 100


def test_chunked_command_survives_a_snapshot_between_chunks() -> None:
    node = Node()
    for number in (7, 3):
        parts = list(cut(set_to(b"x" * 100, b"%d" % number), number, lambda: 30))
        node.take(*parts[:-1])
    copy = Node()
    copy.store = reload(node.store)
    assert snapshot_bytes(copy.store) == snapshot_bytes(node.store)
    for one in (node, copy):
        one.take(parts[-1])
        assert one.take(whole(3)) == ["OK"]
    assert node.store.state_hash == copy.store.state_hash
    assert copy.store.execute((int(Opcode.GET), b"3")) == b"x" * 100


def test_unfinished_chunked_command_expires() -> None:
    node = Node()
    node.take(*cut(set_to(b"x" * 100), 7, lambda: 30))
    node.now_ms += KEPT_MS - 1
    node.take()
    assert node.store._keyspace.system.chunks
    node.now_ms += 1
    assert node.take(whole(7)) == [ErrorReply(TOO_LATE)]
    assert not node.store._keyspace.system.chunks
    assert node.store.execute((int(Opcode.GET), b"k")) is None


def test_oldest_unfinished_command_is_dropped_at_the_limit() -> None:
    node = Node()
    for number in range(KEPT_MAX + 1):
        node.take(*cut(set_to(b"x"), number, lambda: 30))
    assert len(node.store._keyspace.system.chunks) == KEPT_MAX
    assert node.take(whole(0)) == [ErrorReply(TOO_LATE)]
    assert node.take(whole(KEPT_MAX)) == ["OK"]


@pytest.mark.parametrize(
    "opcode", [Opcode.PART, Opcode.WHOLE, Opcode.EVAL, Opcode.CHECKPOINT], ids=str
)
def test_chunked_command_with_an_unsupported_opcode_changes_nothing(opcode: Opcode) -> None:
    node = Node()
    node.take(set_to(b"before"))
    node.take(*cut((int(opcode), 1, b"x"), 7, lambda: 30))
    assert node.take(whole(7)) == [INTERNAL_ERROR]
    assert node.store.execute((int(Opcode.GET), b"k")) == b"before"
    assert node.store.alarms


def test_a_full_dataset_takes_no_large_value() -> None:
    node = Node()
    node.take(set_to(b"x" * 100), (int(Opcode.LIMIT_DATASET), 1))
    node.take(*cut(set_to(b"y" * 100), 7, lambda: 30))
    (reply,) = node.take(whole(7))
    assert isinstance(reply, ErrorReply)
    assert reply.message.startswith("OOM")


def test_a_part_that_does_not_follow_ends_the_command() -> None:
    node = Node()
    first, *_ = cut(set_to(b"x" * 100), 7, lambda: 30)
    node.take(first)
    assert node.take((int(Opcode.PART), 7, 0, b"too short")) == [INTERNAL_ERROR]
    assert node.take(whole(7)) == [ErrorReply(TOO_LATE)]


@pytest.mark.parametrize("lost", range(3))
@pytest.mark.parametrize("members", [[b"%04d" % number for number in range(6)], [b"x" * 24]])
def test_a_command_that_lacks_a_chunk_is_refused_in_a_dry_run_and_in_apply(members, lost) -> None:
    node = Node()
    node.store = store_at()
    parts = list(cut((int(Opcode.SADD), b"s", *members), 7, lambda: 10))
    assert len(parts) == 3
    node.take(*parts[:lost], *parts[lost + 1 :])
    commands = [(*whole(7), 3), parsed("EVAL \"return redis.call('EXISTS', 's')\" 0")]
    refusal, exists = apply_scripts(node.store, scripting(), (1000, 1000, 0), commands)
    assert refusal in (ErrorReply(INCOMPLETE), ErrorReply(TOO_LATE))
    assert (exists, node.store.status.key_count, node.store.status.has_incomplete_command) == (
        0,
        0,
        False,
    )


@pytest.mark.parametrize("sent", [2, 3])
def test_a_witness_executes_only_a_whole_command(sent) -> None:
    node = Node()
    node.store = WitnessStore.of(store_at())
    parts = list(cut((int(Opcode.ACL_SETUSER), b"ada", b"on", b"~a*", b"~b*"), 7, lambda: 5))
    assert len(parts) == 3
    node.take(*parts[:sent], (*whole(7), 3))
    assert (b"ada" in node.store.users.by_name) == (sent == 3)


EFFECTS = (int(Opcode.SCRIPTED), b"\xc0", 2, 3, *set_to(b"v" * 50, b"a"), 3, *set_to(b"w", b"b"))


def test_chunks_of_effects_are_those_of_the_golden_files() -> None:
    first, *rest = cut_effects(EFFECTS, 7, 80)
    assert encode_batch(0, 0, 0, [first]) == (GOLDEN / "kv/batch-2-effects.bin").read_bytes()
    store, image = store_at(9), (GOLDEN / "kv/image-5-effects.bin").read_bytes()
    apply(store, [first])
    assert snapshot_bytes(store) == image
    stores = [store, load_snapshot(image), WitnessStore.of(store)]
    for one in stores:
        for chunk in (*rest, (*whole(7), 1 + len(rest))):
            apply(one, [chunk])
        assert not one._keyspace.system.chunks
    assert [one.status.key_count for one in stores] == [2, 2, 0]
    assert stores[0].state_hash == stores[1].state_hash


def test_a_chunk_of_effects_expires_neither_keys_nor_sessions() -> None:
    store = store_at(9)
    apply(store, [parsed("SET k v PX 1"), (int(Opcode.SESSION_OPEN), 1000)])
    chunk = next(cut_effects(EFFECTS, 7, 80))
    batch = decode_batch(encode_batch(5000, 5000, 0, [chunk]))
    assert store.commands_up_to(batch, store.revision) == 1
    apply(store, [chunk], at_ms=5000)
    assert store.held(b"k") is not None
    assert store._keyspace.system.sessions.by_id


def test_the_effects_of_one_script_are_kept_beside_the_requests() -> None:
    store = store_at(9)
    for number in range(KEPT_MAX):
        apply(store, [next(cut(set_to(b"v" * 50), number, lambda: 10))])
    for number in (100, 101):
        apply(store, [next(cut_effects(EFFECTS, number, 80))])
    for one in (store, reload(store), WitnessStore.of(store)):
        assert [*one._keyspace.system.chunks] == [*range(KEPT_MAX), 101]


def test_empty_arguments_do_not_overfill_a_chunk_of_effects() -> None:
    chunks = cut_effects((int(Opcode.SCRIPTED), *[b""] * 1000), 7, 100)
    assert max(len(encode_batch(0, 0, 0, [chunk])) for chunk in chunks) < 100


def test_only_long_arguments_of_effects_are_copied() -> None:
    short, long = bytes(300), bytes(301)
    chunks = [*cut_effects((int(Opcode.SCRIPTED), short, long), 7, 100, 300)]
    assert chunks[0][-1] is short
    assert [len(chunk[-1]) for chunk in chunks] == [300, 100, 100, 100, 1]
