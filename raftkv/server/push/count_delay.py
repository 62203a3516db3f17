"""Keeps PUBSUB from overlooking the subscribers that gateways are about to restore.

Some locks take a missing subscriber for a dead holder. So after an election PUBSUB waits until the
restorations have died down, and a subscriber that it has overlooked nonetheless is not resumed.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final
from zlib import crc32

from raftkv.server.pipeline.context import PipelineContext

# Gateways find a new leader within a second. The longest delay is below the clients' usual timeout.
DELAY_MS_MIN: Final = 2000
DELAY_MS_MAX: Final = 4000
_QUIET_MS: Final = 500
# A subscriber's last position is this much older, at most, than the failure of its leader is known.
_UNNOTICED_MS: Final = 3000
# Counts are remembered by a hash of their channel, which bounds the memory. Peers exchange it.
_HASHES: Final = 1 << 16
_ALL_CHANNELS: Final = _HASHES


def hashes_of(channels: list[bytes] | None) -> list[int]:
    return [_ALL_CHANNELS] if channels is None else [crc32(one) % _HASHES for one in channels]


class CountDelay:
    """When this node may count subscribers, and when any node last did."""

    def __init__(self, context: PipelineContext) -> None:
        self._context = context
        self._term = 0
        self._ends_ms = self._ends_ms_max = 0
        self._counted: dict[int, tuple[int, int]] = {}  # the term, and the cluster's time

    def follow_leader(self) -> bool:
        """Begin the delay if there is a new leader; return whether there is a leader."""
        context = self._context
        tracker, replica = context.leader_tracker, context.replica
        if not tracker.leads and tracker.leader is None:
            return False
        if replica.term != self._term:
            self._term = replica.term
            if context.table.logs_messages:
                now_ms = context.clock.now_ms()
                self._ends_ms_max = now_ms + DELAY_MS_MAX
                self._ends_ms = now_ms + DELAY_MS_MIN if tracker.leads else self._ends_ms_max
        return True

    def is_over(self) -> bool:
        context = self._context
        # Every gateway has a session, but a follower may not know of it yet.
        is_needless = context.leader_tracker.leads and not context.replica.store.session_count
        return self.follow_leader() and (is_needless or context.clock.now_ms() >= self._ends_ms)

    def note_restored(self) -> None:
        self.follow_leader()
        quiet_ms = self._context.clock.now_ms() + _QUIET_MS
        self._ends_ms = min(max(self._ends_ms, quiet_ms), self._ends_ms_max)

    def note_counted(self, term: int, hashes: Iterable[int]) -> None:
        """Record that a node has answered PUBSUB. A deposed leader still counts its subscribers."""
        if term >= self._context.replica.term:
            moment = (term, self._context.replica.store.present_ms)
            self._counted.update({one: moment for one in hashes if 0 <= one <= _ALL_CHANNELS})

    def has_overlooked(self, term: int, time_ms: int, channels: list[bytes]) -> bool:
        """Whether PUBSUB may have missed a subscriber that was last known to be connected then."""
        is_current = term == self._context.replica.term
        last = max(self._counted.get(one, (0, 0)) for one in (_ALL_CHANNELS, *hashes_of(channels)))
        return last >= (term, time_ms if is_current else time_ms + _UNNOTICED_MS)
