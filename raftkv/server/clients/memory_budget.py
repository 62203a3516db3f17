"""One shared limit for client state that outlives a request.

It covers MULTI queues, watches, subscriptions and tracked prefixes. Callers check the budget before
they allocate, and subtract what they free. Incomplete requests and unread replies are limited by
`client_eviction` instead.
"""

from __future__ import annotations

from typing import Final

from raftkv.errors import CommandError

OVERLOADED: Final = "NOTAPPLIED overloaded"


class MemoryBudget:
    """Memory budget for the MULTI queues, watches, subscriptions and prefixes of all clients.

    Attributes:
        used_bytes: Total in use.
    """

    def __init__(self, bytes_max: int) -> None:
        self.used_bytes = 0
        self._bytes_max = bytes_max

    def check(self, size: int) -> None:
        """Raise `CommandError` if `size` more bytes would exceed the budget."""
        if size and self.used_bytes + size > self._bytes_max:
            raise CommandError(OVERLOADED)
