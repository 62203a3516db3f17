"""Translates between log time, which the store holds, and the wall time that clients use.

Wall time is log time plus the store's offset. Every absolute time passes through one of these two
functions where it enters or leaves; `kv.commands.inner_times` does so for the times inside a value.

Invariants: an offset of 0 changes nothing; a positive time stays positive, and within 64 bits;
other numbers, such as 0 for no deadline, stay as they are.
"""

from __future__ import annotations

from typing import Final

# Times from here on, in 100 million years, are not moved. Clients use them to mean never, so they
# must be read back exactly, and moving the largest would overflow.
FAR_MS: Final = 3 << 60


def to_wall_time(time_ms: int, offset_ms: int) -> int:
    if not offset_ms or not 0 < time_ms < FAR_MS:
        return time_ms
    return min(max(time_ms + offset_ms, 1), FAR_MS - 1)


def to_log_time(time_ms: int, offset_ms: int) -> int:
    return to_wall_time(time_ms, -offset_ms)
