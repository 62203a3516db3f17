"""What a key has: its value, its deadline and its revisions.

Owns the shape of an entry, of what entries are kept in, and the rule by which one is
counted in bytes. Pure.
"""

from __future__ import annotations

from typing import Any, Final, TypeAlias

from sortedcontainers import SortedList

Value: TypeAlias = Any  # bytes for a string, else a `values.Collection`; immutable
# (value, deadline in ms of log time or 0, create revision, modify revision, version)
Entry: TypeAlias = tuple[Value, int, int, int, int]
# A part of the key index.
Bucket: TypeAlias = dict[bytes, Entry]
# (deadline, key) of every key that has one, and (deadline, key, FIELDS) of the first field of
# every hash that has mortal ones; in order.
Deadlines: TypeAlias = "SortedList[tuple[int, bytes] | tuple[int, bytes, int]]"
FIELDS: Final = 1


def own_deadline(entry: Entry) -> int:
    """Return the deadline that a key was given, 0 for none.

    The one in its entry is earlier where all fields of a hash are over before.
    """
    value = entry[0]
    return entry[1] if type(value) is bytes else int(value.own_deadline(entry[1]))


def with_deadline(value: Value, deadline_ms: int) -> tuple[Value, int]:
    """Return what an entry has of a value whose key is given a deadline, 0 for none."""
    return (value, deadline_ms) if type(value) is bytes else value.with_deadline(deadline_ms)


def value_bytes(value: Value) -> int:
    """Return what a value counts for: its bytes, or those of all elements and their places.

    A collection counts in whole, although it shares most parts with the one before it: in an
    image it is written in whole.
    """
    if type(value) is bytes:
        return len(value)
    return int(value.content_bytes + value.size * value.overhead_bytes)
