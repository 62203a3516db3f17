"""Encodes Python values as RESP2 or RESP3.

The values are the results of the store and of local commands: None, int, bytes (bulk string), str
(simple string, one line), float, bool, list or tuple, the list subclasses in `types`, dict, set or
frozenset, `Verbatim`, `Push`, `Series`, `NULL_ARRAY`, and any object with a `message` attribute (an
error, including its code). Types that RESP2 lacks degrade as in Redis; for example, a map becomes a
flat array.

A large bulk string is appended as its own part, between its header and its line end, so it is not
copied. Consecutive small replies are joined into one part.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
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
_are_scalars = frozenset((bytes, int, float, str, type(None))).issuperset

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
    room = BULKY_ELEMENTS
    lists = [value] if isinstance(value, list) else []
    for items in lists:
        room -= len(items)
        if room < 0:
            return True
        if not _are_scalars(map(type, items)):
            for one in items:
                if isinstance(one, list):
                    lists.append(one)
    return False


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
    if type(value) is list or type(value) is tuple:
        _encode_elements(b"*%d\r\n" % len(value), value, protocol, parts)
    elif (small := encode_small(value, protocol)) is not None:
        parts.append(small)
    elif type(value) is bytes:
        _encode_bulk_into(value, parts)
    else:
        _encode_rare_into(value, protocol, parts)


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
        parts: list[bytes] = []
        for element in piece if convert is None else map(convert, piece):
            encode_into(element, protocol, parts)
        yield parts


def encode_bulky(value: list[object], protocol: int) -> Iterator[list[bytes]]:
    """Like `encode_slices`, for any kind of list, which may be nested and is left unchanged."""
    parts: list[bytes] = []
    steps = _walk(value, protocol, parts)
    value = []  # Leaves the list to `_walk`.
    for _ in steps:
        if len(parts) >= BULKY_ELEMENTS:
            yield parts.copy()
            parts.clear()
    yield parts


def _walk(value: list[Any], protocol: int, parts: list[bytes]) -> Iterator[None]:
    """Encode a list into `parts`, yielding after each bounded amount of work."""
    if isinstance(value, EncodedReply):
        parts += value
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
        if not is_bulky(chunk):
            _encode_content(chunk, protocol, parts, is_paired=is_paired)
            yield
            continue
        for position in range(len(chunk)):
            if is_paired and not position % 2:
                parts.append(_PAIR)
            if is_bulky(chunk[0]):
                yield from _walk(chunk.pop(0), protocol, parts)
            else:
                encode_into(chunk.pop(0), protocol, parts)
                yield


def encode(value: object, protocol: int) -> bytes:
    """Encode one value in the given RESP version."""
    if (small := encode_small(value, protocol)) is not None:
        return small
    parts: list[bytes] = []
    encode_into(value, protocol, parts)
    return b"".join(parts)


def _encode_elements(
    header: bytes, elements: Sequence[object], protocol: int, parts: list[bytes]
) -> None:
    parts.append(header)
    for element in elements:
        # The most frequent types are encoded inline, which avoids a call per element.
        if type(element) is bytes and (size := len(element)) < LARGE_BYTES:
            parts.append(_BULK_HEADERS[size] + element + _LINE_END)
        elif type(element) is int:
            parts.append(b":%d\r\n" % element)
        elif element is None:
            parts.append(NULL_2 if protocol == 2 else NULL_3)
        else:
            encode_into(element, protocol, parts)


def _encode_bulk_into(value: bytes, parts: list[bytes]) -> None:
    size = len(value)
    if size < LARGE_BYTES:
        parts.append(b"$%d\r\n%b\r\n" % (size, value))
    else:
        parts += (b"$%d\r\n" % size, value, b"\r\n")


def _encode_rare_into(value: object, protocol: int, parts: list[bytes]) -> None:
    resp3 = protocol == 3
    if isinstance(value, (list, tuple)):
        _encode_list_into(value, resp3, parts)
    elif isinstance(value, dict):
        parts.append(b"%%%d\r\n" % len(value) if resp3 else b"*%d\r\n" % (2 * len(value)))
        for key, element in value.items():
            encode_into(key, protocol, parts)
            encode_into(element, protocol, parts)
    elif isinstance(value, bool):
        parts.append((b"#t\r\n" if value else b"#f\r\n") if resp3 else b":%d\r\n" % value)
    elif isinstance(value, float):
        text = _format_float(value)
        parts.append(b",%b\r\n" % text if resp3 else encode_bulk(text))
    elif isinstance(value, Verbatim):
        if resp3:
            parts += (b"=%d\r\ntxt:" % (len(value) + 4), bytes(value), b"\r\n")
        else:
            _encode_bulk_into(bytes(value), parts)
    elif isinstance(value, _NullArray):
        parts.append(NULL_3 if resp3 else b"*-1\r\n")
    elif isinstance(value, (set, frozenset)):
        parts.append(b"%b%d\r\n" % (b"~" if resp3 else b"*", len(value)))
        for element in value:
            encode_into(element, protocol, parts)
    elif isinstance(message := getattr(value, "message", None), str):
        parts.append(encode_error(message))
    else:
        raise TypeError(f"cannot encode a value of type {type(value).__name__} as RESP")


def _encode_list_into(value: Sequence[object], resp3: bool, parts: list[bytes]) -> None:
    """Encode a list subclass that has its own RESP3 representation."""
    if isinstance(value, NullArray):
        parts.append(NULL_3 if resp3 else b"*-1\r\n")
    elif isinstance(value, EncodedReply):
        parts += value
    elif isinstance(value, ByProtocol):
        encode_into(value[1 if resp3 else 0], 3 if resp3 else 2, parts)
    elif resp3 and isinstance(value, Decimals):
        parts.append(b"*%d\r\n" % len(value) + b"".join(b",%b\r\n" % number for number in value))
    else:
        header, is_paired = _layout(value, resp3)
        parts.append(header)
        _encode_content(value, 3 if resp3 else 2, parts, is_paired=is_paired)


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


def _encode_content(
    elements: Sequence[object], protocol: int, parts: list[bytes], *, is_paired: bool
) -> None:
    if is_paired:
        for position in range(0, len(elements), 2):
            _encode_elements(_PAIR, elements[position : position + 2], protocol, parts)
    else:
        _encode_elements(b"", elements, protocol, parts)


def _format_float(value: float) -> bytes:
    """Format a double with 17 significant digits, as Redis 7 does."""
    if value != value:
        return b"nan"
    if value in (float("inf"), float("-inf")):
        return b"inf" if value > 0 else b"-inf"
    return b"%.17g" % value
