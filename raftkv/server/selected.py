"""The database that a client has selected: its requests get the names that its keys have there.

A request is renamed when it is read, so SELECT counts for what was read behind it. That is right
because a SELECT that fails ends its connection: no client may go on in another database than it
believes. What goes back to the client has its own names again (`ClientConnection.send`).

Owner: the connection, from its first SELECT of another database than 0 on.
"""

from __future__ import annotations

from collections.abc import Sequence

from raftkv.errors import CommandError
from raftkv.kv.databases import MARK, parse_database, without_marks
from raftkv.kv.key_places import qualify
from raftkv.resp.parser import Request


class SelectedDatabase:
    """Renames the keys in the requests of one client."""

    __slots__ = ("_database",)

    def __init__(self, database: int) -> None:
        """Begin behind a SELECT."""
        self._database = database

    def rename(self, requests: list[Request]) -> list[Request]:
        """Return requests as the store understands them."""
        renamed: list[Request] = []
        for words in requests:
            name = words[0].upper()
            if name == b"SELECT":
                self._select(words)
            elif name == b"RESET":
                self._database = 0
            elif self._database and name:  # Without a name it is no command, but a refusal.
                words = qualify(words, self._database)
            renamed.append(words)
        return renamed

    def _select(self, words: Request) -> None:
        try:
            self._database = parse_database(words[1]) if len(words) == 2 else self._database
        except CommandError:
            # The connection ends when it is carried out.
            return


def with_own_names(parts: Sequence[bytes]) -> Sequence[bytes]:
    """Return encoded replies with the keys as their client calls them."""
    if not any(MARK in part for part in parts):
        return parts
    # The length of a long key is in the part before it.
    return [without_marks(b"".join(parts))]
