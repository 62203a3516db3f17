"""The rare events of one node that are worth telling later, kept in memory.

Owns which events are told and which of their fields: none that could hold a key, a
value, a path or a secret. Invariants: bounded, each kind of event by itself, so that a
flood of one never pushes out the elections; numbers grow by one and are never reused.

Who calls: `observe.logs` for each event, from any thread; `observe.peer_reports` reads.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Mapping
from typing import Final

import msgspec

from raftkv.transport.handshake import RefusalReason

# Limits: events kept of each kind, and characters of one field.
KIND_MAX: Final = 60
_FIELD_CHARACTERS_MAX: Final = 300

# Kind of the frames in which nodes tell each other of these; here, because this module is
# loaded from the start, and the one that sends them with the admin port.
PEER_OBSERVE: Final = 19

# Event -> the fields that are told. What is not listed stays in the log.
TOLD: Final[Mapping[str, tuple[str, ...]]] = {
    "admitted": (),
    "client_too_slow": (),
    "clients_limited": ("possible",),
    "clients_refused": ("places",),
    "clock_error": ("error_ms",),
    "disk_full": (),
    "disk_space_returned": (),
    "formats_raised": ("to",),
    "leader_changed": ("role", "term", "leader", "silent_ms"),
    "member_added": ("member",),
    "member_demoted": ("member",),
    "member_disk_replaced": ("member",),
    "member_moved": ("member",),
    "member_promoted": ("member",),
    "member_removed": ("member",),
    "must_be_upgraded": ("peer",),
    "peer_link_down": ("node", "reason"),
    "peer_link_refused": ("node", "reason"),
    "peer_link_up": ("node",),
    "peer_log_regressed": ("peer", "acknowledged", "last_index"),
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
# Two nodes that dial each other at the same time settle it so, and nothing is wrong.
_ROUTINE: Final = frozenset((RefusalReason.WRONG_DIRECTION.text,))


class Happening(msgspec.Struct, frozen=True):
    """One event that is told.

    Attributes:
        number: Of this process, from 1.
        at_ms: When, since the Unix epoch, by the clock of the node.
        name: As in the log.
        fields: As `TOLD` names them.
    """

    number: int
    at_ms: int
    name: str
    fields: dict[str, int | str]


class Journal:
    """The last events of one node."""

    def __init__(self, wall_ms: Callable[[], int]) -> None:
        """Start empty.

        Args:
            wall_ms: Milliseconds since the Unix epoch.
        """
        self._wall_ms = wall_ms
        self._kinds: dict[str, deque[Happening]] = {}
        self._lock = threading.Lock()
        self._last_number = 0

    def note(self, name: str, fields: Mapping[str, object]) -> None:
        """Keep an event if it is one that is told."""
        told = TOLD.get(name)
        if told is None or fields.get("reason") in _ROUTINE:
            return
        kept = {field: _plain(fields[field]) for field in told if field in fields}
        with self._lock:
            self._last_number += 1
            happening = Happening(self._last_number, self._wall_ms(), name, kept)
            self._kinds.setdefault(name, deque(maxlen=KIND_MAX)).append(happening)

    def after(self, number: int, count_max: int) -> list[Happening]:
        """Return the oldest events above a number, in order."""
        with self._lock:
            if number >= self._last_number:
                return []
            found = [one for kind in self._kinds.values() for one in kind if one.number > number]
        found.sort(key=lambda one: one.number)
        return found[:count_max]


def _plain(value: object) -> int | str:
    return value if isinstance(value, int) else str(value)[:_FIELD_CHARACTERS_MAX]
