"""Keeps, for watches, the changes that the history drops because of another database.

The databases share one history, which a flush clears and a large revision fills. The changes of the
other databases are then set aside here, until the history is compacted in the ordinary way. They
are not replicated and not in snapshots, so no result of a command may depend on them.

Invariant: the changes of a database after its floor are all here or in the history, and none of
those here has moved a value to another database.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Iterable
from operator import itemgetter
from typing import Any, Final

from raftkv.kv.catalog.databases import MARK, database_of
from raftkv.kv.state.entries import VALUE, is_string
from raftkv.kv.state.history.edits import Edits, Moved, type_name

# A list of `history.Change`.
type _Changes = list[Any]

# Estimated memory of a change besides its key and strings.
_CHANGE_BYTES: Final = 360
_revision_of: Final = itemgetter(0)
_key_of: Final = itemgetter(2)


class SparedChanges:
    """Changes at or below the history's `compacted`, in revision order."""

    __slots__ = ("_changes", "_floor", "_floors")

    def __init__(self, floor: int) -> None:
        """Start without changes, for a history that is complete after the revision `floor`."""
        self._changes: _Changes = []
        self._floor = floor
        self._floors: dict[int, int] = {}

    def floor(self, database: int) -> int:
        """Return the revision after which no change of a database is missing."""
        return max(self._floor, self._floors.get(database, 0))

    def after(self, revision: int, limit: int) -> _Changes:
        """Return whole revisions after one, until there are `limit` changes or no more."""
        changes = self._changes
        first = bisect_right(changes, revision, key=_revision_of)
        if first + limit >= len(changes):
            return changes[first:]
        last = changes[first + limit - 1][0]
        return changes[first : bisect_right(changes, last, key=_revision_of)]

    def add(self, dropped: list[_Changes], lost: Iterable[int], revision: int) -> None:
        """Keep the chunks that were dropped up to `revision`, without the databases in `lost`."""
        floors = self._floors
        floors.update(dict.fromkeys(lost, revision))
        for chunk in dropped:
            if floors.get(_only_database(chunk), 0) == revision:
                continue
            for change in chunk:
                changed_at, kind, key, before, after = change
                if floors.get(database := database_of(key), 0) >= changed_at:
                    continue
                value = b"" if before is None else before[VALUE]
                if isinstance(value, Moved) and database_of(value.target) != database:
                    # Only the other database's changes lead to the value.
                    floors[database] = changed_at
                elif is_string(value) or isinstance(value, Edits):
                    self._changes.append(change)
                else:
                    # Watches get no collections, which must be freed with the history's chunk.
                    named = (type_name(value), *before[1:])
                    self._changes.append((changed_at, kind, key, named, after))

    def trim(self, floor: int, bytes_max: int) -> None:
        """Drop the changes up to `floor` or their own, and the oldest ones beyond `bytes_max`."""
        self._floor = max(self._floor, floor)
        kept = [one for one in self._changes if one[0] > self.floor(database_of(one[2]))]
        for revision, _, key, before, after in reversed(kept):
            bytes_max -= _CHANGE_BYTES + len(key)
            bytes_max -= sum(len(entry[VALUE]) for entry in (before, after) if entry is not None)
            if bytes_max < 0:
                self._floor = revision
                break
        self._changes = kept[bisect_right(kept, self._floor, key=_revision_of) :]


def largest_database(
    chunks: list[_Changes], sizes: list[int], size_of: Callable[[Any], int]
) -> int:
    """Return the database whose changes take the most bytes in chunks of these sizes."""
    totals = Counter({0: 0})
    for chunk, size in zip(chunks, sizes, strict=True):
        if (database := _only_database(chunk)) >= 0:
            totals[database] += size
            continue
        for change in chunk:
            totals[database_of(change[2])] += size_of(change)
    return totals.most_common(1)[0][0]


def _only_database(chunk: _Changes) -> int:
    """Return the database of all changes in a chunk; -1 if a quick look does not tell."""
    highest = max(map(_key_of, chunk))
    if highest < MARK:
        return 0
    database = database_of(highest)
    return database if database > 0 and database_of(min(map(_key_of, chunk))) == database else -1
