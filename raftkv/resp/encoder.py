"""Encodes Python values as RESP2 or RESP3.

The values are the results of the store and of local commands: None, int, bytes (bulk string), str
(simple string, one line), float, bool, list or tuple, the list subclasses in `types`, dict, set or
frozenset, `Verbatim`, `Push`, `Series`, `NULL_ARRAY`, and any object with a `message` attribute (an
error, including its code). Types that RESP2 lacks degrade as in Redis; for example, a map becomes a
flat array.

A large bulk string is appended as its own part, between its header and its line end, so it is not
copied. All that lies between such strings is collected in a list called `small`, and then joined
into one part.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import chain
from operator import length_hint
from typing import Any, Final

from raftkv.types import (
    ByProtocol,
    Decimals,
    EncodedReply,
    Members,
    NullArray,
    PairList,
    Pairs,
    Table,
)
from raftkv.types.build import IS_COMPILED

# Bulk strings of at least this size are not copied. The threshold is low enough that an MGET which
# repeats one key as often as allowed cannot cause gigabytes of copies.
LARGE_BYTES: Final = 2 * 1024
_ENDLESS: Final = 1 << 62
# Number of elements that `encode_slices` encodes at a time.
SLICE_ELEMENTS: Final = 2048
# Limit: elements, including nested ones, that are encoded without a pause; about 2 ms.
BULKY_ELEMENTS: Final = 8192
# Elements that `_walk` examines together; even, so that no pair is split.
_CHUNK_ELEMENTS: Final = 256

_PAIR: Final = b"*2\r\n"
_LINE_END: Final = b"\r\n"
_BULK_HEADERS: Final = [b"$%d\r\n" % size for size in range(LARGE_BYTES)]
_ARRAY_HEADERS: Final = [b"*%d\r\n" % size for size in range(_CHUNK_ELEMENTS)]
# Below this, a whole number has the same digits as a double and as an integer.
_WHOLE_BOUND: Final = 1e17
# A loop finds nested lists faster than `_are_scalars` in a shorter list, or if it is compiled.
_FEW_ELEMENTS: Final = 16
_are_scalars: Final = frozenset((bytes, int, float, str, type(None))).issuperset

OK_BYTES: Final = b"+OK\r\n"
NULL_2: Final = b"$-1\r\n"
NULL_3: Final = b"_\r\n"


class Verbatim(bytes):
    """Human-readable text: a verbatim `txt` string in RESP3, a bulk string in RESP2."""

    __slots__ = ()


class Push(list[object]):
    """Out-of-band message: push type in RESP3, array in RESP2."""

    __slots__ = ()


class Series(list[object]):
    """Several consecutive replies to one request, as for SUBSCRIBE."""

    __slots__ = ()


class _NullArray:
    """A null array in RESP2, a plain null in RESP3."""

    __slots__ = ()


NULL_ARRAY: Final = _NullArray()


def copied_bytes(value: object) -> int:
    """Return the number of string bytes that encoding a reply would copy.

    A reply may repeat one string a million times, so this can far exceed the size of the store.
    """
    size = 0
    if isinstance(value, list):
        for element in value:
            if type(element) is bytes:
                if len(element) < LARGE_BYTES:
                    size += len(element)
            elif isinstance(element, list):
                size += copied_bytes(element)
    return size


def is_bulky(value: object) -> bool:
    """Whether a reply has too many elements to be encoded without a pause."""
    return isinstance(value, list) and _element_count(value) > BULKY_ELEMENTS


def _element_count(value: list[Any]) -> int:
    """Count a list's elements, including nested ones, until they exceed `BULKY_ELEMENTS`."""
    count, lists = 0, [value]
    for items in lists:
        count += len(items)
        if count > BULKY_ELEMENTS:
            break
        if IS_COMPILED or len(items) < _FEW_ELEMENTS or not _are_scalars(map(type, items)):
            for one in items:
                if isinstance(one, list):
                    lists.append(one)
    return count


def encode_error(message: str) -> bytes:
    """Encode an error reply; line breaks in the message become spaces."""
    if "\r" in message or "\n" in message:
        message = message.replace("\r", " ").replace("\n", " ")
    return b"-%b\r\n" % message.encode("utf-8", "surrogateescape")


def encode_bulk(value: bytes) -> bytes:
    return b"$%d\r\n%b\r\n" % (len(value), value)


def encode_small(value: object, protocol: int) -> bytes | None:
    """Encode a short string, an integer or a null; return None for any other value."""
    if type(value) is bytes:
        size = len(value)
        return _BULK_HEADERS[size] + value + _LINE_END if size < LARGE_BYTES else None
    if type(value) is int:
        return b":%d\r\n" % value
    if type(value) is str:
        return OK_BYTES if value == "OK" else b"+%b\r\n" % value.encode("utf-8", "surrogateescape")
    if value is None:
        return NULL_2 if protocol == 2 else NULL_3
    return None


