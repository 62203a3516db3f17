"""The budget for client state that outlives a request.

It covers MULTI queues, watched keys, subscriptions and tracked prefixes. Callers check the budget
before they allocate, and subtract what they free. Incomplete requests and unread replies are
limited by `client_eviction` instead.
"""

from __future__ import annotations

from typing import Final

from raftkv.config.limits import Limits
from raftkv.errors import CommandError
from raftkv.system.fair_share import Budget, Holding

OVERLOADED: Final = "NOTAPPLIED overloaded"


def memory_budget(limits: Limits) -> Budget[bytes]:
    """Return a node's budget. One user can take half, because one transaction may need much."""
    size = limits.uncommitted_bytes_max
    return Budget("memory for transactions and subscriptions", 2 * size, user_max=size)


def check_room(holding: Holding, user: bytes, size: int) -> None:
    """Raise `CommandError` unless a connection of this user may hold `size` more bytes."""
    if not holding.admits(user, size):
        raise CommandError(OVERLOADED)
