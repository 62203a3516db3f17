"""Small collections as Redis packs them into one string, and strings that it compresses.

Owns listpacks, ziplists, zipmaps, sets of integers and LZF; which value has which is known to
`redis_format`. Believes nothing: a length that leads out of the bytes ends the reading. Numbers
are returned as their text, which is what Redis returns for them.

Pure functions.
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from collections.abc import Iterator
from itertools import islice
from typing import Final

from raftkv.errors import ProtocolError

# Limit: items that are returned together.
ITEMS_TOGETHER: Final = 1024
# Three bytes stand for at most 264.
_LZF_RATIO_MAX: Final = 88

_LISTPACK_HEAD: Final = struct.Struct("<IH")
_ZIPLIST_HEAD: Final = struct.Struct("<IIH")
_INTSET_HEAD: Final = struct.Struct("<II")
_END: Final = 255
# Stands for a number of items that does not fit its field.
_MANY: Final = 0xFFFF

# Source: lpEncodeBacklen() of Redis, which is one off seven bits a byte from the second on.
_TAIL_SIZES: Final = (127, 16382, 2097150, 268435454)

_DIGITS: Final = tuple(b"%d" % number for number in range(128))
# Sizes of the integers of a listpack from code 241 on, and of a ziplist by their code.
_LISTPACK_INTEGERS: Final = (2, 3, 4, 8)
_ZIPLIST_INTEGERS: Final = {0xC0: 2, 0xD0: 4, 0xE0: 8, 0xF0: 3, 0xFE: 1}


def decompress(data: bytes, size: int) -> bytes:
    """Undo LZF.

    Args:
        data: What was compressed.
        size: What it has to give; the caller has room for it.

    Raises:
        ProtocolError: It gives anything else.
    """
    if size > len(data) * _LZF_RATIO_MAX:
        raise ProtocolError("a compressed string cannot be as long as it says")
    found = bytearray()
    position, end = 0, len(data)
    try:
        while position < end and len(found) <= size:
            code = data[position]
            position += 1
            if code < 32:
                found += data[position : position + code + 1]
                position += code + 1
                continue
            length = code >> 5
            if length == 7:
                length += data[position]
                position += 1
            length += 2
            distance = ((code & 31) << 8 | data[position]) + 1
            position += 1
            piece = found[-distance:]
            if len(piece) < distance:
                raise ProtocolError("a compressed string refers to what is before it")
            if distance < length:
                # It repeats what it adds itself.
                piece *= length // distance + 1
            found += piece[:length]
    except IndexError:
        raise ProtocolError("a compressed string ends too early") from None
    if position != end or len(found) != size:
        raise ProtocolError("a compressed string has another length than it says")
    return bytes(found)


def _integer(data: bytes, first: int, size: int) -> bytes:
    return b"%d" % int.from_bytes(data[first : first + size], "little", signed=True)


def _in_groups(items: Iterator[bytes]) -> Iterator[list[bytes]]:
    """Yield items together.

    Raises:
        ProtocolError: One of them leads out of the data.
    """
    try:
        while group := list(islice(items, ITEMS_TOGETHER)):
            yield group
    except (IndexError, struct.error):
        raise ProtocolError("a packed collection ends too early") from None


def listpack(data: bytes) -> Iterator[list[bytes]]:
    """Yield the items of a listpack, some at a time.

    Raises:
        ProtocolError: It is none.
    """
    return _in_groups(_listpack(data))


def _listpack(data: bytes) -> Iterator[bytes]:
    size, count = _LISTPACK_HEAD.unpack_from(data)
    end = len(data) - 1
    if size != len(data) or data[end] != _END:
        raise ProtocolError("a listpack has another length than it says")
    position, found = _LISTPACK_HEAD.size, 0
    while position < end:
        code = data[position]
        # Bytes of the item, and how many of them are in front of a text.
        if code < 128:
            size, item = 1, _DIGITS[code]
        elif code < 192:
            size = 1 + (code & 63)
            item = data[position + 1 : position + size]
        elif code < 224:
            number = (code & 31) << 8 | data[position + 1]
            size, item = 2, b"%d" % (number if number < 4096 else number - 8192)
        elif code < 240:
            size = 2 + ((code & 15) << 8 | data[position + 1])
            item = data[position + 2 : position + size]
        elif code == 240:
            size = 5 + int.from_bytes(data[position + 1 : position + 5], "little")
            item = data[position + 5 : position + size]
        elif code < 245:
            size = 1 + _LISTPACK_INTEGERS[code - 241]
            item = _integer(data, position + 1, size - 1)
        else:
            raise ProtocolError("an item of a listpack is of no kind")
        position += size + _tail(size)
        if position > end:
            break
        found += 1
        yield item
    if position != end or count not in (found, _MANY):
        raise ProtocolError("a listpack has other items than it says")


def _tail(size: int) -> int:
    """Return how many bytes repeat the size of an item behind it."""
    return 1 + bisect_left(_TAIL_SIZES, size)


def pack_items(items: list[bytes | int]) -> bytes:
    """Return a listpack of texts and of integers of 64 bits."""
    body = b"".join(map(_packed, items))
    size = _LISTPACK_HEAD.size + len(body) + 1
    return _LISTPACK_HEAD.pack(size, min(len(items), _MANY)) + body + bytes((_END,))


def _packed(item: bytes | int) -> bytes:
    """Return an item of a listpack, with its size behind it."""
    data = _packed_integer(item) if isinstance(item, int) else _packed_text(item)
    size = len(data)
    shifts = range(7 * (_tail(size) - 1), 0, -7)
    groups = [size >> shift & 127 for shift in (*shifts, 0)]
    return data + bytes((groups[0], *(group | 128 for group in groups[1:])))


def _packed_integer(number: int) -> bytes:
    if 0 <= number < 128:
        return bytes((number,))
    if -4096 <= number < 4096:
        return (0xC000 | number % 8192).to_bytes(2, "big")
    code = next(
        code for code, size in enumerate(_LISTPACK_INTEGERS) if -1 <= number >> 8 * size - 1 <= 0
    )
    return bytes((241 + code,)) + number.to_bytes(_LISTPACK_INTEGERS[code], "little", signed=True)


def _packed_text(text: bytes) -> bytes:
    size = len(text)
    if size < 64:
        return bytes((0x80 | size,)) + text
    if size < 4096:
        return (0xE000 | size).to_bytes(2, "big") + text
    return b"\xf0" + size.to_bytes(4, "little") + text


def ziplist(data: bytes) -> Iterator[list[bytes]]:
    """Yield the items of a ziplist, which Redis had before the listpack; see there."""
    return _in_groups(_ziplist(data))


def _ziplist(data: bytes) -> Iterator[bytes]:
    size, _, count = _ZIPLIST_HEAD.unpack_from(data)
    end = len(data) - 1
    if size != len(data) or data[end] != _END:
        raise ProtocolError("a ziplist has another length than it says")
    position, found = _ZIPLIST_HEAD.size, 0
    while position < end:
        # In front is the size of the item before.
        position += 1 if data[position] < 254 else 5
        code = data[position]
        position += 1
        if code < 0xC0:
            if code < 0x40:
                length = code
            elif code < 0x80:
                length = (code & 63) << 8 | data[position]
                position += 1
            else:
                length = int.from_bytes(data[position : position + 4], "big")
                position += 4
            item = data[position : position + length]
        elif code in _ZIPLIST_INTEGERS:
            length = _ZIPLIST_INTEGERS[code]
            item = _integer(data, position, length)
        elif 0xF1 <= code <= 0xFD:
            length, item = 0, _DIGITS[code - 0xF1]
        else:
            raise ProtocolError("an item of a ziplist is of no kind")
        position += length
        if position > end:
            break
        found += 1
        yield item
    if position != end or count not in (found, _MANY):
        raise ProtocolError("a ziplist has other items than it says")


def zipmap(data: bytes) -> Iterator[list[bytes]]:
    """Yield fields and values of a hash as Redis 2 packed it; see `listpack`."""
    return _in_groups(_zipmap(data))


def _zipmap(data: bytes) -> Iterator[bytes]:
    end = len(data) - 1
    position, found = 1, 0
    if data[end] != _END:
        raise ProtocolError("a zipmap has no end")
    while position < end:
        length = data[position]
        position += 1
        if length == 254:
            length = int.from_bytes(data[position : position + 4], "little")
            position += 4
        unused = 0
        if found % 2:
            # Values have room to grow.
            unused = data[position]
            position += 1
        item = data[position : position + length]
        position += length + unused
        if position > end:
            break
        found += 1
        yield item
    if position != end or found % 2:
        raise ProtocolError("a zipmap has other items than it says")


def intset(data: bytes) -> Iterator[list[bytes]]:
    """Yield the members of a set of integers; see `listpack`."""
    return _in_groups(_intset(data))


def _intset(data: bytes) -> Iterator[bytes]:
    size, count = _INTSET_HEAD.unpack_from(data)
    if size not in (2, 4, 8) or len(data) != _INTSET_HEAD.size + size * count:
        raise ProtocolError("a set of integers has another length than it says")
    for position in range(_INTSET_HEAD.size, len(data), size):
        yield _integer(data, position, size)
