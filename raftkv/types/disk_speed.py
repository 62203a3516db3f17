"""When a disk counts as slow or hanging. Nodes and `raftkv health` judge by the same rules."""

from __future__ import annotations

from typing import Final

# A sync that takes longer than this is hanging, and the other nodes stop waiting for it.
HANGING_MS: Final = 5000
# Syncs that take this long are slow even if no disk is faster.
SLOW_MS: Final = 500
# Ordinary spinning and network disks stay below this.
_MARGIN_MS: Final = 100
# Stands in for a node that reports no time. Such a release stops working at a sync of 600 ms.
UNREPORTED_MS: Final = 250


def is_much_slower(sync_ms: int, other_ms: int) -> bool:
    """Whether writes would suffer badly if they waited for one disk instead of the other."""
    return sync_ms >= 2 * other_ms + _MARGIN_MS
