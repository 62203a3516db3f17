"""A few short byte strings, packed into one bytes object to save memory.

A marker precedes each item, and one follows the last, so a lookup is one substring search. Items
that contain the marker cannot be packed. The packed form is never stored or sent. See ADR 66.
"""

from __future__ import annotations

from typing import Final

# Limits: a lookup reads all items, and a change copies them. They must also fit in one leaf of a
# persistent map or list, which is what they become beyond these limits.
ITEMS_MAX: Final = 128
CONTENT_BYTES_MAX: Final = 4096
# A longer item would save little, and each result that holds it is a copy that nothing counts.
ITEM_BYTES_MAX: Final = 128

# Never occurs in UTF-8. Its bytes differ, so none can begin in an item and end in another marker.
_MARKER: Final = b"\xf5\xc0"
_LEAD: Final = 0xF5
_MARKER_BYTES: Final = 2
EMPTY: Final = _MARKER


def fits(count: int, content_bytes: int) -> bool:
    """Whether `count` items of this total length are within the limits."""
    return count <= ITEMS_MAX and content_bytes <= CONTENT_BYTES_MAX


def pack(items: list[bytes]) -> bytes | None:
    """Return the packed items; None if one is too long, contains the marker or is not bytes."""
    try:
        if len(items) == 1 and _LEAD not in items[0]:
            return _MARKER + items[0] + _MARKER if len(items[0]) <= ITEM_BYTES_MAX else None
        if items and max(map(len, items)) > ITEM_BYTES_MAX:
            return None
        packed = _MARKER.join([b"", *items, b""])
    except TypeError:
        return None
    return packed if packed.count(_MARKER) == len(items) + 1 else None


def unpack(packed: bytes) -> list[bytes]:
    """Return the items as a new list."""
    items = packed.split(_MARKER)
    del items[-1], items[0]
    return items


def find(packed: bytes, item: bytes) -> int:
    """Return the offset of an item, or -1. As in a dict, one of another type is just missing."""
    if type(item) is not bytes or len(item) > ITEM_BYTES_MAX:
        return -1
    offset = packed.find(_MARKER + item + _MARKER)
    # An item that contains the marker could match across several.
    return -1 if offset >= 0 and _LEAD in item and _MARKER in item else offset


def is_worth_unpacking(size: int, lookups: int) -> bool:
    """Whether building a dict of `size` items costs less than so many calls of `find`."""
    return lookups > 3 + size // 8


def position_at(packed: bytes, offset: int) -> int:
    """Return the position of the item at an offset that `find` returned."""
    return packed.count(_MARKER, 0, offset)


def without_item(packed: bytes, item: bytes) -> tuple[bytes, int]:
    """Return the items without one, which must be present, and the position that it had."""
    head, _, tail = packed.partition(_MARKER + item + _MARKER)
    return head + _MARKER + tail, head.count(_MARKER)


def without_items(packed: bytes, items: list[bytes]) -> tuple[bytes, list[int]]:
    """Like `without_item`, for any number of distinct items."""
    rest, positions = packed, []
    for item in items:
        marked = _MARKER + item + _MARKER
        positions.append(packed.count(_MARKER, 0, packed.find(marked)))
        rest = rest.replace(marked, _MARKER, 1)
    return rest, positions


def part(packed: bytes, size: int, first: int, end: int) -> list[bytes]:
    """Return positions `first` to `end - 1` of `size` items."""
    if end <= size - first:
        return packed.split(_MARKER, end + 1)[first + 1 : end + 1]
    return packed.rsplit(_MARKER, size - first + 1)[1 : end - first + 1]


def without_part(packed: bytes, size: int, first: int, end: int) -> tuple[bytes, list[bytes]]:
    """Return `size` items without positions `first` to `end - 1`, and what these held."""
    if end <= size - first:
        pieces = packed.split(_MARKER, end + 1)
    else:
        pieces = packed.rsplit(_MARKER, size - first + 1)
        first, end = 0, end - first
    gone = pieces[first + 1 : end + 1]
    del pieces[first + 1 : end + 1]
    return _MARKER.join(pieces), gone


def inserted(packed: bytes, size: int, position: int, items: list[bytes]) -> bytes | None:
    """Return `size` items with others inserted at a position; None as for `pack`."""
    added = pack(items)
    if added is None:
        return None
    if position == size:
        return packed + added[_MARKER_BYTES:]
    if not position:
        return added[:-_MARKER_BYTES] + packed
    # Finds the marker without making an object of each item before it.
    offset = packed.replace(_MARKER, b"  ", position).find(_MARKER)
    return packed[:offset] + added + packed[offset + _MARKER_BYTES :]
