"""The result for every key of a comparison, in a temporary file, so that memory stays bounded.

A source may name a key several times, and so may SCAN. Each key has one row, and the last result
counts. SQLite unlinks the file as soon as it has opened it.
"""

from __future__ import annotations

import sqlite3
from collections import Counter
from collections.abc import Iterator
from typing import Final

from raftkv.errors import RaftKvError
from raftkv.migrate.compare.values import KeyFinding, Outcome

_SCHEMA: Final = """
PRAGMA journal_mode = OFF;
CREATE TABLE keys (
    db INTEGER, key BLOB, outcome TEXT, detail TEXT, is_scanned INTEGER, PRIMARY KEY (db, key)
) WITHOUT ROWID;
"""


class KeyFindings:
    """A context manager that holds the results, by the cluster's database and key."""

    def __init__(self) -> None:
        self._file = sqlite3.connect("")
        self._file.executescript(_SCHEMA)

    def __enter__(self) -> KeyFindings:
        return self

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        self._file.close()
        if isinstance(error, sqlite3.OperationalError):
            raise RaftKvError(f"the temporary file of key names: {error}; set TMPDIR") from None

    def put(
        self, database: int, key: bytes, finding: KeyFinding, *, is_scanned: bool = False
    ) -> None:
        """Record the result for a key."""
        row = (database, key, *finding, is_scanned)
        self._file.execute("REPLACE INTO keys VALUES (?, ?, ?, ?, ?)", row)

    def mark_scanned(self, database: int, key: bytes) -> bool:
        """Note that a scan of the cluster found a key; return False if it has no result yet."""
        query = "UPDATE keys SET is_scanned = 1 WHERE db = ? AND key = ?"
        return self._file.execute(query, (database, key)).rowcount > 0

    def scanned(self, database: int) -> int:
        """Count the keys that the scan of a database found."""
        query = "SELECT count(*) FROM keys WHERE db = ? AND is_scanned"
        return int(self._file.execute(query, (database,)).fetchone()[0])

    def counts(self) -> Counter[Outcome]:
        """Count the keys with each outcome."""
        return Counter(outcome for (outcome,) in self._file.execute("SELECT outcome FROM keys"))

    def problems(self) -> Iterator[tuple[int, bytes, KeyFinding]]:
        """Yield the keys that differ or were not compared, by database and name."""
        query = (
            "SELECT db, key, outcome, detail FROM keys "
            "WHERE outcome NOT IN ('equal', 'kept', 'expired') ORDER BY db, key"
        )
        for database, key, outcome, detail in self._file.execute(query):
            yield database, key, KeyFinding(outcome, detail)
