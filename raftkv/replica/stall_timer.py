"""Interrupts long commands with a timer signal, so that `replica.runtime.stalls` can announce them.

The timer counts CPU time, and Python runs the handler on the main thread between two bytecodes. So
a process that is idle, frozen or waiting for its disk announces nothing, and no lock is needed. The
handler acts only if the interrupted code could itself have sent a frame at that point: never in the
engine, the storage, a link or TLS.
"""

from __future__ import annotations

import asyncio
import contextlib
import signal
import threading
from collections.abc import Iterator
from types import FrameType
from typing import Final

from raftkv.replica import event_loop
from raftkv.replica.runtime import stalls

TICK_S: Final = 0.01

# The innermost stack frame in one of these modules decides. Other modules count as part of their
# caller.
_INTERRUPTIBLE: Final = ("raftkv.kv.", "raftkv.resp.", "raftkv.server.", "raftkv.replica.")
_PROTECTED: Final = (
    "raftkv.engine.",
    "raftkv.storage.",
    "raftkv.transport.",
    "asyncio.",
    "logging",
    "ssl",
    stalls.__name__,
    __name__,
)


@contextlib.contextmanager
def ticking(loop: asyncio.AbstractEventLoop, announcer: stalls.Stalls) -> Iterator[None]:
    """Run the timer. Does nothing off the main thread, because only that thread gets signals."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return

    def interrupted(_number: int, frame: FrameType | None) -> None:
        try:
            if may_interrupt(frame):
                if announcer.current is None:
                    loop.call_soon(announcer.end)
                announcer.tick()
        except Exception:
            # Out of memory or stack. The command must not see it; the next tick tries again.
            return

    # Not SIGPROF, which profilers use.
    signal.signal(signal.SIGVTALRM, interrupted)
    signal.siginterrupt(signal.SIGVTALRM, False)
    signal.setitimer(signal.ITIMER_VIRTUAL, TICK_S, TICK_S)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        # A signal may still be pending, and its default action terminates the process.
        signal.signal(signal.SIGVTALRM, signal.SIG_IGN)


def may_interrupt(frame: FrameType | None) -> bool:
    """Whether a busy frame may be sent to peers from a signal that interrupted this code."""
    while frame is not None:
        module = frame.f_globals.get("__name__", "")
        if module.startswith(_PROTECTED):
            return False
        # `event_loop` contains the clock, which protected code also reads.
        if module.startswith(_INTERRUPTIBLE) and module != event_loop.__name__:
            return True
        frame = frame.f_back
    return False
