"""Interrupts long commands with a timer signal, to send busy frames and measure the command.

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
from collections.abc import Callable, Iterator
from types import FrameType
from typing import Final

from raftkv.kv.guard import GUARD, CommandStopped, uninterruptible
from raftkv.replica import event_loop
from raftkv.replica.runtime import stalls
from raftkv.storage.apply_marker import APPLYING
from raftkv.supervision.command_meter import CommandMeter
from raftkv.system import safe_point
from raftkv.types.build import IS_COMPILED

TICK_S: Final = 0.01

# The innermost stack frame in one of these modules decides. Other modules count as part of their
# caller.
_NEVER_SENDING: Final = (
    "raftkv.kv.",
    "raftkv.resp.",
    "raftkv.search.aggregation.",
    "raftkv.search.contents.",
    "raftkv.search.documents",
    "raftkv.search.words",
    safe_point.__name__,
)
_INTERRUPTIBLE: Final = (
    *_NEVER_SENDING,
    "raftkv.search.",
    "raftkv.server.",
    "raftkv.supervision.",
    "raftkv.replica.",
)
# Compiled code has no frames, so an outer frame of the server or replica may hide a protected call.
_INTERRUPTIBLE_CALLERS: Final = _NEVER_SENDING if IS_COMPILED else _INTERRUPTIBLE
# The parsers of large values. They cannot run under the guard, because a request that a gateway
# resends must be parsed with the same result.
_PARSERS: Final = ("raftkv.kv.json.", "raftkv.kv.rdb.")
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
    loop: asyncio.AbstractEventLoop,
    announcer: stalls.Stalls,
    meter: CommandMeter,
    watch: Callable[[], None] = lambda: None,
) -> Iterator[None]:
    """Run the timer. Does nothing off the main thread, because only that thread gets signals.

    `watch` is called only inside a guarded command or a log entry, where it may send and log.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return

    def loop_ran() -> None:
        announcer.end()
        meter.loop_ran()

    def announce() -> None:
        if announcer.current is None:
            loop.call_soon(loop_ran)
        announcer.tick()

    @uninterruptible
    def announce_late() -> None:
        # As in `interrupted`, the command must not see an error.
        with contextlib.suppress(Exception):
            if threading.current_thread() is threading.main_thread():
                safe_point.DEFERRED.discard(announce_late)
                announce()

    def interrupted(_number: int, frame: FrameType | None) -> None:
        # A second signal must not abandon this handler in the middle of a busy frame.
        may_stop, GUARD.may_stop = GUARD.may_stop, False
        try:
            if APPLYING.entry[0]:
                APPLYING.cpu_ms += round(TICK_S * 1000)
            # The meter has safe points, but may be interrupting protected code.
            safe_point.DEFERRED.discard(announce_late)
            is_safe = may_interrupt(frame) or (IS_COMPILED and _is_in_store(frame))
            module = "" if frame is None else frame.f_globals.get("__name__", "")
            announcer.is_parsing = module.startswith(_PARSERS)
            if is_safe:
                announce()
            meter.tick()
            if is_safe and _is_in_store(frame) and not _is_logging(frame):
                watch()
            if IS_COMPILED and not is_safe:
                safe_point.DEFERRED.add(announce_late)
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
        safe_point.DEFERRED.discard(announce_late)


def may_interrupt(frame: FrameType | None) -> bool:
    """Whether a busy frame may be sent to peers from a signal that interrupted this code."""
    interruptible: tuple[str, ...] = _INTERRUPTIBLE
    while frame is not None:
        module = frame.f_globals.get("__name__", "")
        if module.startswith(_PROTECTED):
            return False
        # `event_loop` contains the clock, which protected code also reads.
        if module.startswith(interruptible) and module != event_loop.__name__:
            return True
        frame, interruptible = frame.f_back, _INTERRUPTIBLE_CALLERS
    return False


def _is_in_store(frame: FrameType | None) -> bool:
    """Whether a signal interrupted a command, even a compiled one, and not this timer within it."""
    if not (GUARD.is_active or APPLYING.entry[0]):
        return False
    while frame is not None and frame.f_globals is not globals():
        frame = frame.f_back
    return frame is None


def _is_logging(frame: FrameType | None) -> bool:
    """Whether the interrupted code, such as a script's `redis.log`, may hold a lock of the log."""
    while frame is not None:
        if frame.f_globals.get("__name__", "").startswith(("raftkv.observe.", "logging")):
            return True
        frame = frame.f_back
    return False
