"""Small maps from bytes to bytes, packed into one bytes object to save memory.

Each entry is a key marker, the key, a value marker and the value, in insertion order. A lookup is
one substring search, and a change is one concatenation. A map that is too large, or whose data
contains a marker, is not packed: the functions then return a leaf of `persistent_map`, which has
the same order. The packed form is never stored or sent. See ADR 66.
"""

from __future__ import annotations

from typing import Final

from raftkv.kv.algorithms.persistent_map import IRREGULAR, Leaf

# Limit: a lookup reads all of it. Such a map has fewer entries than a full leaf.
PACKED_BYTES_MAX: Final = 1024

# These bytes never occur in UTF-8. No marker ends in the lead byte, so none can begin in the data
# and end in another marker.
_LEAD: Final = 0xF5
_KEY: Final = b"\xf5\xc0"
_VALUE: Final = b"\xf5\xc1"
_MARKER_BYTES: Final = len(_KEY + _VALUE)


def pack(entries: Leaf, content_bytes: int) -> bytes | Leaf:
    """Return the packed map, or `entries` if they cannot be packed.

    Args:
        entries: Keys and values.
        content_bytes: Their total length.
    """
    if content_bytes + _MARKER_BYTES * len(entries) > PACKED_BYTES_MAX:
        return entries
    packed = _KEY.join([b"", *map(_VALUE.join, entries.items())])
    markers = 2 * len(entries)
    if packed.count(_LEAD) == markers or packed.count(_KEY) + packed.count(_VALUE) == markers:
        return packed
    return entries


def unpack(packed: bytes) -> Leaf:
    """Return the entries as a new dict."""
    items = iter(flattened(packed))
    return dict(zip(items, items))  # noqa: B905


def flattened(packed: bytes) -> list[bytes]:
    """Return key, value, key, value, ..."""
    return packed.replace(_VALUE, _KEY).split(_KEY)[1:]


def get(packed: bytes, key: bytes) -> bytes | None:
    """Return the value of a key, or None. As in a dict, a key of another type is just missing."""
    try:
        _, label, rest = packed.partition(_KEY + key + _VALUE)
    except TypeError:
        return None
    # A key that contains a marker could match across several entries.
    if not label or (_LEAD in key and _KEY in key):
        return None
    return rest.partition(_KEY)[0]


def with_entry(packed: bytes, key: bytes, value: bytes) -> tuple[bytes | Leaf, bytes | None]:
    """Return the map with an entry added or replaced, and the value that it replaces, or None."""
    if len(value) < PACKED_BYTES_MAX and _LEAD not in key and _LEAD not in value:
        label = _KEY + key + _VALUE
        head, found, rest = packed.partition(label)
        before, marker, tail = rest.partition(_KEY)
        changed = b"".join((head, label, value, marker, tail))
        if len(changed) <= PACKED_BYTES_MAX:
            return changed, before if found else None
    entries = unpack(packed)
    replaced = entries.get(key)
    entries[key] = value
    IRREGULAR.examine(entries)
    return pack(entries, sum(map(len, (*entries, *entries.values())))), replaced


def without_key(packed: bytes, key: bytes) -> tuple[bytes, int]:
    """Return the map without a key, which must be present, and the position that the key had."""
    head, _, rest = packed.partition(_KEY + key + _VALUE)
    _, marker, tail = rest.partition(_KEY)
    return head + marker + tail, head.count(_KEY)
