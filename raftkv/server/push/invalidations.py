"""Invalidation messages for client-side caching.

A `QueuedInvalidation` puts an invalidation in the client's reply queue, after all pending requests.
A pending read may return a value older than the change, so its reply must arrive first. The reply
queue treats it like an encoded reply from another node.
"""

from __future__ import annotations

from typing import Final

from raftkv.resp.encoder import Push, encode

CHANNEL: Final = b"__redis__:invalidate"
# Limit: an invalidation of more keys than this invalidates all keys instead.
KEYS_MAX: Final = 1000


class Invalidation:
    """Keys that a client must drop from its cache.

    Attributes:
        keys: The keys in order of change; None for all keys.
    """

    __slots__ = ("_keys_max", "keys")
    long_text = b""

    def __init__(self, keys_max: int = KEYS_MAX) -> None:
        self._keys_max = keys_max
        self.keys: dict[bytes, None] | None = {}

    def add(self, key: bytes) -> None:
        if self.keys is not None:
            self.keys[key] = None
            if len(self.keys) > self._keys_max:
                self.keys = None

    def include(self, other: Invalidation) -> None:
        """Merge another invalidation into this one."""
        if self.keys is not None and other.keys is not None:
            self.keys |= other.keys
            self._keys_max = max(self._keys_max, other._keys_max)
            if len(self.keys) <= self._keys_max:
                return
        self.keys = None

    def encoded(self, protocol: int, /) -> bytes:
        """Encode as a RESP3 push, or for RESP2 as a message on Redis' invalidation channel."""
        keys = None if self.keys is None else list(self.keys)
        fields = [b"invalidate", keys] if protocol == 3 else [b"message", CHANNEL, keys]
        return encode(Push(fields), protocol)


class QueuedInvalidation:
    """A cache invalidation that waits in the reply queue, although it answers no request.

    Attributes:
        invalidation: The message to send.
    """

    # The attributes of a run that the reply queue and the diagnostics read.
    results = failure = slices = None
    finished = True
    first = end = 0
    arrived_ms = 1 << 62

    def __init__(self, invalidation: Invalidation, protocol: int | None) -> None:
        """Wrap an invalidation; if `protocol` is None, only mark its position in the queue."""
        self.invalidation = invalidation
        self._protocol = protocol

    @property
    def replies(self) -> list[bytes]:
        """The bytes to send to the client."""
        return [] if self._protocol is None else [self.invalidation.encoded(self._protocol)]
