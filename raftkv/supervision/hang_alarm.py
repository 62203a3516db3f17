"""An alarm that prints all stacks and ends the process, even while C code holds the GIL.

A timer also expires while the process is paused. So its expiry only starts a grace period, which a
paused process begins when it resumes: the timer calls the C library's `alarm` on a thread.

Stacks are printed only after that period. Reading them without the GIL crashes a process whose
threads are running, which rules out `faulthandler.dump_traceback_later`.
"""

from __future__ import annotations

import ctypes
import faulthandler
import os
import signal
import sys
import time
from typing import Final

STANDARD_ERROR: Final = 2
_SIGEV_THREAD: Final = 2


class _TimerEvent(ctypes.Structure):
    """`struct sigevent` of 64-bit Linux."""

    _fields_ = (
        ("argument", ctypes.c_long),
        ("signal", ctypes.c_int),
        ("kind", ctypes.c_int),
        ("function", ctypes.c_void_p),
        ("unused", ctypes.c_char * 40),
    )


class HangAlarm:
    """Goes off `delay_s + grace_s` after the last `postpone`. It owns SIGALRM until `close`.

    Call `postpone` several times per grace period. Where the timer is not available, a pause
    counts as a hang.
    """

    def __init__(self, delay_s: float, grace_s: int) -> None:
        self.delay_s = delay_s
        self._grace_s = grace_s
        self._exits: bool | None = None
        self._libc = ctypes.CDLL(None)
        self._libc.signal.restype = ctypes.c_void_p
        self._timer = ctypes.c_void_p()
        self._librt = self._create_timer()

    def _create_timer(self) -> ctypes.CDLL | None:
        """Create the timer, and return the library that has it."""
        if sys.platform != "linux" or ctypes.sizeof(ctypes.c_long) != 8:
            return None
        library = self._libc if hasattr(self._libc, "timer_create") else ctypes.CDLL("librt.so.1")
        alarm = ctypes.cast(self._libc.alarm, ctypes.c_void_p)
        event = _TimerEvent(argument=self._grace_s, kind=_SIGEV_THREAD, function=alarm)
        failed = library.timer_create(
            time.CLOCK_MONOTONIC, ctypes.byref(event), ctypes.byref(self._timer)
        )
        return None if failed else library

    def postpone(self, *, exits: bool) -> None:
        """Start the delay again; unless `exits`, the alarm only prints the stacks."""
        repeat_s = self._grace_s + 1 if exits else 0
        if self._librt is None:
            signal.setitimer(signal.ITIMER_REAL, self.delay_s + self._grace_s, repeat_s)
        else:
            times = (ctypes.c_long * 4)(repeat_s, 0, *divmod(int(self.delay_s * 1e9), 10**9))
            self._librt.timer_settime(self._timer, 0, times, None)
            signal.alarm(0)
        if exits != self._exits:
            self._install_handler(exits=exits)
            self._exits = exits

    def _install_handler(self, *, exits: bool) -> None:
        libc = self._libc
        faulthandler.unregister(signal.SIGALRM)
        # Process 1 of a container is immune to a signal's default action.
        libc.signal(signal.SIGALRM, libc["_exit"] if os.getpid() == 1 else None)
        faulthandler.register(signal.SIGALRM, STANDARD_ERROR, chain=exits)
        if exits and hasattr(libc, "sysv_signal"):
            # Use the handler once: if printing blocks, the next signal ends the process.
            libc.sysv_signal(signal.SIGALRM, ctypes.c_void_p(libc.signal(signal.SIGALRM, None)))

    def close(self) -> None:
        """Cancel the alarm. Call it on the main thread."""
        librt, self._librt = self._librt, None
        if librt is not None:
            librt.timer_delete(self._timer)
        signal.alarm(0)
        faulthandler.unregister(signal.SIGALRM)
        # The thread of a timer that has just expired may still call `alarm`.
        signal.signal(signal.SIGALRM, lambda *_: None)
