"""Redis' compact encodings: listpack, ziplist, zipmap, intset and LZF compression.

`reader` knows which value uses which encoding. The input is untrusted: a length that points outside
the data raises `ProtocolError`. Integers are returned as decimal text, as Redis returns them.
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from collections.abc import Iterator
from itertools import islice
from typing import Final

from raftkv.errors import ProtocolError

# Limit: items per yielded group.
GROUP_ITEMS_MAX: Final = 1024
# Three compressed bytes expand to at most 264.
_LZF_RATIO_MAX: Final = 88

_LISTPACK_HEAD: Final = struct.Struct("<IH")
_ZIPLIST_HEAD: Final = struct.Struct("<IIH")
_INTSET_HEAD: Final = struct.Struct("<II")
_END: Final = 255
# Stored as the item count when the real count does not fit.
_UNKNOWN_COUNT: Final = 0xFFFF

# Source: lpEncodeBacklen() of Redis, whose bounds after the first are one below 2^(7n) - 1.
_BACKLEN_BOUNDS: Final = (127, 16382, 2097150, 268435454)
# Redis 8.8 and Valkey 9.1 raised those bounds by one, and kept the format's version. So the backlen
# of a string of one of these lengths, after its header of 5 bytes, has a leading zero only in
# earlier releases. No server reads both forms.
AMBIGUOUS_LENGTHS: Final = frozenset(bound + 1 - 5 for bound in _BACKLEN_BOUNDS[1:])

_DIGITS: Final = tuple(b"%d" % number for number in range(128))
# Integer sizes in bytes: for listpack codes from 241 on, and by ziplist code.
_LISTPACK_INTEGERS: Final = (2, 3, 4, 8)
_ZIPLIST_INTEGERS: Final = {0xC0: 2, 0xD0: 4, 0xE0: 8, 0xF0: 3, 0xFE: 1}


def decompress(data: bytes, size: int) -> bytes:
    """Decompress LZF data into exactly `size` bytes, which the caller has budgeted for.

    Raises:
        ProtocolError: The data is malformed or has a different decompressed size.
    """
    if size > len(data) * _LZF_RATIO_MAX:
        raise ProtocolError(f"{len(data)} compressed bytes cannot expand to {size} bytes")
    found = bytearray()
    position, filled, end = 0, 0, len(data)
    try:
        while position < end and filled <= size:
            code = data[position]
            if code < 32:
                first = position + 1
                position = first + code + 1
                found += data[first:position]
                filled += code + 1
                continue
            length = (code >> 5) + 2
            if code >= 224:
                position += 1
                length += data[position]
            first = filled - (code & 31) * 256 - data[position + 1] - 1
            position += 2
            if first < 0:
                raise ProtocolError("a compressed string refers to data before its start")
            if first + length <= filled:
                found += found[first : first + length]
            else:
                # The match overlaps the bytes that it produces.
                found += (found[first:] * (length // (filled - first) + 1))[:length]
            filled += length
    except IndexError:
        raise ProtocolError("truncated compressed string") from None
    if position != end or len(found) != size:
        raise ProtocolError("a compressed string does not match its declared length")
    return bytes(found)


def _integer(data: bytes, first: int, size: int) -> bytes:
    return b"%d" % int.from_bytes(data[first : first + size], "little", signed=True)


def _in_groups(items: Iterator[bytes]) -> Iterator[list[bytes]]:
    """Yield items in groups of `GROUP_ITEMS_MAX`.

    Raises:
        ProtocolError: An item extends past the end of the data.
    """
    try:
        while group := list(islice(items, GROUP_ITEMS_MAX)):
            yield group
    except IndexError, struct.error:
        raise ProtocolError("truncated packed collection") from None


def listpack(data: bytes) -> Iterator[list[bytes]]:
    """Yield the items of a listpack in groups, or raise `ProtocolError`."""
    return _in_groups(_listpack(data))


def _listpack(data: bytes) -> Iterator[bytes]:
    size, count = _LISTPACK_HEAD.unpack_from(data)
    end = len(data) - 1
    if size != len(data) or data[end] != _END:
        raise ProtocolError("a listpack does not match its declared length")
    position, found = _LISTPACK_HEAD.size, 0
    while position < end:
        code = data[position]
        # `size` is the length of the item including its header, without the trailing backlen.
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
            if len(item) in AMBIGUOUS_LENGTHS and position + size < end and data[position + size]:
                position -= 1
        elif code < 245:
            size = 1 + _LISTPACK_INTEGERS[code - 241]
            item = _integer(data, position + 1, size - 1)
        else:
            raise ProtocolError(f"unknown listpack item encoding {code:#x}")
        position += size + _backlen_size(size)
        if position > end:
            break
        found += 1
        yield item
    if position != end or count not in (found, _UNKNOWN_COUNT):
        raise ProtocolError("the items of a listpack do not match its header")


def _backlen_size(size: int) -> int:
    """Return the length of the backlen field that follows an item of `size` bytes."""
    return 1 + bisect_left(_BACKLEN_BOUNDS, size)


def pack_items(items: list[bytes | int], *, short_backlen: bool = False) -> bytes:
    """Encode strings and 64-bit integers as a listpack.

    With `short_backlen`, strings of `AMBIGUOUS_LENGTHS` get the newer form.
    """
    body = b"".join([_packed(item, short_backlen) for item in items])
    size = _LISTPACK_HEAD.size + len(body) + 1
    return _LISTPACK_HEAD.pack(size, min(len(items), _UNKNOWN_COUNT)) + body + bytes((_END,))


def _packed(item: bytes | int, short_backlen: bool) -> bytes:
    """Encode one listpack item, followed by its backlen."""
    data = _packed_integer(item) if isinstance(item, int) else _packed_text(item)
    size = len(data)
    shifts = range(7 * (_backlen_size(size) - 1), 0, -7)
    groups = [size >> shift & 127 for shift in (*shifts, 0)]
    if short_backlen and not groups[0]:
        del groups[0]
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
    """Yield the items of a ziplist, the listpack's predecessor, in groups."""
    return _in_groups(_ziplist(data))


