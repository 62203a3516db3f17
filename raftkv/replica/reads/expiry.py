"""Keeps reads from returning what has expired by the leader's clock, but not yet in the log.

Such a key is *overdue*. A read must not hide it: after a leader change, a write could still find it
live. So the read waits until an entry has expired the key, or is refused. See ADR 81.
"""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from raftkv.kv.catalog.opcodes import ErrorReply, Opcode
from raftkv.types import LeaderTime

CANNOT_EXPIRE: Final = ErrorReply("NOTAPPLIED disk full: an expired key cannot be removed")

# These only name or count keys. They are needed to free space and to export, so are never refused.
LISTING_OPCODES: Final = frozenset(
    map(int, (Opcode.SCAN, Opcode.KEYS, Opcode.RANDOMKEY, Opcode.DBSIZE, Opcode.COUNTKEYSINSLOT))
)


class ExpiryCheck(Struct):
    """What a read does about overdue keys. Reads that are served together share one.

    Attributes:
        time: It returns nothing that has expired by then.
        deadline_ms: Monotonic time until which it may wait for an entry.
        refusal: The reply to a command that meets an overdue key; None to wait.
    """

    time: LeaderTime
    deadline_ms: int
    refusal: ErrorReply | None = None
