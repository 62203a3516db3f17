"""Keeps counting the subscribers of a gateway that restarts, until they are restored.

They get their messages by a replay, so PUBLISH and PUBSUB must not take them for gone. The mailbox
of the closed link keeps its subscriptions and their share of the memory budget, and drops messages.

Runs only on the event loop thread.
"""

from __future__ import annotations

from typing import Final

from raftkv.server.push.mailbox import Mailbox

ABSENCE_MS_MAX: Final = 10_000
_EVICTED_MAX: Final = 16_384


class AbsentSubscribers:
    """The leader's subscribers that have no link, by their CLIENT ID."""

    def __init__(self) -> None:
        self._kept: dict[int, tuple[int, Mailbox]] = {}  # in the order of their deadlines
        self._evicted: dict[int, None] = {}

    def note_evicted(self, client_id: int) -> None:
        """Remember a subscriber whose gateway may get no CLOSE, and would then resume it."""
        self._evicted[client_id] = None
        if len(self._evicted) > _EVICTED_MAX:
            del self._evicted[next(iter(self._evicted))]

    def was_evicted(self, client_id: int) -> bool:
        return client_id in self._evicted

    def keep(self, client_id: int, mailbox: Mailbox, now_ms: int) -> None:
        self.release(client_id)
        self._kept[client_id] = (now_ms + ABSENCE_MS_MAX, mailbox)

    def release(self, client_id: int) -> bool:
        """Stop counting a subscriber; return whether it was counted until now."""
        kept = self._kept.pop(client_id, None)
        if kept is not None:
            kept[1].clear()
        return kept is not None

    def expire(self, now_ms: int, *, leads: bool) -> None:
        """Release the overdue subscribers, or all once they can only return to another node."""
        for client_id, (ends_ms, _) in [*self._kept.items()]:
            if leads and ends_ms > now_ms:
                return
            self.release(client_id)
