"""Flags that inject disk and clock faults into a running node, in shared memory.

The fault injector sets the flags. The node reads them on every operation and counts the faults that
occurred. Each field is an aligned 64-bit integer, so reads are never torn. The file is
memory-mapped, so a change takes effect at once and an unset flag costs almost nothing.

Only nodes started through `raftkv.lab.node` read the flags.
"""

from __future__ import annotations

import mmap
from pathlib import Path

# Tells a node the path of its flags file.
FAULT_FLAGS_VARIABLE = "LAB_WISHES"
_SIZE = 4096
_FLAGS = (
    "sync_delay_us", "sync_fails", "write_fails", "wall_offset_ms", "boot_offset_ms", "disk_full",
)  # fmt: skip
_COUNTS = ("syncs", "syncs_failed", "writes_failed", "clock_reads")
_CELL_INDEXES = {name: index for index, name in enumerate((*_FLAGS, *_COUNTS))}


class FaultFlags:
    """Fault flags and counters of one node; creates the file if it does not exist.

    Attributes:
        sync_delay_us: Delay added to every sync.
        sync_fails: If nonzero, every sync fails and its data is not persisted.
        write_fails: If nonzero, every write fails.
        wall_offset_ms: Added to the wall clock; may be negative.
        boot_offset_ms: Added to the boot clock; must not decrease while the node runs.
        disk_full: If nonzero, no file can grow.
        syncs, syncs_failed, writes_failed, clock_reads: Counts since the file was created.
    """

    sync_delay_us: int
    sync_fails: int
    write_fails: int
    wall_offset_ms: int
    boot_offset_ms: int
    disk_full: int
    syncs: int
    syncs_failed: int
    writes_failed: int
    clock_reads: int

    def __init__(self, path: Path) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open("a+b") as file:
            file.truncate(_SIZE)
            page = mmap.mmap(file.fileno(), _SIZE)
        vars(self)["cells"] = memoryview(page).cast("q")

    def __getattr__(self, name: str) -> int:
        try:
            return int(vars(self)["cells"][_CELL_INDEXES[name]])
        except KeyError:
            raise AttributeError(name) from None

    def __setattr__(self, name: str, value: int) -> None:
        vars(self)["cells"][_CELL_INDEXES[name]] = value

    def clear(self) -> None:
        """Reset all flags except `boot_offset_ms`, because that clock must be monotonic."""
        for name in _FLAGS:
            if name != "boot_offset_ms":
                setattr(self, name, 0)
