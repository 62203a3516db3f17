"""What leases and recipes know of a client, and how it carries out their conversations.

`AsyncAsker` is all that they ask of one, so that neither has to know the other.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Protocol, TypeVar

from raftkv.client._async.waiting import sleep
from raftkv.client.calls import Call
from raftkv.client.conversations import Steps
from raftkv.client.retry_policy import Pause
from raftkv.errors import RaftKvError

T = TypeVar("T")


class AsyncAsker(Protocol):
    """Who sends calls to the cluster: an `AsyncClient`."""

    @property
    def decode(self) -> bool:
        """Whether users get text instead of bytes."""

    @property
    def deadline_s(self) -> float:
        """Seconds until a call ends."""

    async def run(self, call: Call[T]) -> T:
        """Send a call and return its result."""

    def within_at_most(self, deadline_s: float | None) -> AsyncAsker:
        """Return the same with a deadline that is no later."""

    def in_background(self) -> AsyncAsker:
        """Return the same for calls that do not wait for others."""


async def drive(
    client: AsyncAsker, steps: Steps[T], pause: Callable[[float], Awaitable[None]] = sleep
) -> T:
    """Carry out a conversation; raises what it raises.

    It gets keys and values as bytes, whatever the user of the client gets.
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
