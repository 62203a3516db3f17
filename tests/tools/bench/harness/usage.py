"""Reads what another process has used. Linux only."""

from __future__ import annotations

import resource
import time
from pathlib import Path


def processor_s(pid: int) -> float:
    """Return the CPU time of all threads of a process, to the nanosecond."""
    # The clock that clock_getcpuclockid(3) returns; Python has no wrapper for it.
    return time.clock_gettime(~pid << 3 | 2)


def resident_bytes(pid: int) -> int:
    """Return the resident memory of a process."""
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * resource.getpagesize()


def written_bytes(pid: int) -> int:
    """Return the bytes that a process has written to files, and to sockets with write(2)."""
    # Not `write_bytes`, which counts a whole folio of up to 2 MiB for every small write.
    fields = dict(line.split(": ") for line in Path(f"/proc/{pid}/io").read_text().splitlines())
    return int(fields["wchar"])
