"""The real clock and random generator for leases and recipes.

Where the system supports it, the clock keeps running during suspend: a laptop that wakes up must
not assume that it still holds its leases.
"""

from __future__ import annotations

import random
import secrets
import time
from collections.abc import Callable
from functools import partial

from raftkv.client.conversations import Environment
from raftkv.client.leases import LEASE_ID_MAX
from raftkv.client.recipes.locks import MARK_BYTES

_BOOT_CLOCK: int | None = getattr(time, "CLOCK_BOOTTIME", None)

# Returns monotonic seconds, including time spent suspended where possible. It is not a Python
# function, because every read of a mirror calls it.
boot_s: Callable[[], float] = (
    time.monotonic if _BOOT_CLOCK is None else partial(time.clock_gettime, _BOOT_CLOCK)
)


def new_lease_id() -> int:
    """Return a random lease id."""
    return secrets.randbelow(LEASE_ID_MAX) + 1


def new_mark() -> bytes:
    """Return a random marker that makes a lock holder's value unique."""
    return secrets.token_hex(MARK_BYTES // 2).encode()


REAL_ENV = Environment(boot_s, random.SystemRandom().random)
