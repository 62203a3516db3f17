"""Reading as much of a damaged data directory as possible, without changing it."""

import pytest

from raftkv.backup.offline.survey import survey
from raftkv.errors import DamagedDataError
from raftkv.storage import snapshot_format
from tests.support.cases import first_short
from tests.support.replica.directories import write_directory
from tests.support.storage.crashing_disk import CrashingDisk

TERMS = "1" * 10 + "2" * 14


def node(**options):
    return write_directory(CrashingDisk(), "a", TERMS, **options)


def files(disk, directory):
    return [f"{directory}/{name}" for name in disk.names(directory)]


def content(disk, name):
    return disk.open(name).read(0, 1 << 20)


@pytest.mark.parametrize("stride", first_short([499, 23]))
def test_a_flipped_bit_costs_at_most_the_entries_from_it_on(stride):
    original = node()
    whole = list(survey(original).log.entries(0))
    segments = files(original, "wal")
    assert len(segments) >= 3
    for number, name in enumerate(segments):
        for position in range(0, 4096, stride):
            disk = original.kill()
            disk.flip_bit(name, position, 0)
            found = survey(disk)
            assert disk.steps == 0
            before = b"".join(content(disk, one) for one in segments[:number])
            before += content(disk, name)[: max(0, position - 8)]
            intact = sum(record in before for record, _, _ in whole)
            kept = list(found.log.entries(0))
            assert kept == whole[: len(kept)]
            assert len(kept) >= intact
            assert found.damage or kept == whole


@pytest.mark.parametrize("size", [0, 1000, None])
def test_the_log_ends_at_a_truncated_or_missing_segment(size):
    disk = node()
    second = files(disk, "wal")[1]
    if size is None:
        disk.remove(second)
    else:
        disk.open(second).truncate(size)
    found = survey(disk)
    assert found.damage[0].file == disk.path(second)
    assert 5 < found.log.last_index < 12


def test_damage_that_the_snapshot_covers_costs_nothing():
    disk = node(snapshots=[20])
    disk.flip_bit(files(disk, "wal")[0], 1000, 0)
    found = survey(disk)
    assert (len(found.damage), found.log.last_index) == (1, len(TERMS))


def test_the_older_snapshot_replaces_a_damaged_one():
    disk = node(snapshots=[5, 20])
    disk.flip_bit(files(disk, "snapshots")[1], 300, 0)
    found = survey(disk)
    assert (len(found.damage), found.snapshot.index, found.log.last_index) == (1, 5, len(TERMS))


def test_a_snapshot_without_a_wal_is_still_read():
    disk = node(snapshots=[20])
    for name in files(disk, "wal"):
        disk.remove(name)
    found = survey(disk)
    assert "missing" in found.damage[0].detail
    assert (found.load_snapshot().status.key_count, found.log.commit_index) == (19, 20)


def test_a_file_of_a_later_version_is_not_passed_over(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(snapshot_format, "_HEADER", _LaterHeader(snapshot_format._HEADER))
        patch.setattr(snapshot_format, "VERSION", 99)
        disk = node(snapshots=[20])
    with pytest.raises(DamagedDataError, match="format version 99"):
        survey(disk)


class _LaterHeader:
    def __init__(self, header):
        self.size, self.unpack_from = header.size, header.unpack_from
        self.pack = lambda _version, *fields: header.pack(99, *fields)
