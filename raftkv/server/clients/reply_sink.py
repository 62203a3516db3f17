"""What a stream of requests knows of its client: something that takes replies.

A connection is one, with a socket (`connection`); so is what stands for the client of another
node (`forwarding`), and for one that is gone.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol


class Client(Protocol):
    """Where the requests of a stream come from, and its replies go.

    Attributes:
        writable: It takes its replies.
    """

    writable: bool

    @property
    def origin(self) -> str:
        """Its name, for the log."""
        ...

    def describe(self) -> bytes:
        """Return its line of CLIENT LIST."""
        ...

    def send(self, parts: Sequence[bytes]) -> None:
        """Take replies, or messages between them."""
        ...

    def messages_taken(self) -> None:
        """Everything was sent, messages too."""
        ...

    def intake_changed(self) -> None:
        """Whether more requests are welcome may have changed."""
        ...

    def all_answered(self) -> None:
        """Everything is answered, and nothing more is taken."""
        ...

    def fail(self) -> None:
        """The stream has ended because of a defect."""
        ...


class GoneClient:
    """Stands for a client whose connection is gone: what still comes for it goes nowhere."""

    __slots__ = ("origin", "writable")

    def __init__(self, origin: str) -> None:
        """Keep its name, for the log."""
        self.origin = origin
        self.writable = True

    def describe(self) -> bytes:
        """It is in no list."""
        return b""

    def send(self, parts: Sequence[bytes]) -> None:
        """Drop replies."""

    def messages_taken(self) -> None:
        """Nobody counts."""

    def intake_changed(self) -> None:
        """Nothing more comes."""

    def all_answered(self) -> None:
        """Nothing is left to be closed."""

    def fail(self) -> None:
        """The same."""
