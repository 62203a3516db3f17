"""What this node has refused to whom: the counters, and ACL LOG.

Equal refusals of a minute are one entry with a count, and the oldest entry makes room for a new
one, so that nobody can fill the log. No password gets here. Owner: the service.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.acl.checker import AUTH, CHANNEL, COMMAND, KEY, LEASE, SESSION, Refusal
from raftkv.seams import Clock
from raftkv.server.statistics import Statistics

_ENTRIES_MAX: Final = 128
_TOGETHER_MS: Final = 60_000
# Limit: bytes that are shown of a key or a name.
_SUBJECT_BYTES: Final = 1024
_COUNTERS: Final = {
    AUTH: "denied_logins",
    COMMAND: "denied_commands",
    KEY: "denied_keys",
    CHANNEL: "denied_channels",
    SESSION: "denied_commands",
    LEASE: "denied_keys",
}


class DeniedError(CommandError):
    """A request that its user may not send.

    Attributes:
        refusal: Why.
    """

    def __init__(self, refusal: Refusal) -> None:
        """Take Redis' text for it."""
        super().__init__(refusal.message)
        self.refusal = refusal


@dataclass(slots=True)
class Denial:
    """One entry of ACL LOG.

    Attributes:
        reason: `auth`, `command`, `key`, `channel`, `session` or `lease`.
        context: `toplevel`, `multi` or `lua`.
        subject: What was refused; of a login, the name of the user.
        user: Who was refused it.
        client: His line of CLIENT LIST, at the last time.
        updated_ms: Clock time of that.
        count: How often.
    """

    reason: str
    context: str
    subject: bytes
    user: bytes
    client: bytes
    updated_ms: int
    count: int = 1


class Denials:
    """The newest refusals, that of the last moment in front."""

    def __init__(self, clock: Clock, statistics: Statistics) -> None:
        """Start without any."""
        self._clock = clock
        self._statistics = statistics
        self.entries: list[Denial] = []

    def add(
        self,
        refusal: Refusal,
        *,
        user: bytes,
        context: str,
        describe: Callable[[], bytes] = bytes,
    ) -> None:
        """Count a refusal and note it.

        Args:
            refusal: What for; with the reason `auth` and a name for a wrong password.
            user: Who was refused.
            context: See `Denial`.
            describe: Returns the line of CLIENT LIST; of a script nobody knows it.
        """
        counter = _COUNTERS[refusal.reason]
        setattr(self._statistics, counter, getattr(self._statistics, counter) + 1)
        now_ms = self._clock.now_ms()
        subject = refusal.subject[:_SUBJECT_BYTES]
        fresh = Denial(refusal.reason, context, subject, user[:_SUBJECT_BYTES], b"", now_ms)
        for known in self.entries:
            if _is_like(known, fresh) and now_ms - known.updated_ms <= _TOGETHER_MS:
                fresh.count += known.count
                self.entries.remove(known)
                break
        fresh.client = describe()
        self.entries.insert(0, fresh)
        del self.entries[_ENTRIES_MAX:]

    def add_from_store(self, refusal: Refusal, *, user: bytes, leads: bool) -> None:
        """Note what a script was refused, or a command in the log.

        Every node applies the latter, also at each start, so only a leader notes it.
        """
        if refusal.reason not in (SESSION, LEASE):
            self.add(refusal, user=user, context="lua")
        elif leads:
            self.add(refusal, user=user, context="toplevel")

    def clear(self) -> None:
        """Forget all entries."""
        self.entries.clear()


def _is_like(first: Denial, second: Denial) -> bool:
    return (first.reason, first.context, first.subject, first.user) == (
        second.reason,
        second.context,
        second.subject,
        second.user,
    )
