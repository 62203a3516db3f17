"""The rows of aggregations that clients read page by page, held in the memory of one node.

Each page gives its cursor a new random id. So a read that is sent again, or sent to another node,
finds no cursor, and never skips rows.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from raftkv.errors import CommandError
from raftkv.search.aggregation.values import Row, row_size, text_of
from raftkv.search.reply import Allowance, SearchReply
from raftkv.search.requests import Owner, Request
from raftkv.search.steps import Steps
from raftkv.system.fair_share import Budget

# Limit: the open cursors of a node.
CURSORS_MAX: Final = 1024
# JavaScript's numbers hold such ids exactly.
_ID_LIMIT: Final = 1 << 53
_SWEEP_INTERVAL_MS: Final = 100


class Cursor:
    """The rows of an aggregation that have not been sent.

    Attributes:
        owner: What a later request must match.
        opened_as: The name or alias by which the aggregation has asked for the index.
        first_id: Its id after the first page, by which it can still be deleted.
    """

    def __init__(self, request: Request, memory: Allowance, page_rows: int, idle_ms: int) -> None:
        self.owner, self.opened_as = request.owner, request.name
        self.page_rows, self.idle_ms = page_rows, idle_ms
        self.first_id = self.expires_ms = 0
        self._memory = memory
        self._rows: deque[tuple[int, Row]] = deque()

    def __len__(self) -> int:
        return len(self._rows)

    def add(self, row: Row) -> None:
        self._memory.take(size := row_size(row))
        self._rows.append((size, row))

    def write(self, reply: SearchReply, count: int) -> Steps[None]:
        """Move so many rows to a reply."""
        for _ in range(count):
            size, row = self._rows.popleft()
            self._memory.give(size)
            yield from write_row(reply, row)

    def release(self) -> Steps[None]:
        """Free the rows in steps. Their memory stops counting at once."""
        self._memory.close()
        return self._discard()

    def _discard(self) -> Steps[None]:
        while self._rows:
            yield 1 + len(self._rows.pop()[1]) // 4


def write_row(reply: SearchReply, row: Row) -> Steps[None]:
    reply.begin_row(len(row))
    for name, value in row.items():
        yield reply.add_string(name)
        if isinstance(value, tuple):
            reply.begin_list(len(value))
        for one in value if isinstance(value, tuple) else (value,):
            yield reply.add_string(None if one is None else text_of(one))
    reply.end_row()
    yield 3


class Cursors:
    """The cursors of a node that wait for their next read."""

    def __init__(self, draw: Callable[[int], int], discard: Callable[[Steps[None]], None]) -> None:
        """`draw` returns a random number below its argument, and `discard` runs steps later."""
        self._draw, self._discard = draw, discard
        self.budget: Budget[bytes] = Budget("search cursors", CURSORS_MAX)
        self._by_id: dict[int, Cursor] = {}
        self._sweep_ms = 0

    def keep(self, cursor: Cursor, now_ms: int) -> int:
        """Hold a cursor until its next read, and return its new id."""
        if not self.budget.admits(cursor.owner.user_name, 1):
            raise CommandError(
                f"ERR this user has its share of a node's {self.budget.limit} cursors; "
                "read or delete the others"
            )
        self.budget.add(cursor.owner.user_name, 1)
        while not (cursor_id := self._draw(_ID_LIMIT)) or cursor_id in self._by_id:
            pass
        cursor.first_id, cursor.expires_ms = cursor.first_id or cursor_id, now_ms + cursor.idle_ms
        self._by_id[cursor_id] = cursor
        return cursor_id

    def index_of(self, cursor_id: int, request: Request) -> bytes | None:
        """Return the index of a cursor that the same user has opened under the same name.

        So a cursor stays with its index when an alias moves.
        """
        cursor = self._by_id.get(cursor_id)
        if cursor and cursor.opened_as == request.name and cursor.owner[1:] == request.owner[1:]:
            return cursor.owner.index_name
        return None

    def take(self, cursor_id: int, owner: Owner) -> Cursor:
        """Remove a cursor for a read. That of another owner does not seem to exist."""
        if cursor_id not in self._by_id or self._by_id[cursor_id].owner != owner:
            raise CommandError(f"Cursor not found, id: {cursor_id}")
        return self._remove(cursor_id)

    def _remove(self, cursor_id: int) -> Cursor:
        cursor = self._by_id.pop(cursor_id)
        self.budget.add(cursor.owner.user_name, -1)
        return cursor

    def delete(self, cursor_id: int, owner: Owner) -> None:
        if not self.drop(lambda key, one: one.owner == owner and cursor_id in (key, one.first_id)):
            raise CommandError("Cursor does not exist")

    def expire(self, now_ms: int) -> None:
        if self._by_id and now_ms >= self._sweep_ms:
            self._sweep_ms = now_ms + _SWEEP_INTERVAL_MS
            self.drop(lambda _key, cursor: cursor.expires_ms <= now_ms)

    def drop(self, is_chosen: Callable[[int, Cursor], bool]) -> bool:
        """Free the cursors that a test of their id and themselves selects; return if any."""
        chosen = [key for key, cursor in self._by_id.items() if is_chosen(key, cursor)]
        for key in chosen:
            self.free(self._remove(key))
        return bool(chosen)

    def free(self, cursor: Cursor) -> None:
        self._discard(cursor.release())
