"""Edits: what the history keeps of a collection or a long string instead of its previous value.

An edit turns the value after a write into the value before it. A command passes it to the keyspace,
which packs it; the value's `reverted` method applies it. Each type defines its own edits. Their
bytes are counted and written to snapshots, so they must follow from the value's content and the
command alone. See ADR 24.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Any, Final

import msgspec

from raftkv.kv.state.entries import Value, value_bytes

# A command builds a tuple; `reverted` receives it with lists in place of tuples.
type Edit = Sequence[Any]
# The edit of a write that leaves the content as it is, such as EXPIRE.
UNCHANGED: Final[Edit] = ()

# The following limits are part of the log format.
# A string up to this length is kept whole; edits up to this size never give way to a whole value.
SHORT_BYTES: Final = 1024
# Limit: packed edits of one key in one revision.
EDITS_BYTES_MAX: Final = 16 * 1024 * 1024
# Limit: elements held by one edit.
EDIT_ELEMENTS_MAX: Final = 100_000
_FEW_ELEMENTS: Final = 64

pack: Final = msgspec.msgpack.Encoder().encode
unpack: Final = msgspec.msgpack.Decoder(list[Any]).decode
_SPLIT: Final = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode
_MOVE: Final = msgspec.msgpack.Decoder(tuple[str, bytes]).decode
# MessagePack headers of an array of one item, and of any number.
ARRAY_OF_ONE: Final = b"\x91"
_ARRAY_32: Final = struct.Struct(">BI")


class Edits(bytes):
    """Stands for a previous value: a MessagePack array of one revision's edits, oldest first."""

    __slots__ = ()

    @classmethod
    def of(cls, packed: list[bytes]) -> Edits:
        """Join packed edits."""
        head = ARRAY_OF_ONE if len(packed) == 1 else _ARRAY_32.pack(0xDD, len(packed))
        return cls(head + b"".join(packed))

    def packed(self) -> list[msgspec.Raw]:
        """Return the edits, oldest first, each to be passed to `unpack`."""
        return _SPLIT(self)


class Moved(Edits):
    """Stands for a previous value that another key holds after the same revision."""

    __slots__ = ()

    @classmethod
    def to(cls, target: bytes, value: Value) -> Moved:
        return cls(pack((type_name(value), target)))

    @property
    def type_name(self) -> str:
        return _MOVE(self)[0]

    @property
    def target(self) -> bytes:
        return _MOVE(self)[1]

    def packed(self) -> list[msgspec.Raw]:
        return []


def type_name(value: Value) -> str:
    """Return the type of a value as TYPE reports it."""
    return "string" if type(value) is bytes else str(value.type_name)


def is_worth_an_edit(count: int, size: int) -> bool:
    """Whether to build an edit that holds `count` elements, for a value that had `size`."""
    return count <= _FEW_ELEMENTS or (count <= EDIT_ELEMENTS_MAX and 2 * count <= size)


def outweigh(size: int, before: Value) -> bool:
    """Whether the history keeps the value `before` instead of packed edits of `size` bytes."""
    return size > SHORT_BYTES and size > min(EDITS_BYTES_MAX, value_bytes(before))
