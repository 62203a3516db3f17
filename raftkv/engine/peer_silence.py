"""Measures how long a peer has been silent, excluding this node's own stalls.

A node that executes a long command reads no messages, and a leader sends no requests. Only failure
detection timers may subtract such a stall; read leases and staleness use real time.
"""

from __future__ import annotations

from collections import deque
from typing import Final

# Limit: stalls subtracted from one silence. Without it, a node that is always busy would never
# notice a dead peer.
EXCUSED_MAX: Final = 3


class OwnStalls:
    """Recent periods in which this node was blocked and had told its peers that it was busy."""

    def __init__(self) -> None:
        # For each stall: the time of the step that followed it, and its length.
        self._latest: deque[tuple[int, int]] = deque(maxlen=EXCUSED_MAX)

    def add(self, now_ms: int, stalled_ms: int) -> None:
        """Record that this node was blocked between the previous Raft step and `now_ms`."""
        self._latest.append((now_ms, stalled_ms))

    def excuses_another(self, heard_ms: int) -> bool:
        """Whether a peer's silence since `heard_ms` may be discounted for one more local stall."""
        return len(self._latest) < EXCUSED_MAX or self._latest[0][0] <= heard_ms

    def silence_ms(self, heard_ms: int, now_ms: int) -> int:
        """Return the time since `heard_ms`, minus this node's stalls in that period."""
        silence_ms = now_ms - heard_ms
        for ended_ms, stalled_ms in self._latest:
            silence_ms -= max(0, min(stalled_ms, ended_ms - heard_ms))
        return silence_ms
