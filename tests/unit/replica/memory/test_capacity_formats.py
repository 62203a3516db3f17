"""The capacity in frames, in the log and in snapshots."""

import pytest

from raftkv.errors import ProtocolError
from raftkv.kv.apply.batch_codec import encode_batch
from raftkv.kv.catalog.opcodes import INTERNAL_ERROR, OK, OUT_OF_MEMORY, ErrorReply, Opcode
from raftkv.kv.state.savepoints import Savepoint
from raftkv.replica.memory import frames
from raftkv.replica.writes.witness_store import WitnessStore
from tests.support.kv.commands import multi
from tests.support.kv.driver import apply, load_snapshot, snapshot_bytes, store_at
from tests.support.repo import GOLDEN

LIMIT, SET = int(Opcode.LIMIT_MEMORY), (int(Opcode.SET), b"k", b"v")
COMMANDS = [SET, (LIMIT, 100)]
FULL = ErrorReply(OUT_OF_MEMORY)


def full_store():
    store = store_at(6)
    assert apply(store, COMMANDS) == [OK, OK]
    return store


def test_the_frames_are_those_of_the_golden_file():
    bodies = [*map(bytes.fromhex, (GOLDEN / "peer-memory-v6.txt").read_text().splitlines()[1:])]
    assert [*map(frames.decode, bodies)] == [0, 5 << 30]
    assert [*map(frames.encode, (0, 5 << 30))] == bodies


@pytest.mark.parametrize("body", [b"", b"\x90", b"\x91\xff", b"\x91\xcf" + b"\xff" * 8])
def test_an_invalid_frame_is_refused(body):
    with pytest.raises(ProtocolError):
        frames.decode(body)


def test_the_entry_and_the_snapshot_are_those_of_the_golden_files():
    assert encode_batch(0, 0, 0, COMMANDS) == (GOLDEN / "kv/batch-2-capacity.bin").read_bytes()
    image = (GOLDEN / "kv/image-5-capacity.bin").read_bytes()
    assert snapshot_bytes(full_store()) == image
    assert apply(load_snapshot(image), [SET]) == [FULL]


@pytest.mark.parametrize(
    ("version", "command"),
    [(5, (LIMIT, 1)), (6, (LIMIT, -1)), (6, (LIMIT, b"1")), (6, multi((LIMIT, 1)))],
)
def test_an_invalid_entry_changes_nothing(version, command):
    store = store_at(version)
    assert (apply(store, [command]), store.capacity_bytes) == ([INTERNAL_ERROR], 0)


def test_the_lower_of_maxmemory_and_the_capacity_holds():
    store, maxmemory = full_store(), (int(Opcode.CONFIGURE), 1, b"maxmemory")
    assert apply(store, [(*maxmemory, b"9000"), SET, (LIMIT, 0), SET]) == [OK, FULL, OK, OK]
    assert apply(store, [(*maxmemory, b"100"), (LIMIT, 9000), SET]) == [OK, OK, FULL]


def test_a_dry_run_and_a_witness_keep_it_but_a_new_cluster_does_not():
    store = full_store()
    savepoint = Savepoint(store._keyspace, (0, 0, 0))
    store._keyspace.dataset.set_capacity(0)
    savepoint.roll_back()
    assert store.limit_bytes == WitnessStore.of(store).limit_bytes == 100
    store.begin_again(1000, 6)
    assert apply(store, [SET]) == [OK]
