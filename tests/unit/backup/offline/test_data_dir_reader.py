"""Reading the keys of a stopped node, or saying why they cannot be read."""

import pytest

from raftkv.backup.offline.data_dir_reader import read_data_dir
from raftkv.errors import DamagedDataError, RaftKvError
from raftkv.storage.disk import RealDisk
from tests.support.replica.directories import write_directory


def test_a_log_without_anything_readable_gives_no_keys_and_stays(tmp_path):
    write_directory(RealDisk(str(tmp_path)), "a", "11")
    (segment,) = (tmp_path / "wal").iterdir()
    segment.write_bytes(b"x" * 100)
    found = read_data_dir(str(tmp_path))
    assert (found.node_id, found.damage, found.store.status.key_count) == (
        "a",
        "the file is truncated",
        0,
    )
    assert segment.read_bytes() == b"x" * 100


def test_a_damaged_snapshot_that_nothing_replaces_is_an_error(tmp_path):
    write_directory(RealDisk(str(tmp_path)), "a", "111", snapshots=[2], base=2)
    (snapshot,) = (tmp_path / "snapshots").iterdir()
    snapshot.write_bytes(snapshot.read_bytes()[:-1])
    with pytest.raises(DamagedDataError, match=snapshot.name):
        read_data_dir(str(tmp_path))


def test_a_witness_is_refused(tmp_path):
    write_directory(RealDisk(str(tmp_path)), "w", "11")
    with pytest.raises(RaftKvError, match="a witness, which holds no keys"):
        read_data_dir(str(tmp_path))


def test_another_directory_is_named(tmp_path):
    with pytest.raises(RaftKvError, match="is not a node's data directory"):
        read_data_dir(str(tmp_path))
