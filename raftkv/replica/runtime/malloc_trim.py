"""Returns free heap memory to the operating system.

Memory that a snapshot or a burst of writes used is freed in fragments between live objects, and the
C library keeps them: 3 of 60 MB on a node with 100,000 keys, and 5 of 400 MB with a million.
`malloc_trim` releases them in about 1 ms.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache


def trim_heap() -> None:
    """Call `malloc_trim` if the C library has it, as glibc does."""
    trim = _malloc_trim()
    if trim is not None:
        trim(0)


@cache
def _malloc_trim() -> Callable[[int], int] | None:
    """Look the function up once: each `CDLL` is a reference cycle, which may never be collected."""
    # Imported lazily: most CLI commands never get here.
    import ctypes

    return getattr(ctypes.CDLL(None), "malloc_trim", None)
