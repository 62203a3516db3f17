"""Matches channels against the patterns of subscribers, within a time budget.

Every node matches every message, outside any command that could be refused. So once matching has
blocked the event loop for too long, messages miss the remaining patterns until the loop runs again.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from raftkv.kv.algorithms.glob_match import Matcher, compile_pattern

# Limit: time between two calls of `renew`; well below that after which a leader counts as stuck.
MATCHING_MS_MAX: Final = 4000
# A match takes at most the length of the channel times that of the pattern in steps.
_MATCH_STEPS_MAX: Final = 1 << 27
_UNTIMED_STEPS: Final = 1 << 20

# Each pattern is compiled at its first use, so that this counts against the budget too.
type Patterns = dict[bytes, Matcher | None]


class PatternMatching:
    """The budget of one node; `dropped` counts the messages that have exceeded it."""

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self._left_ms = MATCHING_MS_MAX
        self.dropped = 0

    def matching(self, patterns: Patterns, channel: bytes) -> list[bytes]:
        """Return the patterns that match a channel."""
        found: list[bytes] = []
        ends_ms = self._now_ms() + self._left_ms
        length, steps = len(channel) + 1, _UNTIMED_STEPS * (self._left_ms <= 0)
        for pattern, compiled in patterns.items():
            steps += length * len(pattern)
            if steps >= _UNTIMED_STEPS or compiled is None:
                if steps > _MATCH_STEPS_MAX or self._now_ms() >= ends_ms:
                    self.dropped += 1
                    break
                steps = 0
            matches = compiled
            if matches is None:
                matches = patterns[pattern] = compile_pattern(pattern)
            if matches(channel):
                found.append(pattern)
        self._left_ms = ends_ms - self._now_ms()
        return found

    def renew(self) -> int:
        """Start a new budget; return how often a message missed some patterns under the last."""
        dropped, self.dropped, self._left_ms = self.dropped, 0, MATCHING_MS_MAX
        return dropped
