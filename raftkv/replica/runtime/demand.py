"""Tells background work whether clients need this node, so that it pauses only for them.

A follower serves the leader's clients too, because they wait for its acknowledgements.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from raftkv.engine.ready import Ready

# A node is idle this long after the last sign of a client.
QUIET_MS: Final = 50


class Demand:
    """When clients last needed this node.

    Attributes:
        client_input: Returns a number that changes whenever a client sends something to this node.
    """

    def __init__(self, heartbeat_ms: int) -> None:
        self.client_input: Callable[[], int] = lambda: 0
        self._heartbeat_ms = heartbeat_ms
        self._input = self._replied_ms = self._idle_ms = self._quiet_ms = 0

    def note(self, now_ms: int) -> None:
        """Record that a client waits."""
        self._idle_ms = now_ms + QUIET_MS

    def note_request(self, now_ms: int) -> None:
        """Record that a request has arrived, here or through another node."""
        self._idle_ms = self._quiet_ms = now_ms + QUIET_MS

    def note_following(self, ready: Ready, now_ms: int) -> None:
        """Look at a follower's step. Rounds for reads differ from heartbeats only by their rate."""
        if ready.records:
            self.note(now_ms)
        elif ready.messages:
            if 2 * (now_ms - self._replied_ms) < self._heartbeat_ms:
                self.note(now_ms)
            self._replied_ms = now_ms

    def is_idle(self, now_ms: int) -> bool:
        """Whether background work may go on without a pause."""
        return self.is_quiet(now_ms) and now_ms >= self._idle_ms

    def is_quiet(self, now_ms: int) -> bool:
        """Whether no request has arrived lately; an earlier one may still be in progress."""
        received = self.client_input()
        if received != self._input:
            self._input = received
            self.note_request(now_ms)
        return now_ms >= self._quiet_ms
