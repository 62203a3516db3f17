"""The local copy behind a mirror: its content, its age, and when to refresh it.

A refresh is one linearizable read of the fields that have changed (ADR 77). The copy then holds
every write that was acknowledged before that read was sent, so its age is measured from that
moment, on the local clock alone. A watch only makes refreshes prompt.

Invariants: refreshes never overlap, so the copy never goes back. `values` is replaced, never
changed, so readers need no lock and never see half of an update. No I/O.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any, Final

from raftkv.client.conversations import Ask, Steps
from raftkv.client.protocol import decode_text
from raftkv.client.recipes.dict_values import Codec, shared_value
from raftkv.client.retry_policy import back_off_s
from raftkv.client.revision_commands import changes_call
from raftkv.errors import CommandError, RaftKvError, StaleMirrorError

# An idle mirror is refreshed this often, or four times within its bound.
POLL_S_MAX: Final = 1.0
# Least pause before a refresh for other clients' writes, so that a busy dict is read in batches.
_REST_S: Final = 0.05
# Timeout of a refresh, short enough to leave a frozen leader early. It doubles with each failure.
_TIMEOUT_S: Final = 1.0
_TIMEOUT_S_PER_KEY: Final = 20e-6


class LocalCopy:
    """The content of one hash as of a known time.

    It may be read while `required_s < confirmed_s > clock() - bound_s`.

    Attributes:
        values: The keys, with values as `shared_value` returns them.
        bound_s: Greatest age at which the copy may be read.
        confirmed_s: The copy holds every write that was acknowledged before this time.
        required_s: Reads need a copy that was confirmed after this time; infinite once closed.
        is_changed: A watch has reported a change since the last refresh began.
        needs_reload: The next refresh must not rely on the revision of the copy.
    """

    def __init__(
        self, name: bytes, codec: Codec, bound_s: float, clock: Callable[[], float]
    ) -> None:
        if not bound_s > 0:
            raise ValueError(f"bound_s must be positive, got {bound_s}")
        self.name = name
        self.values: dict[str, Any] = {}
        self.bound_s = bound_s
        self.confirmed_s = self.required_s = -math.inf
        self.is_changed = self.needs_reload = False
        self._codec = codec
        self._clock = clock
        self._revision = 0
        self._ended_s = -math.inf
        self._failures = 0
        self._failure = ""

    def require(self, time_s: float) -> None:
        """Refuse reads until the copy holds the writes before a time."""
        # Not `max`: another thread could run during the call.
        if time_s > self.required_s:
            self.required_s = time_s

    def check(self) -> None:
        """Raise `StaleMirrorError` unless the copy may be read."""
        age_s = self._clock() - self.confirmed_s
        if self.required_s == math.inf:
            problem = "is closed"
        elif age_s >= self.bound_s:
            problem = f"is {age_s:.1f} s old, above its bound of {self.bound_s:g} s{self._failure}"
        elif self.confirmed_s <= self.required_s:
            problem = f"has not caught up with this process{self._failure}"
        else:
            return
        raise StaleMirrorError(f"the mirror of {decode_text(self.name)!r} {problem}")

    def due_s(self, awaited_s: float) -> float:
        """Return when to refresh, if callers wait for the writes before `awaited_s`."""
        if self._failures:
            return self._ended_s + back_off_s(self._failures, 1.0)
        if self.confirmed_s <= max(awaited_s, self.required_s):
            return self._ended_s
        poll_s = self.confirmed_s + min(POLL_S_MAX, self.bound_s / 4)
        if not self.is_changed:
            return poll_s
        # Rest for as long as the last refresh took, which may have read the whole hash.
        return min(poll_s, self._ended_s + max(_REST_S, self._ended_s - self.confirmed_s))

    def timeout_s(self) -> float:
        """Return the timeout for the requests of the next refresh."""
        return (_TIMEOUT_S + _TIMEOUT_S_PER_KEY * len(self.values)) * 2.0 ** min(self._failures, 16)

    def refresh(self, has_reconnected: Callable[[], bool] = lambda: False) -> Steps[None]:
        """Bring the copy up to date; the client's reads must be linearizable.

        Args:
            has_reconnected: Tells whether the reply may be from a cluster that was rebuilt.
        """
        self.is_changed = False
        if self.needs_reload:
            self.needs_reload, self._revision = False, 0
        asked_s = self._clock()
        try:
            entry = yield Ask(changes_call(self.name, self._revision))
            if (has_reconnected() or self.needs_reload) and self._revision:
                self.needs_reload, self._revision = False, 0
                entry = yield Ask(changes_call(self.name, self._revision))
            self._apply(entry)
            self.confirmed_s, self._failures, self._failure = asked_s, 0, ""
        except RaftKvError as error:
            self._failures, self._failure = self._failures + 1, f": {error}"
            raise
        finally:
            self._ended_s = self._clock()

    def _apply(self, entry: dict[str, Any] | None) -> None:
        if entry is None:
            self.values, self._revision = {}, 0
            return
        if entry["type"] != "hash":
            raise CommandError(f"WRONGTYPE the key holds a {entry['type']}, not a hash")
        is_whole = "value" in entry
        if fields := entry["value" if is_whole else "changed"]:
            values = {} if is_whole else self.values.copy()
            for field, data in fields.items():
                if data is None:
                    values.pop(decode_text(field), None)
                else:
                    values[decode_text(field)] = shared_value(self._codec, data)
            self.values = values
        self._revision = entry["modify_revision"]
