"""Reads what another process has used. Linux only."""

from __future__ import annotations

import os
import resource
import time
from collections.abc import Sequence
from pathlib import Path


def processor_s(pid: int) -> float:
    """Return the CPU time of all threads of a process, to the nanosecond."""
    # The clock that clock_getcpuclockid(3) returns; Python has no wrapper for it.
    return time.clock_gettime(~pid << 3 | 2)


def resident_bytes(pid: int) -> int:
    """Return the resident memory of a process."""
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * resource.getpagesize()


def wait_until_connected(pids: Sequence[int], quiet_s: float) -> None:
    """Wait until these processes have gained no file descriptor for `quiet_s`.

    A gateway of 0.6.0 opens spare connections for some seconds after its clients have come.
    """

    def count() -> int:
        return sum(len(os.listdir(f"/proc/{pid}/fd")) for pid in pids)

    before = -1
    while (now := count()) > before:
        before = now
        time.sleep(quiet_s)


def written_bytes(pid: int) -> int:
    """Return the bytes that a process has written to files, and to sockets with write(2)."""
    # Not `write_bytes`, which counts a whole folio of up to 2 MiB for every small write.
    fields = dict(line.split(": ") for line in Path(f"/proc/{pid}/io").read_text().splitlines())
    return int(fields["wchar"])
