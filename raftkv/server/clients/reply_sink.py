"""The interface through which a request pipeline sends replies to its client.

It is implemented by socket connections (`connection`), by the stand-in for another node's client
(`receiver`), and by `ClosedSink`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol


class ReplySink(Protocol):
    """The source of a pipeline's requests and the destination of its replies.

    Attributes:
        writable: The client is accepting output.
    """

    writable: bool

    @property
    def origin(self) -> str:
        """The client's name in log events."""
        ...

    def has_unread_input(self) -> bool:
        """Whether input has arrived that the pipeline has not got yet."""
        ...

    def takes_pop(self, origin: object) -> bool:
        """Announce the reply to a pop that can be undone; return False if the client has left."""
        ...

    def describe(self) -> bytes:
        """Return the client's CLIENT LIST line."""
        ...

    def send(self, parts: Sequence[bytes]) -> None:
        """Send replies or push messages."""
        ...

    def messages_taken(self) -> None:
        """Called when all output, including push messages, has been sent."""
        ...

    def intake_changed(self) -> None:
        """Called when the pipeline may have started or stopped accepting requests."""
        ...

    def all_answered(self) -> None:
        """Called when the pipeline is ending and every request has its reply."""
        ...

    def fail(self) -> None:
        """Called when the pipeline is aborted, for example by an internal error."""
        ...


class ClosedSink:
    """Stand-in for a closed connection; discards all output."""

    __slots__ = ("origin", "writable")

    def __init__(self, origin: str) -> None:
        self.origin = origin
        self.writable = True

    def has_unread_input(self) -> bool:
        return False

    def takes_pop(self, origin: object) -> bool:
        return False

    def describe(self) -> bytes:
        """Return an empty line: a closed connection is not in CLIENT LIST."""
        return b""

    def send(self, parts: Sequence[bytes]) -> None:
        """Drop replies."""

    def messages_taken(self) -> None:
        """Do nothing."""

    def intake_changed(self) -> None:
        """Do nothing."""

    def all_answered(self) -> None:
        """Do nothing."""

    def fail(self) -> None:
        """Do nothing."""
