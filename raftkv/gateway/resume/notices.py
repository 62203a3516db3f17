"""Maintenance notices, which keep a client from timing out during a failover. Does no I/O.

Some clients count them, so each FAILING_OVER gets its FAILED_OVER. redis-py waits 10 s after the
former, even if it has no timeout otherwise, so one or the other must follow soon.
"""

from __future__ import annotations

from typing import Final

from raftkv.resp.encoder import Push, encode

_INTERVAL_S: Final = 1.0
# The expected duration, and the affected shards as JSON.
_SECONDS: Final = 10
_SHARDS: Final = b'["1"]'


class Notices:
    """The notices of one client.

    Attributes:
        is_open: The client has been told of a failover, but not of its end.
        count: The notices so far; the two kinds alternate.
    """

    __slots__ = ("_due_s", "count", "is_open")

    def __init__(self, count: int = 0) -> None:
        self.is_open = count % 2 == 1
        self.count = count
        self._due_s = 0.0

    def failing_over(self, now_s: float) -> bytes:
        """Return what is due to a client whose request waits for a leader."""
        if self.is_open and now_s < self._due_s:
            return b""
        previous = self.failed_over()
        self.is_open, self._due_s = True, now_s + _INTERVAL_S
        return previous + self._notice(b"FAILING_OVER", _SECONDS)

    def failed_over(self) -> bytes:
        was_open, self.is_open = self.is_open, False
        return self._notice(b"FAILED_OVER") if was_open else b""

    def _notice(self, name: bytes, *fields: int) -> bytes:
        self.count += 1
        return encode(Push((name, self.count, *fields, _SHARDS)), 3)
