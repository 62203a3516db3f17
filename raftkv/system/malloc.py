"""Keeps glibc's allocator from holding unused memory; does nothing with other C libraries."""

from __future__ import annotations

import resource
from functools import cache
from typing import Any

_M_ARENA_MAX = -8
_FORDBLKS = 8


def trim_heap() -> None:
    """Return free heap memory to the operating system, in about 1 ms.

    Memory that a snapshot or a burst of writes used is freed in fragments between live objects, and
    glibc keeps them: 3 of 60 MB on a node with 100,000 keys, and 5 of 400 MB with a million.
    """
    trim = _c_function("malloc_trim")
    if trim is not None:
        trim(0)


def free_heap_bytes() -> int:
    """Return the size of the heap's free blocks, which stay mapped; 0 before glibc 2.33."""
    report = _mallinfo()
    return 0 if report is None else int(report().fields[_FORDBLKS])


@cache
def _mallinfo() -> Any:
    import ctypes

    class Report(ctypes.Structure):
        _fields_ = (("fields", ctypes.c_size_t * 10),)

    function = _c_function("mallinfo2")
    if function is not None:
        function.restype = Report
    return function


def limit_arenas() -> None:
    """Make all threads share one heap if address space is limited; call before starting any.

    glibc reserves 64 MiB for each thread's heap, which counts against `ulimit -v` although unused.
    """
    if resource.getrlimit(resource.RLIMIT_AS)[0] != resource.RLIM_INFINITY:
        set_option = _c_function("mallopt")
        if set_option is not None:
            set_option(_M_ARENA_MAX, 1)


@cache
def _c_function(name: str) -> Any:
    """Look a function up once: each `CDLL` is a reference cycle, which may never be collected."""
    # Imported lazily: most CLI commands never get here.
    import ctypes

    return getattr(ctypes.CDLL(None), name, None)
