"""What the system says that this process takes of memory."""

from __future__ import annotations

import os
import resource
import sys
from typing import Final

_PAGE_BYTES: Final = os.sysconf("SC_PAGE_SIZE") if hasattr(os, "sysconf") else 4096
SYSTEM_BYTES: Final = _PAGE_BYTES * os.sysconf("SC_PHYS_PAGES") if hasattr(os, "sysconf") else 0


def resident_bytes() -> int:
    """Resident memory, or its peak where the kernel does not tell the present value."""
    try:
        with open("/proc/self/statm", "rb") as statm:
            return int(statm.read().split()[1]) * _PAGE_BYTES
    except OSError:
        return peak_bytes()


def peak_bytes() -> int:
    """The most that it ever was."""
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    # Linux counts kilobytes, macOS bytes.
    return peak if sys.platform == "darwin" else peak * 1024
