"""Buffers client input that has been read but cannot be parsed yet. Does no I/O."""

from __future__ import annotations

from typing import Final

# Also the most that one read of a socket returns.
BLOCK_BYTES: Final = 256 * 1024


def leaves_room(held_bytes: int, bytes_max: int) -> bool:
    """Whether another read fits a limit that clients share; 0 stands for no limit.

    Clients are disconnected above such a limit, so reading ahead leaves a quarter of it free.
    """
    return not bytes_max or held_bytes + BLOCK_BYTES <= bytes_max - bytes_max // 4


class ReadAhead:
    """The continuation of a connection's input buffer, in blocks.

    One large buffer would be copied as it grows and shrinks, while all other clients wait.

    Invariant: after `add` and `refill`, it holds input only if the buffer does.

    Attributes:
        size: Its bytes, without those of the buffer.
    """

    __slots__ = ("_blocks", "_buffer", "size")

    def __init__(self, buffer: bytearray) -> None:
        self._buffer = buffer
        self._blocks: list[bytes | bytearray] = []
        self.size = 0

    def add(self, data: bytes) -> None:
        """Append input; to the buffer itself while that is short."""
        blocks = self._blocks
        if not blocks and len(self._buffer) < BLOCK_BYTES:
            self._buffer += data
            return
        self.size += len(data)
        if not blocks or type(blocks[-1]) is bytes:
            blocks.append(bytearray())
        blocks[-1] += data
        if len(blocks[-1]) >= BLOCK_BYTES:
            # Frees the room that it had to grow.
            blocks[-1] = bytes(blocks[-1])

    def refill(self) -> None:
        """Move input to the buffer, after some was taken from there."""
        while self._blocks and len(self._buffer) < BLOCK_BYTES:
            block = self._blocks.pop(0)
            self._buffer += block
            self.size -= len(block)

    def blocks(self) -> list[bytes]:
        """Return all input, also that in the buffer."""
        return [bytes(block) for block in (self._buffer, *self._blocks) if block]

    def clear(self) -> None:
        """Drop all input, also that in the buffer."""
        self._buffer.clear()
        self._blocks.clear()
        self.size = 0
