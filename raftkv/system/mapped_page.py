"""A small shared mapping of a file that survives the file's truncation. Linux only.

Touching a mapping beyond the end of its file, or one that the disk cannot provide, raises SIGBUS.
Python's signal handlers cannot help, because they run only after the failed instruction. So a
handler of the C library puts private memory in the page's place, and the instruction is repeated.
It may run Python, since only code that holds the GIL touches the page.

Invariant: any other SIGBUS reaches the handler that was there before.
"""

from __future__ import annotations

import ctypes
import mmap
import platform
import signal
import sys
from collections.abc import Callable
from typing import Final

# On these, glibc and musl have the structures and numbers below.
_MACHINES: Final = ("x86_64", "aarch64")
# SA_SIGINFO and SA_NODEFER
_ACTION_FLAGS: Final = 0x4 | 0x40000000
_MAP_FIXED: Final = 0x10


class _Fault(ctypes.Structure):
    """The start of `siginfo_t`. `code` is positive if the kernel sent the signal."""

    _fields_ = (
        ("number", ctypes.c_int),
        ("errno", ctypes.c_int),
        ("code", ctypes.c_int),
        ("address", ctypes.c_size_t),
    )


class _Action(ctypes.Structure):
    """`struct sigaction`."""

    _fields_ = (
        ("handler", ctypes.c_void_p),
        ("mask", ctypes.c_ubyte * 128),
        ("flags", ctypes.c_int),
        ("restorer", ctypes.c_void_p),
    )


class _Handler:
    """Handles SIGBUS for all pages, from the first one until the process ends."""

    def __init__(self) -> None:
        self.pages: dict[int, Callable[[], None]] = {}
        self._libc = ctypes.CDLL(None)
        self._before = _Action()
        self._callback: object = None

    def install(self) -> None:
        if sys.platform != "linux" or platform.machine() not in _MACHINES or sys.maxsize < 2**32:
            raise OSError("SIGBUS cannot be handled on this platform")
        if self._callback is None:
            kind = ctypes.CFUNCTYPE(None, ctypes.c_int, ctypes.c_void_p, ctypes.c_void_p)
            try:
                callback = kind(self._handle)
            except (MemoryError, RuntimeError) as error:
                raise OSError("a security policy forbids callbacks from C") from error
            action = _Action(handler=ctypes.cast(callback, ctypes.c_void_p), flags=_ACTION_FLAGS)
            self._libc.sigaction(signal.SIGBUS, ctypes.byref(action), ctypes.byref(self._before))
            self._callback = callback

    def _handle(self, _number: int, details: int, _context: int) -> None:
        fault = _Fault.from_address(details)
        page = fault.address - fault.address % mmap.PAGESIZE
        if fault.code > 0 and page in self.pages and self._replace(page):
            self.pages[page]()
        else:
            self._libc.sigaction(signal.SIGBUS, ctypes.byref(self._before), None)
            signal.raise_signal(signal.SIGBUS)

    def _replace(self, page: int) -> bool:
        self._libc.mmap.restype = ctypes.c_size_t
        placed: int = self._libc.mmap(
            ctypes.c_size_t(page), ctypes.c_size_t(mmap.PAGESIZE), mmap.PROT_READ | mmap.PROT_WRITE,
            mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS | _MAP_FIXED, -1, ctypes.c_long(0),
        )  # fmt: skip
        return placed == page


_HANDLER: Final = _Handler()


class MappedPage:
    """The start of a file, at most one page of it.

    Attributes:
        memory: The mapping. Once it is detached, it begins with zeros, and no longer reaches the
            file.
    """

    def __init__(self, descriptor: int, size: int, *, on_detached: Callable[[], None]) -> None:
        """Map the file; `on_detached` is called in the signal handler.

        Raises:
            OSError: The file cannot be mapped, or not safely.
        """
        _HANDLER.install()
        self.memory = mmap.mmap(descriptor, size)
        self._address = ctypes.addressof(ctypes.c_char.from_buffer(self.memory))
        _HANDLER.pages[self._address] = on_detached

    def close(self) -> None:
        """Stop guarding the memory, which must not be used again."""
        _HANDLER.pages.pop(self._address, None)
