"""The state of a live move between Redis and this cluster; see docs/internals/live-move.md."""

from __future__ import annotations

from typing import Final, NamedTuple

from raftkv.kv.catalog.databases import DATABASES, database_of, prefix_in

ALL_DATABASES: Final = (1 << DATABASES) - 1


class Move(NamedTuple):
    """The state of the current or last move. The store interprets only the first three fields.

    Attributes:
        number: Counts the changes, for compare-and-set; 0 before the first move.
        mover: The token of the only process that may write to fenced databases; 0 for none.
        fenced: One bit for each database that refuses the writes of clients.
        routes: Where gateways send their clients; see `types.move_routes`.
        notes: Whatever else the tools of a move have to remember.
    """

    number: int = 0
    mover: int = 0
    fenced: int = 0
    routes: bytes = b""
    notes: bytes = b""

    def fences(self, key: bytes) -> bool:
        """Whether a stored name belongs to a fenced database."""
        return bool(self.fenced >> (database_of(key) if prefix_in(key) else 0) & 1)
