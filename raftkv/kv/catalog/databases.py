"""Databases 0 to 15: the names under which their keys are stored.

A key of database 0 is stored under its own name. In any other database the name gets a prefix:
`MARK` and the number. So revisions, watches, leases and the history keep databases apart without
knowing of them. `stored_requests` adds the prefix to requests, and `result_keys` removes it from
results.

Pure.
"""

from __future__ import annotations

import re
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.algorithms.numbers import parse_integer

DATABASES: Final = 16
# Part of the log format. No character of a pattern is in it, and none that ends a line.
MARK: Final = b"\xfe\x00db\x00\xfe\x9d\x8e"
_FIRST_NUMBER: Final = 0x80
PREFIX_BYTES: Final = len(MARK) + 1
OUT_OF_RANGE: Final = "ERR DB index is out of range"
RESERVED_NAME: Final = (
    "ERR in database 0, key names must not begin with the bytes fe 00 64 62 00 fe 9d 8e, which "
    "are reserved for other databases; use SELECT"
)

_PREFIXES: Final = frozenset(
    MARK + bytes((_FIRST_NUMBER + database,)) for database in range(1, DATABASES)
)
# All keys of databases 1 to 15 sort from the first of these names up to the second.
PREFIXES_START: Final = min(_PREFIXES)
PREFIXES_END: Final = MARK + bytes((_FIRST_NUMBER + DATABASES,))
_ANYWHERE: Final = re.compile(re.escape(MARK) + b"[\x80-\x8f]", re.DOTALL)


def prefix_of(database: int) -> bytes:
    """Return what the names of all keys of a database begin with."""
    return MARK + bytes((_FIRST_NUMBER + database,)) if database else b""


def database_of(name: bytes) -> int:
    """Return the database of a key."""
    if not name.startswith(MARK) or len(name) < PREFIX_BYTES:
        return 0
    return name[len(MARK)] - _FIRST_NUMBER


def prefix_in(name: bytes) -> bytes:
    """Return the database prefix of a stored name; empty in database 0."""
    prefix = name[:PREFIX_BYTES]
    return prefix if prefix in _PREFIXES else b""


def client_name(name: bytes) -> bytes:
    """Return a stored name as the clients of its database write it."""
    return name[PREFIX_BYTES:] if name[:PREFIX_BYTES] in _PREFIXES else name


def bare(name: bytes) -> bytes:
    """Do as `client_name`, but cut whatever follows `MARK`, as entries below level 4 need."""
    return name[PREFIX_BYTES:] if name.startswith(MARK) else name


def remove_prefixes(text: bytes) -> bytes:
    """Remove the database prefix from every key that an error or status text quotes."""
    return _ANYWHERE.sub(b"", text)


def parse_database(text: bytes) -> int:
    """Read the number of a database.

    Raises:
        CommandError: There is none of that number.
    """
    number = parse_integer(text)
    if number is None:
        raise CommandError("ERR value is not an integer or out of range")
    if not 0 <= number < DATABASES:
        raise CommandError(OUT_OF_RANGE)
    return number