def _ziplist(data: bytes) -> Iterator[bytes]:
    size, _, count = _ZIPLIST_HEAD.unpack_from(data)
    end = len(data) - 1
    if size != len(data) or data[end] != _END:
        raise ProtocolError("a ziplist does not match its declared length")
    position, found = _ZIPLIST_HEAD.size, 0
    while position < end:
        # Skip the length of the previous item.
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
            raise ProtocolError(f"unknown ziplist item encoding {code:#x}")
        position += length
        if position > end:
            break
        found += 1
        yield item
    if position != end or count not in (found, _UNKNOWN_COUNT):
        raise ProtocolError("the items of a ziplist do not match its header")


def zipmap(data: bytes) -> Iterator[list[bytes]]:
    """Yield the fields and values of a zipmap, the hash encoding of Redis 2, in groups."""
    return _in_groups(_zipmap(data))


def _zipmap(data: bytes) -> Iterator[bytes]:
    end = len(data) - 1
    position, found = 1, 0
    if data[end] != _END:
        raise ProtocolError("a zipmap lacks its end marker")
    while position < end:
        length = data[position]
        position += 1
        if length == 254:
            length = int.from_bytes(data[position : position + 4], "little")
            position += 4
        unused = 0
        if found % 2:
            # A value may be followed by unused bytes.
            unused = data[position]
            position += 1
        item = data[position : position + length]
        position += length + unused
        if position > end:
            break
        found += 1
        yield item
    if position != end or found % 2:
        raise ProtocolError("truncated zipmap")


def intset(data: bytes) -> Iterator[list[bytes]]:
    """Yield the members of an intset in groups."""
    return _in_groups(_intset(data))


def _intset(data: bytes) -> Iterator[bytes]:
    size, count = _INTSET_HEAD.unpack_from(data)
    if size not in (2, 4, 8) or len(data) != _INTSET_HEAD.size + size * count:
        raise ProtocolError("an intset does not match its declared length")
    for position in range(_INTSET_HEAD.size, len(data), size):
        yield _integer(data, position, size)
