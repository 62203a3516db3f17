"""`raftkv` with a disk and a clock that do what they are told; the rest is the product.

    LAB_WISHES=FILE python -m raftkv.lab.node start --config FILE

Why a disk in Python, and not a patched kernel: it stands at the node's one door to the
disk, needs no privileges, and the product has no switch that weakens it. Whoever wants
another disk, as tests/support/chaos/synced_state.py does, puts it in place with `plant`.

Tests: tests/chaos/test_seams.py.
"""

from __future__ import annotations

import argparse
import os
import sys
import time
from collections.abc import Callable
from pathlib import Path

import raftkv.node
from raftkv.config.loader import load_config
from raftkv.errors import DiskFailedError, DiskFullError
from raftkv.lab.fault_flags import Wishes
from raftkv.replica.event_loop import SystemClock
from raftkv.storage.disk import RealDisk, RealFile

WISHES_VARIABLE = "LAB_WISHES"


class FaultyClock(SystemClock):
    """The clock of this machine, and what is added to it."""

    def __init__(self, wishes: Wishes) -> None:
        self._wishes = wishes

    def now_ms(self) -> int:
        """Milliseconds since the machine was started, and ahead of them."""
        return super().now_ms() + self._wishes.boot_offset_ms

    def wall_ms(self) -> int:
        """Milliseconds since 1970, right or wrong."""
        self._wishes.clock_reads += 1
        return super().wall_ms() + self._wishes.wall_offset_ms


class FaultyFile:
    """One open file; implements `seams.DiskFile`."""

    def __init__(self, file: RealFile, path: str, wishes: Wishes) -> None:
        self._file = file
        self._path = path
        self._wishes = wishes
        self.read = file.read
        self.size = file.size
        self.truncate = file.truncate
        self.close = file.close

    def _check_space(self, size: int) -> None:
        if self._wishes.disk_full and size > self._file.size():
            raise DiskFullError(f"cannot extend {self._path}: a planted lack of space")

    def write(self, data: bytes | bytearray | memoryview, position: int) -> None:
        """Write, or fail as wished."""
        if self._wishes.write_fails:
            self._wishes.writes_failed += 1
            raise DiskFailedError(f"cannot write {self._path}: a planted failure")
        self._check_space(position + len(data))
        self._file.write(data, position)

    def allocate(self, size: int) -> None:
        """Fill the file with zeros up to a size, if there is space."""
        self._check_space(size)
        self._file.allocate(size)

    def take(self, size: int) -> None:
        """Take space, if there is some."""
        self._check_space(size)
        self._file.take(size)

    def sync(self) -> None:
        """Sync after the delay that is wished for, or fail."""
        wishes = self._wishes
        wishes.syncs += 1
        if wishes.sync_delay_us:
            time.sleep(wishes.sync_delay_us / 1e6)
        if wishes.sync_fails:
            wishes.syncs_failed += 1
            raise DiskFailedError(f"cannot sync {self._path}: a planted failure")
        self._file.sync()


class FaultyDisk(RealDisk):
    """A data directory that fails as wished."""

    def __init__(self, directory: str, wishes: Wishes) -> None:
        super().__init__(directory)
        self._wishes = wishes

    def open(self, name: str, *, create: bool = False) -> FaultyFile:  # type: ignore[override]
        """Open a file that fails as wished."""
        return FaultyFile(super().open(name, create=create), self.path(name), self._wishes)

    def sync_directory(self, directory: str) -> None:
        """Make names durable, or fail."""
        if self._wishes.sync_fails:
            self._wishes.syncs_failed += 1
            raise DiskFailedError(f"cannot sync {self.path(directory)}: a planted failure")
        super().sync_directory(directory)

    def free_bytes(self) -> int:
        """Space that is left."""
        return 0 if self._wishes.disk_full else super().free_bytes()


def plant(wishes: Wishes, make_disk: Callable[[str], RealDisk] | None = None) -> None:
    """Let the node that this process will run use a faulty disk and clock."""

    def disk(directory: str) -> RealDisk:
        return FaultyDisk(directory, wishes) if make_disk is None else make_disk(directory)

    def clock() -> FaultyClock:
        return FaultyClock(wishes)

    vars(raftkv.node).update(RealDisk=disk, SystemClock=clock)


def main() -> int:
    """Run a node as `raftkv start` does; returns its exit code."""
    parser = argparse.ArgumentParser(prog="python -m raftkv.lab.node", description=__doc__)
    parser.add_argument("command", choices=["start"])
    parser.add_argument("--config", required=True, metavar="FILE")
    parser.add_argument("--set", action="append", default=[], metavar="SECTION.KEY=VALUE")
    given = parser.parse_args()
    plant(Wishes(Path(os.environ[WISHES_VARIABLE])))
    loaded = load_config(given.config, environment=os.environ, overrides=given.set)
    return raftkv.node.run(loaded.config)


if __name__ == "__main__":
    sys.exit(main())
