"""Concurrency primitives of the blocking client.

client._async.waiting implements the same names with tasks. Both modules are written by hand.

A signal handler can run between any two steps of the main thread, call the same client, and raise.
So no lock is held while Python code runs: shared state is a queue or a dict, whose methods a
handler cannot interrupt. Where a raising handler could lose a wake-up, the waiter polls every
`POLL_S`.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from queue import Empty, SimpleQueue
from typing import Final, TypeVar, cast

from raftkv.threads import reset_after_fork as reset_after_fork
from raftkv.threads import start_thread

T = TypeVar("T")
S = TypeVar("S")

POLL_S: Final = 0.5
# Exceptions that a signal handler can raise at any point.
INTERRUPTIONS: Final[tuple[type[BaseException], ...]] = (BaseException,)
sleep = time.sleep


def caller() -> object:
    """Identify the caller; apart from signal handlers, a thread makes one call at a time."""
    return threading.get_ident()


def current_loop() -> object:
    """Return None: blocking connections are not bound to an event loop."""
    return None


def has_ended(loop: object) -> bool:
    """Return False: the blocking client has no event loop that could close."""
    return False


def at_loop_end(method: Callable[[], None]) -> Callable[[], object]:
    """Do nothing: the blocking client has no event loop."""
    return lambda: None


def for_each(function: Callable[[S], T], items: Iterable[S]) -> list[T]:
    """Apply `function` to all items concurrently and return the results."""
    asked = list(items)
    answers: SimpleQueue[tuple[int, T | BaseException]] = SimpleQueue()

    def answer(position: int) -> None:
        try:
            answers.put((position, function(asked[position])))
        except BaseException as error:
            answers.put((position, error))

    for position in range(1, len(asked)):
        start_thread(partial(answer, position), "raftkv question")
    if asked:
        answer(0)
    results = dict(answers.get() for _ in asked)
    for result in results.values():
        if isinstance(result, BaseException):
            raise result
    return [cast(T, results[position]) for position in range(len(asked))]


def finished(value: object) -> object:
    """Return the result of a user callback, which is synchronous."""
    return value


class Event(threading.Event):
    """A `threading.Event` that is safe to set or wait for in a signal handler."""

    def __init__(self) -> None:
        super().__init__()
        self._is_set = False
        self._waiting: SimpleQueue[None] = SimpleQueue()

    def is_set(self) -> bool:
        return self._is_set

    def set(self) -> None:
        self._is_set = True
        self._waiting.put(None)

    def clear(self) -> None:
        self._is_set = False
        with suppress(Empty):
            while True:
                self._waiting.get_nowait()

    def wait(self, timeout: float | None = None) -> bool:
        end_s = None if timeout is None else time.monotonic() + timeout
        while not self._is_set:
            left_s = POLL_S if end_s is None else min(POLL_S, end_s - time.monotonic())
            if left_s <= 0:
                break
            with suppress(Empty):
                self._waiting.get(timeout=left_s)
                # Pass the wake-up on to the next waiter.
                self._waiting.put(None)
        return self._is_set


class Wakeup:
    """Wakes a waiting thread, and carries a stop flag.

    Attributes:
        is_stopping: The waiter should exit.
    """

    def __init__(self) -> None:
        self.is_stopping = False
        self._signals: SimpleQueue[None] = SimpleQueue()

    def reset(self) -> None:
        """Do nothing: unlike the asyncio version, this is not bound to an event loop."""

    def notify(self) -> None:
        """Wake the waiter."""
        self._signals.put(None)

    def stop(self) -> None:
        """Wake the waiter and make it exit."""
        self.is_stopping = True
        self._signals.put(None)

    def wait(self, seconds: float) -> None:
        """Wait until `notify` is called, for at most `seconds`."""
        with suppress(Empty):
            self._signals.get(timeout=max(0.0, seconds))
            while True:
                self._signals.get_nowait()


class Worker:
    """Runs `work` in a background thread called `name`."""

    def __init__(self, work: Callable[[], None], name: str) -> None:
        self._work = work
        self._has_ended = False
        start_thread(self._run, name)

    def _run(self) -> None:
        try:
            self._work()
        finally:
            self._has_ended = True

    def is_alive(self) -> bool:
        return not self._has_ended

    def cancel(self) -> None:
        """Do nothing: the thread exits when its `Wakeup` is stopped."""

    def end(self) -> None:
        """Do nothing: the thread is not joined, so closing never waits for its request."""
