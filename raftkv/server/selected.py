"""Translates one client's requests for the database that it has selected.

A request is translated when it is read, so SELECT counts for everything read after it. That is
safe because a SELECT that fails ends its connection. `reply_keys` translates the results back.

Owner: the connection. Most have none: it is made at the first SELECT of another database than 0,
when tracking is turned on, or when the input could hold a reserved name.
"""

from __future__ import annotations

from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.databases import MARK, parse_database
from raftkv.kv.stored_requests import qualify
from raftkv.resp.parser import Request
from raftkv.server.command_table import RefusedRequest

# How much of a reserved name can be in one read, with the rest in the next.
SEAM_BYTES: Final = len(MARK) - 1


def may_hold_prefix(data: bytes) -> bool:
    """Whether input holds the start of a reserved name, or an inline escape that may spell it."""
    return MARK in data or b"\\x" in data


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
            database = database_chosen_by(words)
            if database is not None:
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
