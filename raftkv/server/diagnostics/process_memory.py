"""This process's memory use, as reported by the operating system."""

from __future__ import annotations

import os
import resource
import sys
from collections.abc import Callable
from functools import cache
from typing import Final

_PAGE_BYTES: Final = os.sysconf("SC_PAGE_SIZE") if hasattr(os, "sysconf") else 4096
SYSTEM_BYTES: Final = _PAGE_BYTES * os.sysconf("SC_PHYS_PAGES") if hasattr(os, "sysconf") else 0


def resident_bytes() -> int:
    """Return the resident memory."""
    return sizes()[0]


def mapped_bytes() -> tuple[int, int]:
    """Return the size of the address space and of its data; the resident memory if unknown."""
    resident, data, address_space = sizes()
    return address_space or resident, data or resident


def sizes() -> tuple[int, int, int]:
    """Return the resident memory, data segment and address space; the last two are 0 if unknown."""
    descriptor = _statm()
    if descriptor is None:
        return _resident_without_proc()(), 0, 0
    pages = os.pread(descriptor, 256, 0).split()
    return int(pages[1]) * _PAGE_BYTES, int(pages[5]) * _PAGE_BYTES, int(pages[0]) * _PAGE_BYTES


@cache
def _statm() -> int | None:
    """Open the kernel's report once: it is read often, and also when no descriptor is free."""
    try:
        return os.open("/proc/self/statm", os.O_RDONLY)
    except OSError:
        return None


@cache
def _resident_without_proc() -> Callable[[], int]:
    """Return a function that reads the resident memory, or its peak if nothing reports that."""
    try:
        import psutil
    except ImportError:
        return peak_bytes
    try:
        process = psutil.Process()
    except OSError, psutil.Error:
        return peak_bytes
    return lambda: int(process.memory_info().rss)


def peak_bytes() -> int:
    """Return the peak resident memory."""
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    # Linux counts kilobytes, macOS bytes.
    return peak if sys.platform == "darwin" else peak * 1024