def encode_results(
    results: Sequence[object],
    protocol: int,
    parts: list[bytes],
    room: int = _ENDLESS,
    bytes_max: int = _ENDLESS,
) -> tuple[int, int]:
    """Encode consecutive results into `parts`, stopping when the byte budget `room` is used up.

    Args:
        results: One result per command.
        protocol: RESP version, 2 or 3.
        parts: Receives the bytes; the client is sent their concatenation.
        room: Byte budget for large values and collections; small replies do not count. Encoding
            stops after the reply that exhausts it, and before one that `is_bulky`, or is a list
            of more than half of `bytes_max`.
        bytes_max: The client's output limit.

    Returns:
        The number of results encoded, and the remaining room.
    """
    if results and type(results[0]) is str and results.count("OK") == len(results):
        parts.append(OK_BYTES * len(results))
        return len(results), room
    small: list[bytes] = []  # pieces of replies that are not yet in `parts`
    null = NULL_2 if protocol == 2 else NULL_3
    remaining = iter(results)
    for value in remaining:
        # Frequent types are tested by exact class, which avoids a call.
        if type(value) is bytes:
            size = len(value)
            if size < LARGE_BYTES:
                small.append(_BULK_HEADERS[size])
                small.append(value)
                small.append(_LINE_END)
            else:
                _join_into(small, parts)
                parts += (b"$%d\r\n" % size, value, _LINE_END)
                room -= size
                if room <= 0:
                    break
        elif value is None:
            small.append(null)
        elif value == "OK":
            small.append(OK_BYTES)
        elif type(value) is int:
            small.append(b":%d\r\n" % value)
        else:
            _join_into(small, parts)
            if is_bulky(value) or (
                bytes_max < BULKY_ELEMENTS * LARGE_BYTES and copied_bytes(value) > bytes_max
            ):
                return len(results) - length_hint(remaining) - 1, room
            before = len(parts)
            encode_into(value, protocol, parts)
            size = sum(map(len, parts[before:]))
            if 2 * size > bytes_max and isinstance(value, list):
                del parts[before:]
                return len(results) - length_hint(remaining) - 1, room
            room -= size
            if room <= 0:
                break
    else:
        _join_into(small, parts)
        return len(results), room
    return len(results) - length_hint(remaining), room


def _join_into(small: list[bytes], parts: list[bytes]) -> None:
    """Join the byte strings in `small` and move the result to the end of `parts`."""
    if small:
        parts.append(b"".join(small))
        small.clear()


def encode_into(value: object, protocol: int, parts: list[bytes]) -> None:
    """Encode one value of any type into `parts`.

    Raises:
        TypeError: The value's type has no encoding.
    """
    small: list[bytes] = []
    _encode_elements([value], protocol, small, parts)
    _join_into(small, parts)


def encode_slices(
    elements: list[object], protocol: int, convert: Callable[[Any], object] | None = None
) -> Iterator[list[bytes]]:
    """Encode an array incrementally, yielding the output after about every 1 ms of work.

    The list is emptied along the way, because freeing a million elements at once would take about
    10 ms. `convert` is applied to each element first.
    """
    yield [b"*%d\r\n" % len(elements)]
    elements.reverse()
    while elements:
        piece = elements[: -SLICE_ELEMENTS - 1 : -1]
        del elements[-SLICE_ELEMENTS:]
        yield _encoded(piece if convert is None else [*map(convert, piece)], protocol)


def encode_bulky(value: list[object], protocol: int) -> Iterator[list[bytes]]:
    """Like `encode_slices`, for any kind of list, which may be nested and is left unchanged."""
    parts: list[bytes] = []
    steps, count = _walk(value, protocol, parts), 0
    value = []  # Leaves the list to `_walk`.
    for encoded in steps:
        count += encoded
        if count >= BULKY_ELEMENTS:
            yield parts.copy()
            parts.clear()
            count = 0
    yield parts


def _walk(value: list[Any], protocol: int, parts: list[bytes]) -> Iterator[int]:
    """Encode a list into `parts`; after each bounded amount of work, yield its element count."""
    if isinstance(value, EncodedReply):
        parts += value
        yield len(value)
        return
    if isinstance(value, ByProtocol):
        header, is_paired, value = b"", False, [value[protocol - 2]]
    else:
        header, is_paired = _layout(value, protocol == 3)
    parts.append(header)
    # Only this shrinking copy is kept: freeing a million rows at once could cost an election.
    value = value[::-1]
    while value:
        chunk = value[: -_CHUNK_ELEMENTS - 1 : -1]
        del value[-_CHUNK_ELEMENTS:]
        if (count := _element_count(chunk)) <= BULKY_ELEMENTS:
            parts += _encoded(chunk, protocol, is_paired=is_paired)
            yield count
            continue
        for position in range(len(chunk)):
            if is_paired and not position % 2:
                parts.append(_PAIR)
            count = _element_count(chunk[0]) if isinstance(chunk[0], list) else 1
            if count > BULKY_ELEMENTS:
                yield from _walk(chunk.pop(0), protocol, parts)
            else:
                encode_into(chunk.pop(0), protocol, parts)
                yield count or 1


