"""Databases 0 to 15, implemented as key prefixes.

A key in database 0 is stored under its own name. In any other database its name is prefixed with
`MARK` and one byte for the index. Revisions, watches, leases and the history thus keep databases
apart without knowing about them. `request_keys` adds the prefix to requests, and `result_keys`
removes it from results.
"""

from __future__ import annotations

import re
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.algorithms.numbers import parse_integer

DATABASES: Final = 16
# Part of the log format. Contains no glob metacharacter and no line terminator.
MARK: Final = b"\xfe\x00db\x00\xfe\x9d\x8e"
_FIRST_NUMBER: Final = 0x80
PREFIX_BYTES: Final = len(MARK) + 1
OUT_OF_RANGE: Final = "ERR DB index is out of range"
DATABASE_DENIED: Final = "NOPERM No permissions to access database"
RESERVED_NAME: Final = (
    "ERR in database 0, key names must not begin with the bytes fe 00 64 62 00 fe 9d 8e, which "
    "are reserved for other databases; use SELECT"
)
# While this key exists in any database, nodes warn of an unfinished restore in place.
UNFINISHED_RESTORE: Final = b"raftkv:restore:unfinished"
# An import assembles a large value under a name with one of these.
STAGING_PREFIX: Final = b"raftkv:import:"
STAGING_SUFFIX: Final = b":raftkv:import"

DATABASE_BY_PREFIX: Final = {
    MARK + bytes((_FIRST_NUMBER + database,)): database for database in range(1, DATABASES)
}
_PREFIXES: Final = frozenset(DATABASE_BY_PREFIX)
_PREFIX_BY_DATABASE: Final = [b"", *DATABASE_BY_PREFIX]
# All keys of databases 1 to 15 sort between these two names.
PREFIXES_START: Final = min(_PREFIXES)
PREFIXES_END: Final = MARK + bytes((_FIRST_NUMBER + DATABASES,))
_ANYWHERE: Final = re.compile(re.escape(MARK) + b"[\x80-\x8f]", re.DOTALL)


def prefix_of(database: int) -> bytes:
    """Return the key prefix of a database; empty for database 0."""
    if 0 <= database < DATABASES:
        return _PREFIX_BY_DATABASE[database]
    return MARK + bytes((_FIRST_NUMBER + database,))


def database_of(name: bytes) -> int:
    """Return the index of the database that a stored key belongs to."""
    if not name.startswith(MARK) or len(name) < PREFIX_BYTES:
        return 0
    return name[len(MARK)] - _FIRST_NUMBER


def prefix_in(name: bytes) -> bytes:
    """Return the database prefix of a stored name; empty in database 0."""
    prefix = name[:PREFIX_BYTES]
    return prefix if prefix in _PREFIXES else b""


def client_name(name: bytes) -> bytes:
    """Return a stored name without its database prefix, as clients see it."""
    return name[PREFIX_BYTES:] if name[:PREFIX_BYTES] in _PREFIXES else name


def bare(name: bytes) -> bytes:
    """Strip a key's database prefix without validating it, as cluster versions below 4 do."""
    return name[PREFIX_BYTES:] if name.startswith(MARK) else name


def remove_prefixes(text: bytes) -> bytes:
    """Remove the database prefix from every key that an error or status text quotes."""
    return _ANYWHERE.sub(b"", text)


def parse_database(text: bytes) -> int:
    """Parse a database index.

    Raises:
        CommandError: The index is not an integer from 0 to 15.
    """
    number = parse_integer(text)
    if number is None:
        raise CommandError("ERR value is not an integer or out of range")
    if not 0 <= number < DATABASES:
        raise CommandError(OUT_OF_RANGE)
    return number
