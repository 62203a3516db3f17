"""Executes the I/O-free generators ("conversations") that implement leases and recipes.

They depend only on the `AsyncCallRunner` protocol, not on the client class.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Protocol

from raftkv.client._async.waiting import sleep
from raftkv.client.calls import Call
from raftkv.client.conversations import Steps
from raftkv.client.retry_policy import Pause
from raftkv.errors import RaftKvError


class AsyncCallRunner(Protocol):
    """The part of `AsyncClient` that leases and recipes use."""

    @property
    def decode(self) -> bool:
        """Whether results are `str` instead of `bytes`."""

    @property
    def deadline_s(self) -> float:
        """Timeout of each call in seconds."""

    async def run[T](self, call: Call[T]) -> T:
        """Send a call and return its result."""

    def within_at_most(self, deadline_s: float | None) -> AsyncCallRunner:
        """Return a client view whose timeout is at most `deadline_s`."""

    def in_background(self) -> AsyncCallRunner:
        """Return a client view whose calls never wait for a free connection."""


async def drive[T](
    client: AsyncCallRunner, steps: Steps[T], pause: Callable[[float], Awaitable[None]] = sleep
) -> T:
    """Execute the calls and pauses that a generator yields, and return its result.

    The generator always receives keys and values as bytes, regardless of `decode`.
    """
    answer: object = None
    failure: RaftKvError | None = None
    while True:
        try:
            step = steps.send(answer) if failure is None else steps.throw(failure)
        except StopIteration as stop:
            result: T = stop.value
            return result
        answer = failure = None
        if isinstance(step, Pause):
            await pause(step.seconds)
            continue
        try:
            asker = client.within_at_most(step.deadline_s)
            answer = await asker.run(step.call._replace(holds_text=False))
        except RaftKvError as error:
            failure = error
