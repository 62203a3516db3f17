"""Reports of commands that raised an unexpected exception."""

from __future__ import annotations

from typing import NamedTuple

from raftkv.errors import format_traceback


class Alarm(NamedTuple):
    """A bug in a command: the command was rolled back, or its result was lost.

    Attributes:
        log_index: Index of the entry, or 0 for a read.
        opcode: Opcode of the command.
        detail: The exception's type and where it was raised, for the log.
        traceback: The formatted call stack.
    """

    log_index: int
    opcode: int
    detail: str
    traceback: str


def alarm_of(log_index: int, opcode: int, error: Exception) -> Alarm:
    """Build an `Alarm` from an exception, omitting the keys and values that caused it."""
    place, trace = "", error.__traceback__
    while trace is not None:
        place = f"{trace.tb_frame.f_code.co_qualname}, line {trace.tb_lineno}"
        trace = trace.tb_next
    return Alarm(log_index, opcode, f"{type(error).__name__} in {place}", format_traceback(error))
