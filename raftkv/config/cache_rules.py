"""Cache rules, as config files and RAFT CACHE state them. The limits are part of the log format."""

from __future__ import annotations

from typing import Final, NamedTuple

from raftkv.config.value_types import KIB, Number
from raftkv.types import size_text

RULES_MAX: Final = 64
PREFIX_BYTES_MAX: Final = 1024
# The size of a rule that exempts its keys from eviction.
KEEP: Final = 0
DATABASE: Final = Number(0, 15, "", "The database.")
SIZE: Final = Number(KIB, 1 << 50, "bytes", "The cache's size, counted like `limits.maxmemory`.")
# A keep rule for `lock:*` would protect no lock. RAFT CACHE takes such a prefix, as literal text.
NO_PATTERN: Final = "has a *, but a prefix is not a pattern: give only the text before the *"


class CacheRule(NamedTuple):
    """Limits the keys of a database that have a prefix to `bytes_max`, unless that is `KEEP`."""

    db: int
    prefix: bytes
    bytes_max: int

    def __str__(self) -> str:
        prefix = f" prefix {repr(self.prefix)[1:]}" if self.prefix else ""
        return f"db {self.db}{prefix} ({size_text(self.bytes_max) if self.bytes_max else 'keep'})"
