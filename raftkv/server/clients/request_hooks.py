"""Who sees the requests of a client before they are carried out.

Nobody, as a rule: then a connection has its parser, and nothing here costs anything. While
somebody monitors, pauses clients or has its keys tracked, a `StagedParser` stands in front of the
parser and hands what it returns through these stages, in the order of `Place`.

Owner: the connection. Callers: `monitors`, `pauses`, `selected`, `tracking`.
"""

from __future__ import annotations

import enum
from collections.abc import Callable

from raftkv.resp.parser import Request, RequestParser

# Takes whole requests, and returns those that go on.
Stage = Callable[[list[Request]], list[Request]]


class Place(enum.IntEnum):
    """Where a stage stands: what is held back is not seen by those behind it."""

    PAUSE = 0
    MONITOR = 1
    DATABASE = 2
    TRACKING = 3


class StagedParser:
    """Takes the place of a parser."""

    __slots__ = ("inner", "stages")

    def __init__(self, inner: RequestParser) -> None:
        """Stand in front of a parser, without stages."""
        self.inner = inner
        self.stages: dict[Place, Stage] = {}

    @property
    def error(self) -> str | None:
        """See `RequestParser`."""
        return self.inner.error

    @property
    def carried(self) -> bool:
        """See `RequestParser`."""
        return self.inner.carried

    @property
    def held_bytes(self) -> int:
        """See `RequestParser`."""
        return self.inner.held_bytes

    def forget(self) -> None:
        """See `RequestParser`."""
        self.inner.forget()

    def parse(self, data: bytes) -> list[Request]:
        """Return the whole requests that go on."""
        return self.pass_on(self.inner.parse(data))

    def pass_on(self, requests: list[Request]) -> list[Request]:
        """Hand requests through all stages."""
        for place in sorted(self.stages):
            if not requests:
                break
            requests = self.stages[place](requests)
        return requests


def with_stage(
    parser: RequestParser | StagedParser, place: Place, stage: Stage | None
) -> RequestParser | StagedParser:
    """Return what stands for a parser once a stage is there, or is none any more."""
    staged = parser if isinstance(parser, StagedParser) else StagedParser(parser)
    if stage is None:
        staged.stages.pop(place, None)
    else:
        staged.stages[place] = stage
    return staged if staged.stages else staged.inner