def encode(value: object, protocol: int) -> bytes:
    """Encode one value in the given RESP version."""
    if (small := encode_small(value, protocol)) is not None:
        return small
    return b"".join(_encoded([value], protocol))


def _encoded(elements: list[Any], protocol: int, *, is_paired: bool = False) -> list[bytes]:
    """Return the parts of consecutive values."""
    small: list[bytes] = []
    parts: list[bytes] = []
    _encode_elements(elements, protocol, small, parts, is_paired=is_paired)
    _join_into(small, parts)
    return parts


def _encode_elements(
    elements: list[Any],
    protocol: int,
    small: list[bytes],
    parts: list[bytes],
    *,
    is_paired: bool = False,
) -> None:
    """Encode consecutive values; with `is_paired`, each two of them form an array."""
    begins_pair = False
    for element in elements:
        if is_paired and (begins_pair := not begins_pair):
            small.append(_PAIR)
        if type(element) is bytes:
            if (size := len(element)) < LARGE_BYTES:
                small.append(_BULK_HEADERS[size])
                small.append(element)
            else:
                small.append(b"$%d\r\n" % size)
                _join_into(small, parts)
                parts.append(element)
            small.append(_LINE_END)
        elif type(element) is list:
            size = len(element)
            small.append(_ARRAY_HEADERS[size] if size < _CHUNK_ELEMENTS else b"*%d\r\n" % size)
            _encode_elements(element, protocol, small, parts)
        elif type(element) is float:
            text = _format_float(element)
            small.append(b"," if protocol == 3 else _BULK_HEADERS[len(text)])
            small.append(text)
            small.append(_LINE_END)
        elif (scalar := encode_small(element, protocol)) is not None:
            small.append(scalar)
        elif isinstance(element, list):
            _encode_list(element, protocol, small, parts)
        else:
            _encode_rare(element, protocol, small, parts)


def _encode_rare(value: object, protocol: int, small: list[bytes], parts: list[bytes]) -> None:
    resp3 = protocol == 3
    if isinstance(value, tuple):
        _encode_elements([[*value]], protocol, small, parts)
    elif isinstance(value, dict):
        _encode_list(Pairs(chain.from_iterable(value.items())), protocol, small, parts)
    elif isinstance(value, bool):
        small.append((b"#t\r\n" if value else b"#f\r\n") if resp3 else b":%d\r\n" % value)
    elif isinstance(value, float):
        _encode_elements([float.__float__(value)], protocol, small, parts)
    elif isinstance(value, Verbatim):
        if resp3:
            small += (b"=%d\r\ntxt:" % (len(value) + 4), bytes(value), _LINE_END)
        else:
            _encode_elements([bytes(value)], protocol, small, parts)
    elif isinstance(value, _NullArray):
        small.append(NULL_3 if resp3 else b"*-1\r\n")
    elif isinstance(value, (set, frozenset)):
        _encode_list(Members(value), protocol, small, parts)
    elif isinstance(message := getattr(value, "message", None), str):
        small.append(encode_error(message))
    else:
        raise TypeError(f"cannot encode a value of type {type(value).__name__} as RESP")


def _encode_list(value: list[Any], protocol: int, small: list[bytes], parts: list[bytes]) -> None:
    """Encode a list subclass that has its own RESP3 representation."""
    resp3 = protocol == 3
    if isinstance(value, NullArray):
        small.append(NULL_3 if resp3 else b"*-1\r\n")
    elif isinstance(value, EncodedReply):
        _join_into(small, parts)
        parts += value
    elif isinstance(value, ByProtocol):
        _encode_elements([value[1 if resp3 else 0]], protocol, small, parts)
    elif resp3 and isinstance(value, Decimals):
        small.append(b"*%d\r\n" % len(value))
        small += [b",%b\r\n" % number for number in value]
    else:
        header, is_paired = _layout(value, resp3)
        small.append(header)
        _encode_elements(value, protocol, small, parts, is_paired=is_paired)


def _layout(value: Sequence[object], resp3: bool) -> tuple[bytes, bool]:
    """Return the header of a list, and whether each two of its elements form an array."""
    size = len(value)
    if isinstance(value, Series):
        return b"", False
    if isinstance(value, PairList if resp3 else Table):
        return b"*%d\r\n" % (size // 2), True
    if resp3 and isinstance(value, (Pairs, Table)):
        return b"%%%d\r\n" % (size // 2), False
    mark = b"*"
    if resp3 and isinstance(value, (Push, Members)):
        mark = b">" if isinstance(value, Push) else b"~"
    return b"%b%d\r\n" % (mark, size), False


def _format_float(value: float) -> bytes:
    """Format a double with 17 significant digits, as Redis 7 does."""
    if value and -_WHOLE_BOUND < value < _WHOLE_BOUND and float(whole := int(value)) == value:
        return str(whole).encode()
    return b"%.17g" % value
