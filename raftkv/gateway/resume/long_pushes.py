"""Keeps one copy of a long frame of messages that arrives for many subscribers. Does no I/O.

The leader sends the frame on each subscriber's link. Once one link has got all of it, the others
only compare their input with that copy, and then pass the copy on.
"""

from __future__ import annotations

from typing import Final

from raftkv.transport.shared_parts import SharedParts

LONG_BYTES_MIN: Final = 64 * 1024
_KEPT_MAX: Final = 64
_KEPT_BYTES_MAX: Final = 64 * 1024 * 1024
_UNUSED_SWEEPS_MAX: Final = 8


class LongPushes:
    """The bodies of the latest such frames.

    Attributes:
        bodies: By their numbers, which rise.
        count: The highest number.
        is_used: Input has been compared since the last sweep.
    """

    def __init__(self, shared: SharedParts) -> None:
        self.shared = shared
        self.bodies: dict[int, bytes] = {}
        self.count = self._size = self._unused_sweeps = 0
        self.is_used = False

    def keep(self, body: bytes) -> None:
        self.count += 1
        self.bodies[self.count] = body
        self._size += len(body)
        while len(self.bodies) > _KEPT_MAX or self._size > _KEPT_BYTES_MAX:
            self._size -= len(self.bodies.pop(next(iter(self.bodies))))

    def sweep(self) -> None:
        """Drop all once no link has needed them for a while; call it several times a second."""
        self._unused_sweeps = 0 if self.is_used else self._unused_sweeps + 1
        self.is_used = False
        if self._unused_sweeps >= _UNUSED_SWEEPS_MAX:
            self.bodies.clear()
            self._size = 0


class IncomingPush:
    """The body of one such frame while it arrives. Its owner must call `finish` or `drop`.

    Attributes:
        missing_bytes: How much has not arrived yet.
    """

    def __init__(self, known: LongPushes, size: int) -> None:
        self.missing_bytes = self._size = size
        self._known = known
        # What has arrived is either the beginning of `_model`, or in `_own`.
        self._model = b""
        self._own = bytearray()
        self._compared_count = 0

    def held_bytes(self) -> int:
        return self._known.shared.charge(self._model) if self._model else len(self._own)

    def add(self, data: bytes) -> None:
        """Take input, of at most `missing_bytes`."""
        known, position = self._known, self._size - self.missing_bytes
        known.is_used = True
        self.missing_bytes -= len(data)
        if self._model:
            if self._model.startswith(data, position):
                return
            self._own += self._model[:position]
            self._compared_count = 0
            self.drop()
        self._own += data
        if self._compared_count == known.count:
            return
        for number, body in known.bodies.items():
            is_possible = number > self._compared_count and len(body) == self._size
            if is_possible and body.startswith(self._own):
                self._model, self._own = body, bytearray()
                known.shared.hold(body)
                return
        self._compared_count = known.count

    def finish(self) -> bytes:
        """Return the body, once all of it has arrived."""
        body = self._model
        self.drop()
        if not body:
            body = bytes(self._own)
            self._known.keep(body)
        return body

    def drop(self) -> None:
        if self._model:
            self._known.shared.release(self._model)
            self._model = b""
