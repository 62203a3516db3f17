"""The keyspace entry: a key's value, deadline and revisions.

An entry is a plain tuple, because a class would cost time and memory for every key. Unpack it, or
index it with the constants below.
"""

from __future__ import annotations

from typing import Any, Final

from raftkv.kv.algorithms.long_string import LongString

type Value = Any  # immutable: a `long_string.String` or a `collection.Collection`
type Entry = tuple[Value, int, int, int, int]
VALUE: Final = 0
DEADLINE: Final = 1  # log time in ms at which the key expires, or 0 for never
CREATE_REVISION: Final = 2
MODIFY_REVISION: Final = 3
VERSION: Final = 4

# A number whose object is stored in several places. Compiled code would copy an `int` or a `float`.
type Shared = Any

type Bucket = dict[bytes, Entry]

WRONG_TYPE: Final = "WRONGTYPE Operation against a key holding the wrong kind of value"


def is_string(value: Value) -> bool:
    """Whether a value is a string, whole or in pieces; `bytes(value)` then gives its content."""
    return type(value) is bytes or type(value) is LongString


def own_deadline(entry: Entry) -> int:
    """Return the deadline that was set on the key itself, or 0.

    `entry[DEADLINE]` is earlier if the key is a hash whose fields all expire before that.
    """
    value = entry[VALUE]
    return entry[DEADLINE] if type(value) is bytes else int(value.own_deadline(entry[DEADLINE]))


def with_deadline(value: Value, deadline_ms: int) -> tuple[Value, int]:
    """Return the value and deadline to store for a key that expires at `deadline_ms` (0: never)."""
    return (value, deadline_ms) if type(value) is bytes else value.with_deadline(deadline_ms)


def value_bytes(value: Value) -> int:
    """Return the accounted size of a value: its bytes, plus an overhead per element.

    A collection counts in full even if it shares nodes with another, because a snapshot writes
    each in full.
    """
    if type(value) is bytes:
        return len(value)
    return int(value.content_bytes + value.size * value.overhead_bytes)
