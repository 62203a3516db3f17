"""Reading a data directory whose log cannot be repaired by truncation."""

import pytest

from raftkv.errors import DamagedDataError, RaftKvError
from raftkv.replica.offline import data_dir_reader
from raftkv.storage.disk import RealDisk
from raftkv.storage.identity import Identity, save_identity


def test_damage_that_stays_after_a_cut_ends_the_attempt(tmp_path, monkeypatch):
    save_identity(RealDisk(str(tmp_path)), Identity(cluster_id="c", node_id="n1", disk_id="d"))
    segments = tmp_path / "wal"
    segments.mkdir()
    (segments / "1.segment").write_bytes(b"x" * 100)
    tries = []

    def recover(disk, _identity):
        tries.append(disk)
        raise DamagedDataError(disk.path("wal/1.segment"), 50, "a frame is missing")

    monkeypatch.setattr(data_dir_reader, "_recover", recover)
    found = data_dir_reader.read_data_dir(str(tmp_path))
    assert (found.node_id, found.damage, found.store.key_count) == ("n1", "a frame is missing", 0)
    assert len(tries) == 2
    assert (segments / "1.segment").read_bytes() == b"x" * 100


def test_another_directory_is_named(tmp_path):
    with pytest.raises(RaftKvError, match="is not a node's data directory"):
        data_dir_reader.read_data_dir(str(tmp_path))
