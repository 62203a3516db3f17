"""Interrupts long commands with a timer signal, to announce and to measure them.

The timer counts CPU time, and Python runs the handler on the main thread between two bytecodes. So
a process that is idle, frozen or waiting for its disk announces nothing, and no lock is needed. The
handler announces only if the interrupted code could itself have sent a frame at that point: never
in the engine, the storage, a link or TLS.
"""

from __future__ import annotations

import asyncio
import contextlib
import signal
import threading
from collections.abc import Iterator
from types import FrameType
from typing import Final

from raftkv.kv.guard import GUARD, CommandStopped
from raftkv.replica import event_loop
from raftkv.replica.runtime import stalls
from raftkv.replica.runtime.command_meter import CommandMeter
from raftkv.storage.apply_marker import APPLYING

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
def ticking(
    loop: asyncio.AbstractEventLoop, announcer: stalls.Stalls, meter: CommandMeter
) -> Iterator[None]:
    """Run the timer. Does nothing off the main thread, because only that thread gets signals."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return

    def loop_ran() -> None:
        announcer.end()
        meter.loop_ran()

    def interrupted(_number: int, frame: FrameType | None) -> None:
        # A second signal must not abandon this handler in the middle of a busy frame.
        may_stop, GUARD.may_stop = GUARD.may_stop, False
        try:
            if APPLYING.entry[0]:
                APPLYING.cpu_ms += round(TICK_S * 1000)
            if may_interrupt(frame):
                if announcer.current is None:
                    loop.call_soon(loop_ran)
                announcer.tick()
            meter.tick()
        except Exception:
            # Out of memory or stack. The command must not see it; the next tick tries again.
            pass
        GUARD.may_stop = may_stop
        if may_stop and GUARD.verdict is not None:
            raise CommandStopped

    # Not SIGPROF, which profilers use.
    signal.signal(signal.SIGVTALRM, interrupted)
    signal.siginterrupt(signal.SIGVTALRM, False)
    signal.setitimer(signal.ITIMER_VIRTUAL, TICK_S, TICK_S)
    try:
        with meter.installed():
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
