"""The capacity in frames, in the log and in snapshots."""

import pytest

from raftkv.errors import ProtocolError
from raftkv.kv.apply.batch_codec import encode_batch
from raftkv.kv.catalog.opcodes import INTERNAL_ERROR, OK, OUT_OF_MEMORY, ErrorReply, Opcode
from raftkv.kv.state.savepoints import Savepoint
from raftkv.replica.memory.capacity import decode_capacity, encode_capacity
from raftkv.replica.writes.witness_store import WitnessStore
from tests.support.kv.commands import multi, parsed
from tests.support.kv.driver import apply, load_snapshot, snapshot_bytes, store_at
from tests.support.repo import GOLDEN

LIMIT, SET = int(Opcode.LIMIT_MEMORY), (int(Opcode.SET), b"k", b"v")
EXPIRE = parsed("EXPIRE k 9")
COMMANDS = [SET, (LIMIT, 100)]
FULL = ErrorReply(OUT_OF_MEMORY)


def full_store():
    store = store_at(6)
    assert apply(store, COMMANDS) == [OK, OK]
    return store


def test_the_frames_are_those_of_the_golden_file():
    bodies = [*map(bytes.fromhex, (GOLDEN / "peer-memory-v6.txt").read_text().splitlines()[1:])]
    assert [*map(decode_capacity, bodies)] == [0, 5 << 30]
    assert [*map(encode_capacity, (0, 5 << 30))] == bodies


@pytest.mark.parametrize("body", [b"", b"\x90", b"\x91\xff", b"\x91\xcf" + b"\xff" * 8])
def test_an_invalid_frame_is_refused(body):
    with pytest.raises(ProtocolError):
        decode_capacity(body)


def test_the_entry_and_the_snapshot_are_those_of_the_golden_files():
    assert encode_batch(0, 0, 0, COMMANDS) == (GOLDEN / "kv/batch-2-capacity.bin").read_bytes()
    image = (GOLDEN / "kv/image-5-capacity.bin").read_bytes()
    assert snapshot_bytes(full_store()) == image
    assert apply(load_snapshot(image), [SET]) == [FULL]


def test_the_ceiling_is_that_of_the_golden_files():
    commands, store = [SET, (LIMIT, 100, 300)], store_at(7)
    assert encode_batch(0, 0, 0, commands) == (GOLDEN / "kv/batch-2-ceiling.bin").read_bytes()
    assert apply(store, commands) == [OK, OK]
    image = (GOLDEN / "kv/image-5-ceiling.bin").read_bytes()
    assert snapshot_bytes(store) == image
    assert apply(load_snapshot(image), [EXPIRE]) == [FULL]
    store.begin_again(1000)
    assert apply(store, [EXPIRE]) == [1]


def test_a_full_store_of_version_6_has_no_ceiling_until_one_is_logged():
    store = load_snapshot((GOLDEN / "kv/image-5-capacity.bin").read_bytes())
    persist = parsed("PERSIST k")
    assert apply(store, [EXPIRE, persist, (int(Opcode.SET_LEVEL), 7), EXPIRE, persist])[3] == 1
    assert apply(store, [(LIMIT, 100, 300), EXPIRE, (LIMIT, 0), EXPIRE]) == [OK, FULL, OK, 1]


@pytest.mark.parametrize(
    ("version", "command"),
    [
        *((6, (LIMIT, -1)), (6, (LIMIT, b"1")), (6, multi((LIMIT, 1)))),
        *((7, (LIMIT, 1, 0)), (7, (LIMIT, 1, b"2")), (7, (LIMIT, 1, 2, 3))),
    ],
)
def test_an_invalid_entry_changes_nothing(version, command):
    store = store_at(version)
    assert (apply(store, [command]), store.dataset.capacity) == ([INTERNAL_ERROR], 0)


def test_the_lower_of_maxmemory_and_the_capacity_holds():
    store, maxmemory = full_store(), (int(Opcode.CONFIGURE), 1, b"maxmemory")
    assert apply(store, [(*maxmemory, b"9000"), SET, (LIMIT, 0), SET]) == [OK, FULL, OK, OK]
    assert apply(store, [(*maxmemory, b"100"), (LIMIT, 9000), SET]) == [OK, OK, FULL]


def test_capacity_survives_a_dry_run_and_on_a_witness_but_not_in_a_new_cluster():
    store = full_store()
    savepoint = Savepoint(store._keyspace, (0, 0, 0))
    store._keyspace.dataset.set_capacity(0)
    savepoint.roll_back()
    assert store.dataset.limit == WitnessStore.of(store).dataset.limit == 100
    store.begin_again(1000)
    assert apply(store, [SET]) == [OK]
