"""Concurrency primitives of the asyncio client.

client._sync.waiting implements the same names with threads. Both modules are written by hand, so
the modules that use them can be written once.
"""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import weakref
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterable
from typing import Any

# A task is interrupted only at an await, where no data is lost.
INTERRUPTIONS: tuple[type[BaseException], ...] = ()
Event = asyncio.Event
sleep = asyncio.sleep


def caller() -> object:
    """Return the current task, which identifies the caller of a client method."""
    return asyncio.current_task()


def current_loop() -> object:
    """Return the running event loop, to which new connections are bound."""
    return asyncio.get_running_loop()


def has_ended(loop: object) -> bool:
    """Whether an event loop returned by `current_loop` has closed."""
    return isinstance(loop, asyncio.AbstractEventLoop) and loop.is_closed()


def at_loop_end(method: Callable[[], Awaitable[None]]) -> Callable[[], object]:
    """Await a method when the running loop shuts down; return a function that cancels this.

    A loop offers no such hook, but `asyncio.run` closes unfinished asynchronous generators. The
    method's object is not kept alive.
    """
    reference = weakref.WeakMethod(method)
    is_wanted = True

    async def wait() -> AsyncGenerator[None]:
        try:
            yield
        finally:
            if is_wanted and (found := reference()) is not None:
                await found()

    def cancel() -> None:
        nonlocal is_wanted
        is_wanted = False
        # RuntimeError: the loop is closing the generator right now.
        with contextlib.suppress(StopIteration, RuntimeError):
            generator.aclose().send(None)

    generator = wait()
    with contextlib.suppress(StopIteration):
        generator.asend(None).send(None)
    return weakref.finalize(method.__self__, cancel)  # type: ignore[attr-defined]


async def for_each[S, T](function: Callable[[S], Awaitable[T]], items: Iterable[S]) -> list[T]:
    """Apply `function` to all items concurrently and return the results."""
    return list(await asyncio.gather(*map(function, items)))


async def finished(value: object) -> object:
    """Return the result of a user callback, awaiting it if it is awaitable."""
    return await value if inspect.isawaitable(value) else value


def can_start_workers() -> bool:
    """Whether an event loop is running."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


class Wakeup:
    """Wakes a waiting task, and carries a stop flag.

    Attributes:
        is_stopping: The waiter should exit.
    """

    def __init__(self) -> None:
        self.is_stopping = False
        self._event = asyncio.Event()

    def reset(self) -> None:
        """Forget the waiter, whose event loop has closed."""
        self._event = asyncio.Event()

    def notify(self) -> None:
        """Wake the waiter."""
        self._event.set()

    def stop(self) -> None:
        """Make the waiter exit when it wakes. Safe in any thread, as garbage collection needs."""
        self.is_stopping = True

    async def wait(self, seconds: float) -> None:
        """Wait until `notify` is called, for at most `seconds`."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._event.wait()
        self._event.clear()


class BackgroundJob:
    """Runs `work` in a background task called `name`."""

    def __init__(self, work: Callable[[], Coroutine[Any, Any, None]], name: str) -> None:
        self._task = asyncio.create_task(work(), name=name)

    def is_alive(self) -> bool:
        return not self._task.done()

    def cancel(self) -> None:
        self._task.cancel()

    async def end(self) -> None:
        """Cancel the task and wait for it to finish."""
        self._task.cancel()
        current = asyncio.current_task()
        before = current.cancelling() if current else 0
        try:
            await self._task
        except asyncio.CancelledError:
            if current and current.cancelling() > before:
                raise  # The caller was cancelled too.
