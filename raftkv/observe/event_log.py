"""In-memory log of a node's notable events, for the live page.

Only the listed events and fields are kept: none that could contain a key, a value, a path or a
secret. Each kind of event is bounded separately, so a flood of one kind never evicts the elections.
Event numbers increase by one and are never reused.

Events may be added from any thread.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Mapping
from typing import Final

import msgspec

# Limits: events kept per kind, and characters per field.
KIND_MAX: Final = 60
_FIELD_CHARACTERS_MAX: Final = 300

# Event -> fields to keep. Anything else appears only in the process log.
RECORDED_FIELDS: Final[Mapping[str, tuple[str, ...]]] = {
    "admitted": (),
    "client_too_slow": (),
    "clients_limited": ("possible",),
    "clients_refused": ("places",),
    "clock_error": ("error_ms",),
    "clock_stepped": ("by_ms",),
    "disk_full": (),
    "disk_space_returned": (),
    "file_damaged": ("file", "reason"),
    "file_repaired": ("file", "duration_ms"),
    "formats_raised": ("to",),
    "leader_changed": ("role", "term", "leader", "silent_ms"),
    "majority_lost": (),
    "majority_restored": (),
    "maxmemory_cleared": (),
    "maxmemory_left": (),
    "maxmemory_near": (),
    "maxmemory_reached": (),
    "member_added": ("member", "role"),
    "member_demoted": ("member",),
    "member_disk_replaced": ("member",),
    "member_moved": ("member",),
    "member_promoted": ("member", "role"),
    "member_removed": ("member",),
    "memory_cleared": (),
    "memory_near_limit": (),
    "old_copy_detected": (),
    "peer_link_down": ("node", "reason"),
    "peer_link_refused": ("node", "reason"),
    "peer_link_up": ("node",),
    "peer_log_regressed": ("peer", "acknowledged", "last_index"),
    "peer_reachable": ("node", "after_s"),
    "peer_unreachable": ("node", "cause"),
    "removed": (),
    "snapshot_installed": ("index", "keys"),
    "snapshot_postponed": ("reason",),
    "snapshot_refused": ("peer",),
    "snapshot_sending": ("peer", "size"),
    "snapshot_taken": ("index", "keys"),
    "snapshot_unverified": ("index",),
    "started": ("version",),
    "state_differs": ("peer", "index"),
    "state_diverged": ("index",),
    "stopping": (),
    "subscriber_too_slow": (),
    "waiting_to_be_added": ("peer",),
    "wal_tail_dropped": (),
}


class RecordedEvent(msgspec.Struct, frozen=True):
    """One recorded event.

    Attributes:
        number: Sequence number within this process, from 1.
        at_ms: Unix time in milliseconds, by the node's clock.
        name: The event's name in the log.
        fields: The fields listed in `RECORDED_FIELDS`.
    """

    number: int
    at_ms: int
    name: str
    fields: dict[str, int | str]


class EventLog:
    """The most recent events of one node."""

    def __init__(self, wall_ms: Callable[[], int]) -> None:
        """Create an empty log; `wall_ms` returns Unix time in milliseconds."""
        self._wall_ms = wall_ms
        self._kinds: dict[str, deque[RecordedEvent]] = {}
        self._lock = threading.Lock()
        self._last_number = 0

    def note(self, name: str, fields: Mapping[str, object]) -> None:
        """Record an event if it is listed in `RECORDED_FIELDS`."""
        names = RECORDED_FIELDS.get(name)
        if names is None:
            return
        kept = {field: _plain(fields[field]) for field in names if field in fields}
        with self._lock:
            self._last_number += 1
            event = RecordedEvent(self._last_number, self._wall_ms(), name, kept)
            self._kinds.setdefault(name, deque(maxlen=KIND_MAX)).append(event)

    def after(self, number: int, count_max: int) -> list[RecordedEvent]:
        """Return up to `count_max` events with a sequence number above `number`, oldest first."""
        with self._lock:
            if number >= self._last_number:
                return []
            found = [one for kind in self._kinds.values() for one in kind if one.number > number]
        found.sort(key=lambda one: one.number)
        return found[:count_max]


def _plain(value: object) -> int | str:
    return value if isinstance(value, int) else str(value)[:_FIELD_CHARACTERS_MAX]
