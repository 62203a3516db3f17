"""Presents some keys of a past state as a source for `RedisImporter`, for `restore --keys`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from raftkv.backup.restore import PastState, settle_deadlines
from raftkv.cli.migrate.redis_records import BATCH_BYTES, BATCH_KEYS, LeftOut, Record
from raftkv.kv.algorithms.glob_match import Matcher
from raftkv.kv.catalog.databases import client_name, database_of, prefix_in
from raftkv.kv.rdb.writer import write_value
from raftkv.kv.state.entries import VALUE, Entry, own_deadline


class BackupKeys:
    """The keys of a past state that match a pattern; implements `redis_records.Source`.

    Attributes:
        total: Number of keys to copy.
        expired: Matching keys that are left out because they have expired.
        leased: Matching keys that are left out because no lease would ever remove a copy.
    """

    def __init__(
        self,
        state: PastState,
        matchers: Sequence[Matcher],
        database: int | None,
        *,
        now_ms: int,
        keeps_ttls: bool,
    ) -> None:
        """Select the keys; this changes the state.

        Args:
            state: The state to copy from.
            matchers: A key is selected if any of them accepts its name.
            database: The only database to copy from, or None for all.
            now_ms: The time of the receiving cluster.
            keeps_ttls: See `backup.restore.Changes`.
        """
        self.left_out = LeftOut()
        self.libraries: list[bytes] = []
        wanted = {
            key
            for key, _, _ in state.store.entries()
            if database in (None, database_of(prefix_in(key)))
            and any(matches(client_name(key)) for matches in matchers)
        }
        settle_deadlines(state, now_ms, keeps_ttls=keeps_ttls)
        self._by_database: dict[int, list[tuple[bytes, Entry]]] = {}
        self.total = self.leased = 0
        for key, entry, lease_id in state.store.entries():
            if key in wanted and lease_id:
                self.leased += 1
            elif key in wanted:
                self.total += 1
                self._by_database.setdefault(database_of(prefix_in(key)), []).append((key, entry))
        self.expired = len(wanted) - self.total - self.leased

    def groups(self) -> Iterator[tuple[int, list[Record]]]:
        """Yield batches of records. There is no offset: an interrupted copy is simply repeated."""
        for database, entries in sorted(self._by_database.items()):
            records: list[Record] = []
            size = 0
            for key, entry in entries:
                value = write_value(entry[VALUE])
                records.append(Record(client_name(key), value, own_deadline(entry), database))
                size += len(key) + len(value)
                if len(records) >= BATCH_KEYS or size >= BATCH_BYTES:
                    yield 0, records
                    records, size = [], 0
            yield 0, records
