"""Run a regular node with a disk and a clock that obey the fault flags.

    LAB_WISHES=FILE python -m raftkv.lab.node start --config FILE

Faults are injected in Python, in the node's disk interface, not in the kernel. This needs no
privileges and adds no unsafe switch to the product. To use another disk implementation, as
tests/support/chaos/synced_state.py does, pass it to `plant`.
"""

from __future__ import annotations

import gc

if __name__ == "__main__":
    # Collections take a tenth of the time of the imports. The node schedules its own later.
    gc.disable()

import argparse
import os
import sys
import time
from collections.abc import Callable
from pathlib import Path

from raftkv.config.loader import load_config
from raftkv.errors import DiskFailedError, DiskFullError
from raftkv.lab.fault_flags import FAULT_FLAGS_VARIABLE, FaultFlags
from raftkv.node import node
from raftkv.replica.event_loop import SystemClock
from raftkv.storage.disk import RealDisk, RealFile


class FaultyClock(SystemClock):
    """The system clock plus the injected offsets."""

    def __init__(self, fault_flags: FaultFlags) -> None:
        self._fault_flags = fault_flags

    def now_ms(self) -> int:
        """Return the boot clock plus its offset, in milliseconds."""
        return super().now_ms() + self._fault_flags.boot_offset_ms

    def wall_ms(self) -> int:
        """Return the wall clock plus its offset, in milliseconds since the Unix epoch."""
        self._fault_flags.clock_reads += 1
        return super().wall_ms() + self._fault_flags.wall_offset_ms


class FaultyFile:
    """An open file with injected faults; implements `seams.DiskFile`."""

    def __init__(self, file: RealFile, path: str, fault_flags: FaultFlags) -> None:
        self._file = file
        self._path = path
        self._fault_flags = fault_flags
        self.read = file.read
        self.size = file.size
        self.inode = file.inode
        self.truncate = file.truncate
        self.close = file.close

    def _check_space(self, size: int) -> None:
        if self._fault_flags.disk_full and size > self._file.size():
            raise DiskFullError(f"cannot extend {self._path}: injected disk-full fault")

    def write(self, data: bytes | bytearray | memoryview, position: int) -> None:
        """Write `data`, unless a write failure or a full disk is injected."""
        if self._fault_flags.write_fails:
            self._fault_flags.writes_failed += 1
            raise DiskFailedError(f"cannot write {self._path}: injected failure")
        self._check_space(position + len(data))
        self._file.write(data, position)

    def allocate(self, size: int) -> None:
        """Zero-fill the file up to `size`, unless the disk is full."""
        self._check_space(size)
        self._file.allocate(size)

    def take(self, size: int) -> None:
        """Reserve space, unless the disk is full."""
        self._check_space(size)
        self._file.take(size)

    def sync(self) -> None:
        """Sync after the injected delay, or raise the injected failure."""
        fault_flags = self._fault_flags
        fault_flags.syncs += 1
        if fault_flags.sync_delay_us:
            time.sleep(fault_flags.sync_delay_us / 1e6)
        if fault_flags.sync_fails:
            fault_flags.syncs_failed += 1
            raise DiskFailedError(f"cannot sync {self._path}: injected failure")
        self._file.sync()


class FaultyDisk(RealDisk):
    """A data directory with injected faults."""

    def __init__(self, directory: str, fault_flags: FaultFlags) -> None:
        super().__init__(directory)
        self._fault_flags = fault_flags

    def open(self, name: str, *, create: bool = False) -> FaultyFile:  # type: ignore[override]
        return FaultyFile(super().open(name, create=create), self.path(name), self._fault_flags)

    def sync_directory(self, directory: str) -> None:
        """Sync a directory, or raise the injected failure."""
        if self._fault_flags.sync_fails:
            self._fault_flags.syncs_failed += 1
            raise DiskFailedError(f"cannot sync {self.path(directory)}: injected failure")
        super().sync_directory(directory)

    def free_bytes(self) -> int:
        """Return the free space; 0 while a full disk is injected."""
        return 0 if self._fault_flags.disk_full else super().free_bytes()


def plant(fault_flags: FaultFlags, make_disk: Callable[[str], RealDisk] | None = None) -> None:
    """Make the node in this process use the faulty disk and clock."""

    def disk(directory: str) -> RealDisk:
        return FaultyDisk(directory, fault_flags) if make_disk is None else make_disk(directory)

    def clock() -> FaultyClock:
        return FaultyClock(fault_flags)

    vars(node).update(RealDisk=disk, SystemClock=clock)


def main() -> int:
    """Run a node as `raftkv start` does, and return its exit code."""
    parser = argparse.ArgumentParser(prog="python -m raftkv.lab.node", description=__doc__)
    parser.add_argument("command", choices=["start"])
    parser.add_argument("--config", required=True, metavar="FILE")
    parser.add_argument("--set", action="append", default=[], metavar="SECTION.KEY=VALUE")
    given = parser.parse_args()
    plant(FaultFlags(Path(os.environ[FAULT_FLAGS_VARIABLE])))
    loaded = load_config(given.config, environment=os.environ, overrides=given.set)
    return node.run(loaded.config, given.config)


if __name__ == "__main__":
    sys.exit(main())
