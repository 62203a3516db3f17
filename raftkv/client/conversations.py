"""Multi-call operations written as generators ("conversations"), for leases and recipes.

A conversation yields an `Ask` and receives the call's result, or has its error thrown in. It yields
a `Pause` to sleep. It does no I/O, so the same logic serves both clients and can be tested without
either. client._async.driver runs it.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Any, Final, NamedTuple

from raftkv.client.calls import Call
from raftkv.client.retry_policy import CLOSED, Pause
from raftkv.client.sessions import is_decided
from raftkv.errors import CommandError, IndefiniteError, RequestError

# Bounds of the polling interval.
POLL_S_FIRST: Final = 0.02
POLL_S_MAX: Final = 0.5


class Ask(NamedTuple):
    """Yielded by a generator to have the client execute a call.

    Attributes:
        call: The call to run.
        deadline_s: Timeout in seconds; None for the client's deadline.
    """

    call: Call[Any]
    deadline_s: float | None = None


type Steps[T] = Generator[Ask | Pause, Any, T]


class Environment(NamedTuple):
    """The clock and random generator used by lease and lock operations.

    Attributes:
        clock: Returns monotonic seconds.
        rand: Returns a random number from 0 to 1.
    """

    clock: Callable[[], float]
    rand: Callable[[], float]


def run[T](call: Call[T]) -> Steps[T]:
    result: T = yield Ask(call)
    return result


def repeat[T](
    call: Call[T],
    *,
    end_s: float,
    env: Environment,
    indefinite_errors: list[IndefiniteError] | None = None,
) -> Steps[T]:
    """Retry an idempotent call until its outcome is known.

    Args:
        call: The call to run.
        end_s: Deadline on the clock.
        env: Clock and random generator.
        indefinite_errors: Collects the errors of attempts that may have been executed.

    Raises:
        IndefiniteError: The outcome is still unknown at the deadline.
        RequestError: The call failed definitely.
    """
    unknown: IndefiniteError | None = None
    pauses = 0
    while True:
        try:
            result: T = yield Ask(call, max(0.0, end_s - env.clock()))
            return result
        except RequestError as error:
            unknown = still_unknown(unknown, error)
            if indefinite_errors is not None:
                indefinite_errors.append(unknown)
            if env.clock() >= end_s:
                raise unknown from None
        pauses += 1
        yield Pause(poll_pause_s(pauses, env.rand()))


def still_unknown(unknown: IndefiniteError | None, error: RequestError) -> IndefiniteError:
    """Return the indefinite error to keep after a failed retry, or raise if the failure is final.

    Args:
        unknown: Indefinite error of an earlier attempt, if any.
        error: Error of the latest attempt. A definite error says nothing about earlier attempts,
            unless it came from the store.

    Raises:
        RequestError: `error` if it settles the outcome; `unknown` if the client is closed.
    """
    if isinstance(error, IndefiniteError):
        return error
    if unknown is None or (isinstance(error, CommandError) and is_decided(error)):
        raise error
    if str(error) == CLOSED:
        raise unknown from None
    return unknown


def poll[T](
    look: Callable[[], Steps[T | None]], *, end_s: float | None, env: Environment
) -> Steps[T | None]:
    """Run the check `look` repeatedly until it returns a value; return None on timeout.

    All waiting in recipes goes through this function.

    Args:
        look: Creates a conversation that returns None until the condition holds.
        end_s: Deadline on the clock; None to wait forever.
        env: Clock and random generator.
    """
    pauses = 0
    while True:
        seen = yield from look()
        if seen is not None:
            return seen
        pauses += 1
        pause_s = poll_pause_s(pauses, env.rand())
        if end_s is not None:
            left_s = end_s - env.clock()
            if left_s <= 0:
                return None
            pause_s = min(pause_s, left_s)
        yield Pause(pause_s)


def poll_pause_s(pauses: int, rand: float) -> float:
    """Return the delay before the next poll: exponential backoff with 50% jitter."""
    longest = min(POLL_S_FIRST * 1.5 ** min(pauses - 1, 16), POLL_S_MAX)
    return longest * (0.5 + 0.5 * rand)
