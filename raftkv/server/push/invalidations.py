"""What a client with tracked keys is told: which keys to forget, or all.

An `Interjection` puts that into the queue of a client's replies, behind everything that is still
unanswered: the answer to a read may be older than the change, and must not be kept after it.

Pure. Callers: `tracked_client`; `replies` takes an interjection like the answers of another node.
"""

from __future__ import annotations

from typing import Final

from raftkv.resp.encoder import Push, encode

CHANNEL: Final = b"__redis__:invalidate"
# Limit: more keys than that at once are told as all.
KEYS_MAX: Final = 1000


class Invalidation:
    """Keys that a client is to forget.

    Attributes:
        keys: In the order of their changes; None for all keys.
    """

    __slots__ = ("keys",)

    def __init__(self) -> None:
        """Start with none."""
        self.keys: dict[bytes, None] | None = {}

    def add(self, key: bytes) -> None:
        """Let one more key be forgotten."""
        if self.keys is not None:
            self.keys[key] = None
            if len(self.keys) > KEYS_MAX:
                self.keys = None

    def include(self, other: Invalidation) -> None:
        """Let everything be forgotten that another one says."""
        if other.keys is None:
            self.keys = None
        else:
            for key in other.keys:
                self.add(key)

    def encoded(self, protocol: int, /) -> bytes:
        """Return a push of RESP3, or a message of Redis' channel for RESP2."""
        keys = None if self.keys is None else list(self.keys)
        words = [b"invalidate", keys] if protocol == 3 else [b"message", CHANNEL, keys]
        return encode(Push(words), protocol)


class Interjection:
    """An invalidation in its place among replies; answers no request.

    Attributes:
        invalidation: What is told.
    """

    # What `Replies` and those who measure look at in a run.
    results = failure = slices = None
    finished = True
    first = end = 0
    arrived_ms = 1 << 62

    def __init__(self, invalidation: Invalidation, protocol: int | None) -> None:
        """Tell the client whose replies these are; with None, only mark the place."""
        self.invalidation = invalidation
        self._protocol = protocol

    @property
    def replies(self) -> list[bytes]:
        """What goes to the client."""
        return [] if self._protocol is None else [self.invalidation.encoded(self._protocol)]
