"""Memory that clients may take for longer than a request lasts, all of them together.

What they have queued since MULTI, watch, and listen to is bounded by one limit. Whoever
takes some checks it first, and gives back what it took. What they hold of unfinished
requests and unread replies is in `client_memory`.
"""

from __future__ import annotations

from typing import Final

from raftkv.errors import CommandError

OVERLOADED: Final = "NOTAPPLIED overloaded"


class Allowance:
    """Memory for what clients have queued since MULTI, watch, and listen to.

    Attributes:
        used_bytes: Of all of them together.
    """

    def __init__(self, bytes_max: int) -> None:
        """Start with nothing used."""
        self.used_bytes = 0
        self._bytes_max = bytes_max

    def check(self, size: int) -> None:
        """Raise `CommandError` if there is no room for so many bytes more."""
        if size and self.used_bytes + size > self._bytes_max:
            raise CommandError(OVERLOADED)
