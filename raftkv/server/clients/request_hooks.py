"""Hooks that see a client's requests between parsing and execution.

A connection normally has no hooks and uses its parser directly, at no cost. CLIENT PAUSE, MONITOR,
RAFT TOP, SELECT and CLIENT TRACKING each install a hook. A `HookedParser` then wraps the parser and
passes its output through the hooks, in the order of `HookOrder`.
"""

from __future__ import annotations

import enum
from collections.abc import Callable
from typing import Protocol

from raftkv.resp.parser import Request

# Receives complete requests and returns those that may proceed.
RequestHook = Callable[[list[Request]], list[Request]]


class HookOrder(enum.IntEnum):
    """Order of the request hooks; later hooks do not see requests that an earlier one delays."""

    PAUSE = 0
    MONITOR = 1
    ACTIVITY = 2
    DATABASE = 3
    TRACKING = 4
    NUMBERING = 5


class Parser(Protocol):
    """Turns a connection's input into requests, as `RequestParser` does."""

    error: str | None
    carried: bool

    @property
    def held_bytes(self) -> int: ...

    def forget(self) -> None: ...

    def parse(self, data: bytes) -> list[Request]: ...


class HookedParser:
    """Wraps a parser and runs hooks on its output."""

    __slots__ = ("hooks", "inner", "stages")

    def __init__(self, inner: Parser) -> None:
        self.inner = inner
        self.stages: dict[HookOrder, RequestHook] = {}
        self.hooks: list[RequestHook] = []  # the same, and quicker to iterate

    @property
    def error(self) -> str | None:
        return self.inner.error

    @property
    def carried(self) -> bool:
        return self.inner.carried

    @property
    def held_bytes(self) -> int:
        return self.inner.held_bytes

    def forget(self) -> None:
        self.inner.forget()

    def parse(self, data: bytes) -> list[Request]:
        """Parse input and return the complete requests that pass all hooks."""
        return self.pass_on(self.inner.parse(data))

    def pass_on(self, requests: list[Request]) -> list[Request]:
        """Run requests through all hooks."""
        for stage in self.hooks:
            if not requests:
                break
            requests = stage(requests)
        return requests


def with_hook(
    parser: Parser | HookedParser, place: HookOrder, stage: RequestHook | None
) -> Parser | HookedParser:
    """Install a hook, or remove it if `stage` is None; return the parser to use from now on."""
    staged = parser if isinstance(parser, HookedParser) else HookedParser(parser)
    # New containers, in the order of execution: a running hook may cause this call.
    stages = {**staged.stages, place: stage}
    staged.stages = {at: hook for at in sorted(stages) if (hook := stages[at]) is not None}
    staged.hooks = [*staged.stages.values()]
    return staged if staged.stages else staged.inner
