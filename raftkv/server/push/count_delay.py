"""Keeps PUBSUB from overlooking the subscribers that gateways are about to restore.

Some locks take a missing subscriber for a dead holder. So after an election PUBSUB waits until the
counts are *settled*: each session of a gateway has been reported as having its subscribers back,
and no subscriber of the former leader is missing. Failing that, it waits until the restorations
have died down. A subscriber that it has overlooked nonetheless is not resumed.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final
from zlib import crc32

from raftkv.server.pipeline.context import PipelineContext
from raftkv.types import NodeId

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
    """When this node may count subscribers, and when any node last did.

    Attributes:
        missing: By former leader, its counts that it has not repeated, less the subscribers that
            were restored here. A name is the position of its kind, and the channel or pattern.
    """

    def __init__(self, context: PipelineContext) -> None:
        self._context = context
        self._term = 0
        self._ends_ms = self._ends_ms_max = 0
        self.missing: dict[NodeId, dict[tuple[int, bytes], int]] = {}
        self._unreported: set[int] | None = None  # sessions; None unless they show all gateways
        self._announced = (0, 0)  # the term whose leader is settled, and since when
        self._counted: dict[int, tuple[int, int]] = {}  # the term, and the cluster's time

    def follow_leader(self) -> bool:
        """Begin the delay if there is a new leader; return whether there is a leader."""
        context = self._context
        tracker, replica = context.leader_tracker, context.replica
        if not tracker.leads and tracker.leader is None:
            return False
        if replica.term != self._term:
            self._term, self._unreported = replica.term, None
            if tracker.leads and replica.store.status.gateway_session_room > 0:
                self._unreported = replica.store.status.gateway_session_ids()
            if context.table.logs_messages:
                now_ms = context.clock.now_ms()
                self._ends_ms_max = now_ms + DELAY_MS_MAX
                self._ends_ms = now_ms + DELAY_MS_MIN if tracker.leads else self._ends_ms_max
        return True

    @property
    def is_settled(self) -> bool:
        """Whether this node leads, and expects no more subscribers."""
        if not (self._context.leader_tracker.leads and self.follow_leader()):
            return False
        return self._unreported == set() and not any(self.missing.values())

    @property
    def have_gateways_reported(self) -> bool:
        """Whether every gateway has restored its subscribers on this leader, or closed them."""
        return self.follow_leader() and self._unreported == set()

    def is_over(self) -> bool:
        context = self._context
        if not self.follow_leader():
            return False
        now_ms = context.clock.now_ms()
        if now_ms >= self._ends_ms:
            return True
        if context.leader_tracker.leads:
            return self.is_settled or not context.replica.store.status.session_count
        term, since_ms = self._announced
        # The former leader's counts may still be on their way here, or it has no own subscribers.
        is_complete = not any(self.missing.values()) or now_ms >= since_ms + _QUIET_MS
        return term == self._term and is_complete

    def note_reported(self, session_ids: list[int]) -> None:
        """Record that the gateway of these sessions has no subscriber left to restore."""
        if self._unreported:
            self._unreported.difference_update(session_ids)

    def note_announced(self, term: int) -> None:
        """Record that the leader of a term is settled, and has sent its counts."""
        if term > self._announced[0]:
            self._announced = (term, self._context.clock.now_ms())

    def note_restored(self, names_by_kind: list[list[bytes]]) -> None:
        self.follow_leader()
        for counts in filter(None, self.missing.values()):
            for kind, names in enumerate(names_by_kind):
                for name in names:
                    if (count := counts.pop((kind, name), 0)) > 1:
                        counts[kind, name] = count - 1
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
