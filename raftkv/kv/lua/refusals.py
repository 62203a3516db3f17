"""Remembers the scripts that this node has refused for a limit, and warns of those that repeat.

A library that polls with a script rarely reports its errors, so its queue would stop unnoticed.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from raftkv.encoding.text import prefix_label
from raftkv.kv.catalog.opcodes import Command, ScriptKind
from raftkv.kv.scripts.eval import UNDONE, unpack_context
from raftkv.kv.state.system.script_cache import digest_of

# A script is reported from this refusal on, until it has not been refused for `QUIET_MS`.
REFUSALS_MIN: Final = 3
QUIET_MS: Final = 6 * 60_000
# Limits: scripts that are remembered, those that the warning names, and the length of a name.
SCRIPTS_MAX: Final = 100
_SHOWN_MAX: Final = 3
_NAME_BYTES_MAX: Final = 64

_LESS: Final = "let the script do less in one call"
# What else helps, by a part of the error. The first match counts.
_REMEDIES: Final = {
    "free": "give the nodes more memory",
    "limits.request_bytes_max": "finish any upgrade, raise that limit",
    "limits.": "raise that limit",
    "timing.": "raise that limit",
    "maxmemory": "raise that limit",
}


class _Refused(NamedTuple):
    times: int
    last_ms: int
    reason: str


def script_label(user: bytes, script: Command) -> str:
    """Return the words that name a script, given as its EVAL command, and its user."""
    kind, text = unpack_context(script[1])[0], script[2]
    if kind == ScriptKind.FUNCTION:
        name = f"the function {prefix_label(text[:_NAME_BYTES_MAX])}"
    elif kind in (ScriptKind.LIBRARY, ScriptKind.LIBRARIES):
        name = "a function library"
    else:
        name = f"the script {prefix_label(text if kind == ScriptKind.DIGEST else digest_of(text))}"
    return f"{name} of the user {prefix_label(user[:_NAME_BYTES_MAX])}"


class ScriptRefusals:
    """The recent refusals of each script and user."""

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self._by_label: dict[str, _Refused] = {}

    def note(self, label: str, error: str) -> None:
        """Count a refusal of the script with this `script_label`."""
        known = self._recent()
        times = known.pop(label).times if label in known else 0
        if len(known) >= SCRIPTS_MAX:
            # Scripts that differ in each call must not displace one that repeats.
            del known[min(known, key=lambda one: min(known[one].times, REFUSALS_MIN))]
        reason = error.removeprefix("ERR ").removeprefix("not executed: ").removesuffix(UNDONE)
        known[label] = _Refused(times + 1, self._now_ms(), reason)
        self._by_label = known

    def _recent(self) -> dict[str, _Refused]:
        since_ms = self._now_ms() - QUIET_MS
        return {label: one for label, one in self._by_label.items() if one.last_ms > since_ms}

    @property
    def warning(self) -> str:
        """`Status.script_warning`."""
        texts = sorted(
            f"{label} is refused again and again ({one.reason}): {_remedy(one.reason)}"
            for label, one in self._recent().items()
            if one.times >= REFUSALS_MIN
        )
        if len(texts) > _SHOWN_MAX:
            texts[_SHOWN_MAX:] = [f"and so are {len(texts) - _SHOWN_MAX} more"]
        return "; ".join(texts)


def _remedy(reason: str) -> str:
    return next(
        (f"{text}, or {_LESS}" for part, text in _REMEDIES.items() if part in reason), _LESS
    )
