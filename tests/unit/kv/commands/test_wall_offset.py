"""The offset between log time and wall time, in the log and in snapshots."""

import pytest

from raftkv.errors import ProtocolError
from raftkv.kv.apply.batch_codec import encode_batch
from raftkv.kv.catalog.opcodes import INTERNAL_ERROR, OK, Opcode
from raftkv.kv.state.savepoints import Savepoint
from raftkv.replica.writes.witness_store import WitnessStore
from tests.support.kv.commands import multi
from tests.support.kv.driver import apply, load_snapshot, snapshot_bytes, store_at
from tests.support.repo import GOLDEN

STEP = int(Opcode.SET_WALL_OFFSET)
BACK = (STEP, -3_600_000)


def stepped_store():
    store = store_at(9)
    assert store.apply(store.applied_index + 1, encode_batch(1 << 41, 0, 0, [BACK])) == [OK]
    return store


def test_the_entry_and_the_snapshot_are_those_of_the_golden_files():
    assert encode_batch(0, 0, 0, [BACK]) == (GOLDEN / "kv/batch-2-wall-offset.bin").read_bytes()
    image = (GOLDEN / "kv/image-5-wall-offset.bin").read_bytes()
    assert snapshot_bytes(stepped_store()) == image
    assert load_snapshot(image).wall_offset_ms == BACK[1]


def test_only_a_change_of_the_offset_counts_as_a_step():
    store, times = store_at(9), []
    for time_ms, command in enumerate((BACK, BACK, (STEP, 0)), 1 << 41):
        store.apply(store.applied_index + 1, encode_batch(time_ms, 0, 0, [command]))
        times.append(load_snapshot(snapshot_bytes(store)).wall_stepped_ms - (1 << 41))
    assert times == [0, 0, 2]


def test_a_snapshot_holds_the_offset_only_while_it_is_not_zero():
    store = stepped_store()
    assert apply(store, [(STEP, 0)]) == [OK]
    assert b"wall_offset_ms" not in snapshot_bytes(store)


def test_a_snapshot_of_version_8_has_no_offset():
    store = store_at(8)
    store._keyspace.set_wall_offset(1)
    with pytest.raises(ProtocolError, match="offset"):
        load_snapshot(snapshot_bytes(store))


@pytest.mark.parametrize("command", [(STEP,), (STEP, b"1"), (STEP, 1 << 49), multi((STEP, 1))])
def test_an_invalid_entry_changes_nothing(command):
    store = stepped_store()
    assert (apply(store, [command]), store.wall_offset_ms) == ([INTERNAL_ERROR], BACK[1])


def test_the_offset_survives_a_dry_run_and_on_a_witness():
    store = stepped_store()
    savepoint = Savepoint(store._keyspace, (0, 0, 0))
    store._keyspace.set_wall_offset(5)
    savepoint.roll_back()
    witness = WitnessStore.of(store)
    assert store.wall_offset_ms == witness.wall_offset_ms == BACK[1]
    assert store.wall_stepped_ms == witness.wall_stepped_ms == 1 << 41
    apply(witness, [(STEP, 7)])
    assert witness.wall_offset_ms == 7
