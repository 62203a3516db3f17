"""The disk of a node of the lab fails as wished, with the errors of a real one."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from raftkv.errors import DiskFailedError, DiskFullError
from raftkv.lab.fault_flags import FaultFlags
from raftkv.lab.node import FaultyClock, FaultyDisk, plant
from raftkv.node.node import Node


@pytest.fixture
def fault_flags(tmp_path: Path) -> FaultFlags:
    return FaultFlags(tmp_path / "wishes")


@pytest.fixture
def disk(tmp_path: Path, fault_flags: FaultFlags) -> FaultyDisk:
    return FaultyDisk(str(tmp_path / "data"), fault_flags)


def test_on_a_full_disk_no_file_grows(disk: FaultyDisk, fault_flags: FaultFlags) -> None:
    file = disk.open("file", create=True)
    file.allocate(100)
    assert disk.free_bytes() > 0
    fault_flags.disk_full = 1
    file.write(b"inside", 94)
    for grow in (lambda: file.write(b"x", 100), lambda: file.allocate(101), lambda: file.take(101)):
        with pytest.raises(DiskFullError):
            grow()
    assert disk.free_bytes() == 0
    fault_flags.clear()
    file.write(b"x", 100)
    assert file.read(94, 7) == b"insidex"
    file.close()


def test_failed_writes_and_syncs_are_counted(disk: FaultyDisk, fault_flags: FaultFlags) -> None:
    file = disk.open("file", create=True)
    fault_flags.write_fails = fault_flags.sync_fails = 1
    with pytest.raises(DiskFailedError):
        file.write(b"x", 0)
    with pytest.raises(DiskFailedError):
        file.sync()
    with pytest.raises(DiskFailedError):
        disk.sync_directory("")
    assert (fault_flags.writes_failed, fault_flags.syncs, fault_flags.syncs_failed) == (1, 1, 2)
    file.close()


def test_plant_replaces_the_disk_and_the_clock_in_the_module_that_builds_the_node(
    fault_flags: FaultFlags, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    module = sys.modules[Node.__module__]
    for name in ("RealDisk", "SystemClock"):
        # Fails if the name is gone, and restores it afterwards.
        monkeypatch.setattr(module, name, None)
    plant(fault_flags)
    assert isinstance(module.RealDisk(str(tmp_path / "data")), FaultyDisk)
    assert isinstance(module.SystemClock(), FaultyClock)
