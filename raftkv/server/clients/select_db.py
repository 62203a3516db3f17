"""Translates one client's requests for the database that it has selected.

A request is translated when it is read, so SELECT counts for everything read after it. That is
safe because a SELECT that fails ends its connection. `reply_keys` translates the results back.

Owner: the connection. Most have none: it is made at the first SELECT of another database than 0,
when tracking is turned on, or when the input could hold a reserved name.
"""

from __future__ import annotations

import re
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.acl.requests import ReadByStoredName
from raftkv.kv.catalog.databases import MARK, parse_database, prefix_of
from raftkv.kv.catalog.key_specs import name_of
from raftkv.kv.catalog.request_keys import ONE_KEY, qualify
from raftkv.kv.catalog.table import ROWS
from raftkv.resp.parser import Request
from raftkv.server.command_table import RefusedRequest

# The `raftkv export` of release 0.2.0 reads all databases from database 0, by stored names.
_READS: Final = frozenset(row.name.encode() for row in ROWS if "readonly" in row.flags)
# The first three bytes of a reserved name, which an inline command may quote or escape. Two
# patterns, because one that begins with a fixed byte is searched for much faster.
_SECOND_AND_THIRD: Final = rb"""["']?(?:\\?\x00|\\x00)(?:\\?d|\\x64)"""
_RAW: Final = re.compile(rb"\xfe" + _SECOND_AND_THIRD)
_ESCAPED: Final = re.compile(rb"\\x[fF][eE]" + _SECOND_AND_THIRD)
# How much of that can be in one read, with the rest in the next.
SEAM_BYTES: Final = 12


def may_hold_prefix(data: bytes) -> bool:
    """Whether input may hold the start of a reserved name, however it is spelled."""
    return _RAW.search(data) is not None or _ESCAPED.search(data) is not None


class SelectedDatabase:
    """Gives the keys in the requests of one client their stored names."""

    __slots__ = ("_database",)

    def __init__(self, database: int) -> None:
        """Begin in a database."""
        self._database = database

    def rename(self, requests: list[Request]) -> list[Request]:
        """Return requests as the store understands them, or refusals in their place."""
        renamed: list[Request] = []
        for words in requests:
            if self._database and words[0] in ONE_KEY and len(words) > 1:
                words = [words[0], prefix_of(self._database) + words[1], *words[2:]]
            elif (database := database_chosen_by(words)) is not None:
                self._database = database
            elif self._database or any(word.startswith(MARK) for word in words):
                words = self._qualified(words)
            renamed.append(words)
        return renamed

    def _qualified(self, words: Request) -> Request:
        if type(words) is not list:
            return words  # The server has made it.
        try:
            return qualify(words, self._database)
        except CommandError as error:
            if name_of(words) in _READS:
                return ReadByStoredName(words)
            return RefusedRequest(error.message)


def database_chosen_by(words: Request) -> int | None:
    """Return the database that a valid SELECT or RESET switches to; None for other requests."""
    name = words[0].upper()
    if name == b"RESET" and len(words) == 1:
        return 0
    if name != b"SELECT" or len(words) != 2:
        return None
    try:
        return parse_database(words[1])
    except CommandError:
        return None
