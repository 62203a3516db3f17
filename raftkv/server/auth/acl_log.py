"""ACL LOG and the counters of denied requests.

Identical denials within a minute share one entry with a count, and a new entry evicts the oldest,
so the log stays bounded. Passwords are never recorded.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.acl.checker import AUTH, CHANNEL, COMMAND, DATABASE, KEY, LEASE, SESSION, AclRefusal
from raftkv.seams import Clock
from raftkv.server.statistics import ServerStatistics

_ENTRIES_MAX: Final = 128
_MERGE_WINDOW_MS: Final = 60_000
# Limit: bytes kept of a key or name.
_SUBJECT_BYTES: Final = 1024
_COUNTERS: Final = {
    AUTH: "denied_logins",
    COMMAND: "denied_commands",
    KEY: "denied_keys",
    CHANNEL: "denied_channels",
    DATABASE: "denied_keys",
    SESSION: "denied_commands",
    LEASE: "denied_keys",
}


class DeniedError(CommandError):
    """The user is not allowed to send this request.

    Attributes:
        refusal: The reason for the denial.
    """

    def __init__(self, refusal: AclRefusal) -> None:
        super().__init__(refusal.message)
        self.refusal = refusal


@dataclass(slots=True)
class AclLogEntry:
    """One entry of ACL LOG.

    Attributes:
        reason: `auth`, `command`, `key`, `channel`, `database`, `session` or `lease`.
        context: `toplevel`, `multi` or `lua`.
        subject: The denied object; for a login, the user name.
        user: The user who was denied.
        client: The client's CLIENT LIST line at the latest occurrence.
        updated_ms: Clock time of the latest occurrence.
        count: Number of occurrences.
        number: Unique until the node restarts.
        created_wall_ms: Unix time of the first occurrence.
        updated_wall_ms: Unix time of the latest one.
    """

    reason: str
    context: str
    subject: bytes
    user: bytes
    client: bytes
    updated_ms: int
    count: int = 1
    number: int = 0
    created_wall_ms: int = 0
    updated_wall_ms: int = 0


class AclLog:
    """The most recent denials, newest first."""

    def __init__(self, clock: Clock, statistics: ServerStatistics) -> None:
        self._clock = clock
        self._statistics = statistics
        self._next_number = 0
        self.entries: list[AclLogEntry] = []

    def add(
        self,
        refusal: AclRefusal,
        *,
        user: bytes,
        context: str,
        describe: Callable[[], bytes] = bytes,
    ) -> None:
        """Count a denial and add it to the log.

        Args:
            refusal: What was denied; for a wrong password, the reason `auth` and the user name.
            user: The user who was denied.
            context: See `AclLogEntry`.
            describe: Returns the client's CLIENT LIST line, which is unknown for a script.
        """
        counter = _COUNTERS[refusal.reason]
        setattr(self._statistics, counter, getattr(self._statistics, counter) + 1)
        now_ms = self._clock.now_ms()
        subject = refusal.subject[:_SUBJECT_BYTES]
        fresh = AclLogEntry(refusal.reason, context, subject, user[:_SUBJECT_BYTES], b"", now_ms)
        fresh.created_wall_ms = fresh.updated_wall_ms = self._clock.wall_ms()
        for known in self.entries:
            if _is_same_denial(known, fresh) and now_ms - known.updated_ms <= _MERGE_WINDOW_MS:
                fresh.count += known.count
                fresh.number, fresh.created_wall_ms = known.number, known.created_wall_ms
                self.entries.remove(known)
                break
        else:
            fresh.number = self._next_number
            self._next_number += 1
        fresh.client = describe()
        self.entries.insert(0, fresh)
        del self.entries[_ENTRIES_MAX:]

    def add_from_store(self, refusal: AclRefusal, *, user: bytes, leads: bool) -> None:
        """Record an ACL denial in a script, in a search, or while applying a log entry.

        Only the leader records denials from log entries, because every node applies each entry, and
        does so again after a restart.
        """
        if refusal.reason not in (SESSION, LEASE) and not refusal.stage:
            self.add(refusal, user=user, context="lua")
        elif leads or refusal.stage == "read":
            self.add(refusal, user=user, context="toplevel")

    def clear(self) -> None:
        self.entries.clear()


def _is_same_denial(first: AclLogEntry, second: AclLogEntry) -> bool:
    return (first.reason, first.context, first.subject, first.user) == (
        second.reason,
        second.context,
        second.subject,
        second.user,
    )
