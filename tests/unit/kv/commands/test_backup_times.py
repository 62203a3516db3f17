"""The times of the newest backup and of the archive, in the log and in snapshots."""

from __future__ import annotations

import pytest

from raftkv.errors import ProtocolError
from raftkv.kv.apply.batch_codec import encode_batch
from raftkv.kv.catalog.opcodes import INTERNAL_ERROR, Opcode
from raftkv.kv.state.savepoints import Savepoint
from raftkv.kv.store import KvStore
from tests.support.kv.driver import apply, load_snapshot, reload, snapshot_bytes
from tests.support.repo import GOLDEN

DONE, CONFIGURE, SET_LEVEL = map(int, (Opcode.BACKUP_DONE, Opcode.CONFIGURE, Opcode.SET_LEVEL))
COMMANDS = [
    *((SET_LEVEL, 5), (DONE, 0, 70), (DONE, 1, 80)),
    *((CONFIGURE, 1, b"maxmemory", b"2000"), (CONFIGURE, 2, b"maxmemory", b"0")),
]


def golden(name):
    return (GOLDEN / "kv" / name).read_bytes()


@pytest.fixture
def store():
    store = KvStore()
    assert store.apply(1, golden("batch-2-backups.bin")) == ["OK"] * len(COMMANDS)
    return store


def test_the_entry_and_the_snapshot_are_those_of_the_golden_files(store):
    assert encode_batch(100, 0, 0, COMMANDS) == golden("batch-2-backups.bin")
    assert snapshot_bytes(store) == golden("image-5-backups.bin")
    again = load_snapshot(golden("image-5-backups.bin"))
    assert (again.backup_times, again.settings) == ((70, 80), {b"maxmemory": (b"0", b"2000", b"0")})


def test_a_time_moves_neither_backwards_nor_into_the_future_and_takes_no_revision(store):
    apply(store, [(DONE, 0, 69), (DONE, 1, 10**17)], at_ms=200)
    assert store.backup_times == (70, 200)
    assert (store.revision, store.history.change_count) == (0, 0)


@pytest.mark.parametrize("operands", [(2, 90), (-1, 90), (0, b"90"), (0, 90.5), (0,)])
def test_a_malformed_entry_changes_nothing(store, operands):
    assert apply(store, [(DONE, *operands)]) == [INTERNAL_ERROR]
    assert store.backup_times == (70, 80)


def test_a_snapshot_has_the_times_of_its_start(store):
    snapshot = store.start_snapshot()
    apply(store, [(DONE, 0, 90)])
    assert load_snapshot(b"".join(snapshot.slices())).backup_times == (70, 80)


def test_a_dry_run_leaves_no_time(store):
    savepoint = Savepoint(store._keyspace, (200, 0, 0))
    store._handlers[DONE](store._keyspace, (DONE, 0, 150))
    savepoint.roll_back()
    assert store.backup_times == (70, 80)


def test_a_new_cluster_remembers_which_reports_to_expect():
    store = KvStore()
    apply(store, [(SET_LEVEL, 7), (DONE, 0, 70)], at_ms=100)
    store.begin_again(1 << 40)
    store = reload(store)
    assert store.backup_times == (1, 0)
    assert store.backup_times.reported() == (0, 0)
    apply(store, [(DONE, 0, 150)], at_ms=200)
    assert store.backup_times.reported() == (150, 0)


def test_a_store_of_version_4_keeps_its_settings_across_the_switch():
    store = load_snapshot(golden("image-4-limits.bin"))
    settings = store.settings
    apply(store, [(SET_LEVEL, 5), (DONE, 1, 80)], at_ms=100)
    assert (reload(store).backup_times, reload(store).settings) == ((0, 80), settings)


@pytest.mark.parametrize(
    ("old", "new", "words"),
    [(b"\x92FP", b"\x92F\x7f", "in the future"), (b"level\x05", b"level\x04", "piece kind 11")],
)
def test_a_damaged_snapshot_is_refused(old, new, words):
    with pytest.raises(ProtocolError, match=words):
        load_snapshot(golden("image-5-backups.bin").replace(old, new))
