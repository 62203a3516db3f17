"""Concurrency primitives of the blocking client.

client._async.waiting implements the same names with tasks. Both modules are written by hand.

A signal handler can run between any two steps of the main thread, call the same client, and raise.
So no lock is held while Python code runs: shared state is a flag or a dict, whose methods a handler
cannot interrupt. Where a raising handler could lose a wake-up, the waiter polls every `POLL_S`.

gevent may patch the standard library at any time, so nothing that blocks is bound at import or kept
between waits. Its threads survive a fork: in the child, their waits raise `ForkedError`.
"""

from __future__ import annotations

import _thread
import os
import select
import threading
import time
from collections.abc import Callable, Coroutine, Iterable
from contextlib import suppress
from functools import partial
from typing import Final, cast

from raftkv.system.threads import (
    ForkedError,
    current_process,
    for_this_thread,
    may_fork_in_c,
    start_thread,
    unpatched,
)

POLL_S: Final = 0.5
# Time for a new thread to reach its first wait, in a process that may fork in C.
_SETTLE_S: Final = 0.1
# Exceptions that a signal handler can raise at any point.
INTERRUPTIONS: Final[tuple[type[BaseException], ...]] = (BaseException,)


def sleep(seconds: float) -> None:
    process = current_process()
    for_this_thread(time, "sleep")(seconds)
    process.check()


def can_start_workers() -> bool:
    """Whether to start the workers that a client can do without."""
    return not may_fork_in_c()


def caller() -> object:
    """Identify the caller; apart from signal handlers, a thread makes one call at a time."""
    return for_this_thread(threading, "get_ident")()


def current_loop() -> object:
    """Return None: blocking connections are not bound to an event loop."""
    return None


def has_ended(loop: object) -> bool:
    """Return False: the blocking client has no event loop that could close."""
    return False


def at_loop_end(method: Callable[[], None]) -> Callable[[], object]:
    """Do nothing: the blocking client has no event loop."""
    return lambda: None


def for_each[S, T](function: Callable[[S], T], items: Iterable[S]) -> list[T]:
    """Apply `function` to all items concurrently and return the results."""
    asked = list(items)
    results: dict[int, T | BaseException] = {}
    answered = Wakeup()

    def answer(position: int) -> None:
        try:
            results[position] = function(asked[position])
        except BaseException as error:
            results[position] = error
        answered.notify()

    for position in range(1, len(asked)):
        start_thread(partial(answer, position), "raftkv question")
    if asked:
        answer(0)
    while len(results) < len(asked):
        answered.wait(POLL_S)
    for result in results.values():
        if isinstance(result, BaseException):
            raise result
    return [cast(T, results[position]) for position in range(len(asked))]


def finished(value: object) -> object:
    """Return the result of a user callback.

    Raises:
        TypeError: The callback is asynchronous, so its body has not run.
    """
    if isinstance(value, Coroutine):
        value.close()
        raise TypeError("Client cannot run an asynchronous function; use AsyncClient")
    return value


class _Pipe:
    """Replaces the lock of a waiter in a process that may fork in C.

    Python lists the threads that wait for locks in one table, with entries on their stacks. A child
    of such a fork keeps the entries but reuses the stacks, and then crashes in an unrelated lock.
    """

    _ends: tuple[int, ...] = ()

    def __init__(self) -> None:
        self._ends = os.pipe()

    def __del__(self) -> None:
        # Not earlier, because another thread may be about to release it.
        for end in self._ends:
            os.close(end)

    def acquire(self, timeout: float) -> None:
        poll = for_this_thread(select, "poll")()
        poll.register(self._ends[0], select.POLLIN)
        poll.poll(timeout * 1000)

    def release(self) -> None:
        os.write(self._ends[1], b".")


def _new_lock() -> _thread.LockType | _Pipe:
    """Return a lock that is held, of the kind that suits the calling thread."""
    if may_fork_in_c():
        return _Pipe()
    lock: _thread.LockType = for_this_thread(_thread, "allocate_lock")()
    lock.acquire()
    return lock


def _release(lock: _thread.LockType | _Pipe) -> None:
    with suppress(RuntimeError):  # It was released before.
        lock.release()


class _Flag:
    """A flag that threads and greenlets can wait for. Each waiter blocks on a new lock."""

    def __init__(self) -> None:
        self.is_set = False
        self._waiters: dict[_thread.LockType | _Pipe, None] = {}

    def set(self) -> None:
        self.is_set = True
        for lock in self._waiters.copy():
            hub = getattr(lock, "hub", None)
            if hub is None or hub.thread_ident == unpatched(_thread, "get_ident")():
                _release(lock)
            else:
                # In gevent 25, a release by another thread does not wake the waiter's hub.
                hub.loop.run_callback_threadsafe(_release, lock)

    def wait(self, seconds: float) -> None:
        lock = _new_lock()
        try:
            self._waiters[lock] = None
            if not self.is_set and seconds > 0:
                lock.acquire(timeout=seconds)
        finally:
            self._waiters.pop(lock, None)


class Event(threading.Event):
    """A `threading.Event` that is safe to set or wait for in a signal handler."""

    def __init__(self) -> None:
        super().__init__()
        self._state = _Flag()

    def is_set(self) -> bool:
        return self._state.is_set

    def set(self) -> None:
        self._state.set()

    def clear(self) -> None:
        self._state.is_set = False

    def wait(self, timeout: float | None = None) -> bool:
        end_s = None if timeout is None else time.monotonic() + timeout
        while not self._state.is_set:
            left_s = POLL_S if end_s is None else min(POLL_S, end_s - time.monotonic())
            if left_s <= 0:
                break
            self._state.wait(left_s)
        return self._state.is_set


class Wakeup:
    """Wakes a waiting thread, and carries a stop flag.

    Attributes:
        is_stopping: The waiter should exit.
    """

    def __init__(self) -> None:
        self.is_stopping = False
        self._notified = _Flag()
        self._process = current_process()

    def reset(self) -> None:
        """Do nothing: unlike the asyncio version, this is not bound to an event loop."""

    def notify(self) -> None:
        """Wake the waiter."""
        self._notified.set()

    def stop(self) -> None:
        """Wake the waiter and make it exit."""
        self.is_stopping = True
        # A child collects what it has inherited, possibly before gevent is ready for it.
        if self._process.is_current():
            self._notified.set()

    def wait(self, seconds: float) -> None:
        """Wait until `notify` is called, for at most `seconds`."""
        self._notified.wait(seconds)
        self._notified.is_set = False
        self._process.check()


class BackgroundJob:
    """Runs `work` in a background thread called `name`."""

    def __init__(self, work: Callable[[], None], name: str) -> None:
        self._work = work
        self._has_ended = False
        self._process = current_process()
        start_thread(self._run, name)
        if may_fork_in_c():
            for_this_thread(time, "sleep")(_SETTLE_S)

    def _run(self) -> None:
        try:
            with suppress(ForkedError):
                self._process.check()
                self._work()
        finally:
            self._has_ended = True

    def is_alive(self) -> bool:
        return not self._has_ended

    def cancel(self) -> None:
        """Do nothing: the thread exits when its `Wakeup` is stopped."""

    def end(self) -> None:
        """Do nothing: the thread is not joined, so closing never waits for its request."""
