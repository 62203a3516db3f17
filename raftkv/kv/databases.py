"""Databases 0 to 15, of which each has keys of its own: what a key is called in the store.

A key of database 0 has its own name. In any other one the name begins with a mark that no
client would think of, and the number. So revisions, watches, leases and the history tell
databases apart without knowing of them, and old data is that of database 0. `qualify` gives
the names of a request their marks, and `bare` takes one away.

Pure. Used by the server for what clients have selected, and by `scripting`.
"""

from __future__ import annotations

import re
from typing import Any, Final

from raftkv.errors import CommandError
from raftkv.kv.numbers import parse_integer

DATABASES: Final = 16
# Part of the log format. No character of a pattern is in it, and none that ends a line.
MARK: Final = b"\xfe\x00db\x00\xfe\x9d\x8e"
_FIRST_NUMBER: Final = 0x80
PREFIX_BYTES: Final = len(MARK) + 1
OUT_OF_RANGE: Final = "ERR DB index is out of range"

_NUMBERS: Final = b"[\x80-\x8f]"
_MARKED: Final = re.escape(MARK) + _NUMBERS
_IN_REPLY: Final = re.compile(rb"\$(\d+)\r\n" + _MARKED, re.DOTALL)
_ANYWHERE: Final = re.compile(_MARKED, re.DOTALL)


def prefix_of(database: int) -> bytes:
    """Return what the names of all keys of a database begin with."""
    return MARK + bytes((_FIRST_NUMBER + database,)) if database else b""


def database_of(name: bytes) -> int:
    """Return the database of a key."""
    if not name.startswith(MARK) or len(name) < PREFIX_BYTES:
        return 0
    return name[len(MARK)] - _FIRST_NUMBER


def bare(name: bytes) -> bytes:
    """Return a key as its clients call it."""
    return name[PREFIX_BYTES:] if name.startswith(MARK) else name


def bare_all(result: Any) -> Any:
    """Return the result of a command with the keys in it as clients call them."""
    if type(result) is bytes:
        return bare(result)
    if isinstance(result, list):
        return type(result)(map(bare_all, result))
    return result


def without_marks(reply: bytes) -> bytes:
    """Return encoded replies with the keys in them as clients call them."""
    if MARK not in reply:
        return reply
    reply = _IN_REPLY.sub(lambda found: b"$%d\r\n" % (int(found[1]) - PREFIX_BYTES), reply)
    return remove_prefixes(reply)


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
