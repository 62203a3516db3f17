"""Stops a dry run or a read that takes too much real time or memory.

A timer signal measures the running command (`supervision.command_meter`) and, past a limit,
raises `CommandStopped` wherever the handler happens to be. Handlers only build
immutable values, so they can be abandoned at any point.

Invariants:
* The guard is never active while a log entry is applied, because its verdict differs between nodes.
* `may_stop` is true only inside `Guard.run`. Code that a handler calls to change shared state
  clears it first, usually through `uninterruptible`.

Design: docs/adr/0072-command-guard.md.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import wraps
from typing import Any, Final

from raftkv.errors import CommandError

NO_MEMORY: Final = (
    "ERR not executed: the command needs more memory than limits.command_memory_bytes_max allows, "
    "or than this node has free"
)
STOPPED: Final = "ERR not executed: the command was stopped by an administrator (RAFT KILL)"


class CommandStopped(BaseException):
    """Abandons a command. It is no `Exception`, so that no handler turns it into a result."""


class Baseline:
    """The memory of a pipeline, whose commands share one limit.

    Attributes:
        before: The resident memory and the data segment before the pipeline.
        own: How much they have grown during its own commands.
        was_exceeded: One of its commands was stopped, so each later one is measured at its start.
    """

    __slots__ = ("before", "own", "was_exceeded")

    def __init__(self, before: Sequence[int]) -> None:
        self.before = before
        self.own = [0, 0]
        self.was_exceeded = False

    def grown(self, last: Sequence[int], now: Sequence[int]) -> int:
        """Add the change since the last sample; return the growth that is its own and remains."""
        for kind, own in enumerate(self.own):
            self.own[kind] = min(own + now[kind] - last[kind], now[kind] - self.before[kind])
        return max(0, *self.own)


class Meter:
    """What the guard asks of the operating system. This base class sets no limits."""

    def measure(self) -> None:
        """Set the verdict if the running command has exceeded a limit."""

    def allowed_bytes(self, grown: int) -> int:
        """Return the memory that one pipeline may use, including the `grown` bytes that it has."""
        return 1 << 62

    def confine(self) -> None:
        """Make allocations far beyond the limit fail, until `release`."""

    def release(self) -> None:
        """Undo `confine`."""

    def trim(self) -> None:
        """Return freed memory to the system now, while the peers know that this node is busy."""

    def refused(self, command: int | bytes, verdict: str) -> None:
        """Report the opcode or name of a stopped command, once it has been rolled back."""


class Guard:
    """The state that the store shares with the timer signal.

    Attributes:
        is_active: A command that may be refused is running.
        may_stop: The running code may be abandoned between any two instructions.
        is_torn: Memory ran out while shared state was being changed, so the node must stop.
        is_confined: `Meter.release` is due when the dry run or the reads end.
        verdict: The error for the command, once it has exceeded a limit.
        ticks: How often the command has been measured.
        command_count: Commands begun so far.
        baseline: That of the command's pipeline; None until it is first measured.
        must_yield: Commands have kept the event loop from other clients for long enough.
        origin: Whose command runs: the completion of its run, or a client and its request.
        remaining: The commands of that run that have not ended, including this one.
    """

    def __init__(self) -> None:
        self.meter = Meter()
        self.is_active = self.may_stop = self.is_torn = self.is_confined = self.must_yield = False
        self.verdict: str | None = None
        self.ticks = self.command_count = 0
        self.baseline: Baseline | None = None
        self.origin: object = None
        self.remaining = 1

    def begin(self) -> None:
        """Start measuring a command or a transaction."""
        self.ticks = 0
        self.command_count += 1
        self.is_active = True
        if self.baseline is not None and self.baseline.was_exceeded:
            self.meter.measure()

    def end(self) -> str | None:
        """Stop measuring, and return the verdict, which may come after the handler has returned."""
        self.is_active = self.may_stop = self.is_torn = False
        verdict, self.verdict = self.verdict, None
        return verdict

    def run[First, Second, Result](
        self, handler: Callable[[First, Second], Result], first: First, second: Second
    ) -> Result:
        """Call a function that may be abandoned; `may_stop` is false afterwards.

        Raises:
            CommandStopped: The guard is active, and a limit was exceeded.
        """
        if self.verdict is not None:
            raise CommandStopped
        try:
            self.may_stop = self.is_active
            return handler(first, second)
        except MemoryError:
            if not self.may_stop:
                self.is_torn = self.is_active
                raise
        finally:
            self.may_stop = False
        self.verdict = NO_MEMORY
        raise CommandStopped


GUARD: Final = Guard()


def guarded[First](
    handler: Callable[[First, Any], object], state: First, command: Sequence[Any]
) -> object:
    """Execute a read under the guard.

    Raises:
        CommandError: It exceeded a limit, or failed.
    """
    GUARD.begin()
    try:
        result = GUARD.run(handler, state, command)
    except CommandStopped:
        pass
    except CommandError:
        if GUARD.verdict is None:
            raise
    finally:
        verdict = GUARD.end()
        if GUARD.is_confined:
            GUARD.meter.release()
    if verdict is None:
        return result
    result = None
    GUARD.meter.refused(command[0], verdict)
    raise CommandError(verdict)


def uninterruptible[**Params, Result](
    function: Callable[Params, Result],
) -> Callable[Params, Result]:
    """Decorate a function that changes shared state, so that the guard waits for its end."""

    @wraps(function)
    def call(*args: Params.args, **kwargs: Params.kwargs) -> Result:
        may_stop, GUARD.may_stop = GUARD.may_stop, False
        result = function(*args, **kwargs)
        # Not after an exception, which may have left the state half changed.
        GUARD.may_stop = may_stop
        return result

    return call
