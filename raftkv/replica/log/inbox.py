"""Queues the Raft engine's input, and limits how much of it each turn processes.

A follower that is catching up receives megabytes while it processes earlier ones. Processing them
all at once would mean one long write and one long turn, during which even more would arrive.
"""

from __future__ import annotations

from typing import Final

from raftkv.engine.ready import Inbound, PeerMessage

# Limit: bytes of messages per turn, not counting the last message, which can hold
# `limits.append_bytes_max` and take 3 ms by itself.
INBOX_BYTES_MAX: Final = 1 << 15


class Inbox:
    """Queue of peer messages, link changes and worker results.

    Attributes:
        items: The input that waits, oldest first.
    """

    def __init__(self, bytes_max: int = INBOX_BYTES_MAX) -> None:
        self.items: list[Inbound] = []
        self._bytes_max = bytes_max

    def add(self, item: Inbound) -> None:
        self.items.append(item)

    def add_first(self, item: Inbound) -> None:
        """Put an item at the front of the queue, so that it is processed next."""
        self.items.insert(0, item)

    def take(self) -> list[Inbound]:
        """Remove and return the items to process in one turn."""
        items = self.items
        if len(items) <= 1:
            self.items = []
            return items
        size = 0
        for count, item in enumerate(items, 1):
            if type(item) is PeerMessage:
                size += len(item.body)
                if size > self._bytes_max:
                    self.items = items[count:]
                    del items[count:]
                    return items
        self.items = []
        return items
