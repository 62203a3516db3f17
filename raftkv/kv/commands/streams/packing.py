"""Stream ids and entries, and the packed form in which a stream holds an entry.

A packed entry is one bytes object: the MessagePack array `[ms, number, [field, value, ...]]`.
MessagePack writes a larger unsigned integer as larger bytes, and none as a prefix of another, so
packed entries compare in the order of their ids and can be searched without unpacking.

An entry with more than `PACKED_BYTES_MAX` packs only its id and keeps references to its strings.
Reading or removing entries therefore takes time and memory in proportion to their number. Which
form an entry has is not observable.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

import msgspec

type Id = tuple[int, int]
# Milliseconds, sequence number, and alternating fields and values.
type StreamEntry = tuple[int, int, tuple[bytes, ...]]
type Packed = bytes

LOWEST: Final[Id] = (0, 0)
HIGHEST: Final[Id] = ((1 << 64) - 1, (1 << 64) - 1)

# Limit: accounted size of the fields and values that are copied into a packed entry.
PACKED_BYTES_MAX: Final = 4096
# Accounted memory overhead per field or value.
_ITEM_BYTES: Final = 41

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(tuple[Any, Any, tuple[Any, ...]]).decode


class _Large(bytes):
    """An entry packed without its fields, which are in `entry`."""

    entry: StreamEntry


def bytes_of(fields: tuple[bytes, ...] | list[bytes]) -> int:
    """Return the accounted memory of an entry's fields and values."""
    return sum(map(len, fields)) + _ITEM_BYTES * len(fields)


def pack(entry: StreamEntry, size: int) -> Packed:
    """Return the packed form of an entry; `size` is `bytes_of` its fields."""
    if size <= PACKED_BYTES_MAX:
        # The copy releases the spare room that the encoder has allocated.
        return memoryview(_encode(entry)).tobytes()
    large = _Large(_encode((entry[0], entry[1], ())))
    large.entry = entry
    return large


def unpack(packed: Packed) -> StreamEntry:
    """Return the entry that `pack` was given."""
    return packed.entry if type(packed) is _Large else _decode(packed)


def unpack_all(entries: Iterable[Packed]) -> list[StreamEntry]:
    """Like `unpack`, for many entries."""
    return [one.entry if type(one) is _Large else _decode(one) for one in entries]


def prefix_of(id_: Id) -> bytes:
    """Return the bytes that an entry with this id starts with; they sort just before it."""
    return _encode((id_[0], id_[1], None))[:-1]


def bound_after(id_: Id) -> bytes:
    """Return bytes that sort between an entry with this id and all later ones."""
    # -1 is the byte 0xff, and the fields start with a lower one.
    return _encode((id_[0], id_[1], -1))
