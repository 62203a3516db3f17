"""The formats of floors: the file with its two slots, and the frame."""

from __future__ import annotations

import msgspec
import pytest

from raftkv.errors import DiskFullError
from raftkv.replica.cluster.floors import FloorReport, decode_report
from raftkv.storage.disk import RealDisk
from raftkv.storage.floors import DISKS_MAX, FLOORS_NAME, SLOT_BYTES, load_floors, save_floors
from tests.support.repo import GOLDEN
from tests.support.storage.crashing_disk import CrashingDisk

FIRST = {"a" * 32: (1, 5)}
SECOND = {"a" * 32: (2, 300), "b" * 32: (2, 1 << 40)}


def saved_twice(disk):
    save_floors(disk, 1, FIRST)
    save_floors(disk, 2, SECOND)
    return disk


def test_the_bytes_of_the_file_never_change(tmp_path):
    disk = saved_twice(RealDisk(str(tmp_path)))
    assert (tmp_path / FLOORS_NAME).read_bytes() == (GOLDEN / "floors-v1.bin").read_bytes()
    assert load_floors(disk) == (2, SECOND)


def test_the_frames_are_those_of_the_golden_file():
    lines = (GOLDEN / "peer-floors-v9.txt").read_text().splitlines()[1:]
    reports = [FloorReport("", False, {}), FloorReport("c" * 32, True, SECOND)]
    assert [decode_report(bytes.fromhex(line)) for line in lines] == reports
    assert [msgspec.msgpack.encode(report).hex() for report in reports] == lines


def test_a_later_version_may_add_fields_to_the_frame():
    assert decode_report(msgspec.msgpack.encode(["", True, FIRST, "later"])).floors == FIRST


def test_a_directory_without_the_file_has_no_floors():
    assert load_floors(CrashingDisk()) == (0, {})


def test_damage_to_the_latest_save_leaves_the_one_before():
    for position in range(100):
        disk = saved_twice(CrashingDisk())
        disk.flip_bit(FLOORS_NAME, position, 0)
        assert load_floors(disk) == (1, FIRST)


def test_only_the_first_save_needs_space():
    disk = CrashingDisk(capacity_bytes=0)
    with pytest.raises(DiskFullError):
        save_floors(disk, 1, FIRST)
    disk.capacity_bytes = 2 * SLOT_BYTES
    assert load_floors(saved_twice(disk)) == (2, SECOND)


def test_the_most_floors_fit_into_a_slot():
    most = {f"{number:032}": (1 << 62, 1 << 62) for number in range(DISKS_MAX)}
    disk = saved_twice(CrashingDisk())
    save_floors(disk, 1 << 62, most)
    assert load_floors(disk) == (1 << 62, most)
    disk.flip_bit(FLOORS_NAME, 0, 0)
    assert load_floors(disk) == (1, FIRST)
