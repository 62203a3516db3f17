"""SELECT: adds the selected database's prefix to the keys in a client's requests.

A request is translated when it is read, so SELECT affects everything read after it. That is safe
because a failed SELECT closes the connection. The pipeline removes the prefix from results.

Most connections need no translator. It is created at the first SELECT of a database other than 0,
when tracking is enabled, or when the input may contain a reserved key name.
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

# In database 0, these may name the keys of other databases by their stored names.
_READS: Final = frozenset(row.name.encode() for row in ROWS if "readonly" in row.flags)
# The first three bytes of a reserved name, which an inline command may quote or escape. Two
# patterns, because one that begins with a fixed byte is searched for much faster.
_SECOND_AND_THIRD: Final = rb"""["']?(?:\\?\x00|\\x00)(?:\\?d|\\x64)"""
_RAW: Final = re.compile(rb"\xfe" + _SECOND_AND_THIRD)
_ESCAPED: Final = re.compile(rb"\\x[fF][eE]" + _SECOND_AND_THIRD)
# Maximum length of a match that can be cut off at the end of one read.
SEAM_BYTES: Final = 12


def may_hold_prefix(data: bytes) -> bool:
    """Whether raw input may contain the reserved database key prefix, even quoted or escaped."""
    return _RAW.search(data) is not None or _ESCAPED.search(data) is not None


class SelectedDatabase:
    """Adds the selected database's prefix to the keys in one client's requests."""

    __slots__ = ("_database",)

    def __init__(self, database: int) -> None:
        self._database = database

    @property
    def database(self) -> int:
        """The database of the next request that is read."""
        return self._database

    def rename(self, requests: list[Request]) -> list[Request]:
        """Add the database prefix to the requests' keys; reject requests with invalid names."""
        renamed: list[Request] = []
        for args in requests:
            if self._database and args[0] in ONE_KEY and len(args) > 1:
                args = [args[0], prefix_of(self._database) + args[1], *args[2:]]
            elif (database := database_chosen_by(args)) is not None:
                self._database = database
            elif self._database or any(arg.startswith(MARK) for arg in args):
                args = self._qualified(args)
            renamed.append(args)
        return renamed

    def _qualified(self, args: Request) -> Request:
        if type(args) is not list:
            return args  # Built by the server, not sent by the client.
        try:
            return qualify(args, self._database)
        except CommandError as error:
            if name_of(args) in _READS:
                return ReadByStoredName(args)
            return RefusedRequest(error.message)


def database_chosen_by(args: Request) -> int | None:
    """Return the database that a valid SELECT or RESET switches to; None for other requests."""
    name = args[0].upper()
    if name == b"RESET" and len(args) == 1:
        return 0
    if name != b"SELECT" or len(args) != 2:
        return None
    try:
        return parse_database(args[1])
    except CommandError:
        return None
