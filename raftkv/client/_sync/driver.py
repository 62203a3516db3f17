# Made from client/_async/driver.py by `python -m tests.tools.sync_client`: change it there.
"""What leases and recipes know of a client, and how it carries out their conversations.

`Asker` is all that they ask of one, so that neither has to know the other.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol, TypeVar

from raftkv.client._sync.waiting import sleep
from raftkv.client.calls import Call
from raftkv.client.conversations import Steps
from raftkv.client.retry_policy import Pause
from raftkv.errors import RaftKvError

T = TypeVar("T")


class Asker(Protocol):
    """Who sends calls to the cluster: a `Client`."""

    @property
    def decode(self) -> bool:
        """Whether users get text instead of bytes."""

    @property
    def deadline_s(self) -> float:
        """Seconds until a call ends."""

    def run(self, call: Call[T]) -> T:
        """Send a call and return its result."""

    def within_at_most(self, deadline_s: float | None) -> Asker:
        """Return the same with a deadline that is no later."""

    def in_background(self) -> Asker:
        """Return the same for calls that do not wait for others."""


def drive(client: Asker, steps: Steps[T], pause: Callable[[float], None] = sleep) -> T:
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
            pause(step.seconds)
            continue
        try:
            asker = client.within_at_most(step.deadline_s)
            answer = asker.run(step.call._replace(holds_text=False))
        except RaftKvError as error:
            failure = error
