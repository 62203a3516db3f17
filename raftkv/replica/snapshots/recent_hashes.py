"""The state hashes after the most recent log entries, in one preallocated buffer.

Python returns memory to the system only in whole arenas of 1 MiB. One small object per entry would
be scattered among the keys that the entries wrote, and keep nearly all arenas after a flush.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Mapping
from typing import Final

_SLOT: Final = struct.Struct("<Q16s")


class RecentHashes(Mapping[int, bytes]):
    """Maps each of the last `size` log indexes to a hash of 16 bytes, oldest first."""

    def __init__(self, size: int) -> None:
        self._size = size
        self._slots = bytearray(size * _SLOT.size)
        self._newest = 0

    def note(self, index: int, value: bytes) -> None:
        """Remember the hash at an index, which must be above all earlier ones."""
        _SLOT.pack_into(self._slots, index % self._size * _SLOT.size, index, value)
        self._newest = index

    def clear(self) -> None:
        self._slots = bytearray(len(self._slots))
        self._newest = 0

    def __getitem__(self, index: int) -> bytes:
        found, value = _SLOT.unpack_from(self._slots, index % self._size * _SLOT.size)
        if found != index or index <= max(0, self._newest - self._size):
            raise KeyError(index)
        return bytes(value)

    def __iter__(self) -> Iterator[int]:
        return filter(self.__contains__, range(self._newest - self._size + 1, self._newest + 1))

    def __len__(self) -> int:
        return sum(1 for _ in self)
