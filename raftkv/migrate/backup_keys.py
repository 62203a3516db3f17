"""Presents some keys of a past state as a source for `RedisImporter`, for `restore --keys`."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from raftkv.backup.restore import PastState, settle_deadlines
from raftkv.kv.algorithms.glob_match import Matcher
from raftkv.kv.catalog.databases import client_name, database_of, prefix_in
from raftkv.kv.commands.inner_times import entry_in_wall_time
from raftkv.kv.rdb.writer import write_value
from raftkv.kv.state.entries import VALUE, Entry, own_deadline
from raftkv.migrate.indexes import Indexes
from raftkv.migrate.redis_records import LeftOut, Record, batches_of


class TargetKey(NamedTuple):
    """A key of the receiving cluster."""

    db: int
    key: bytes


class Selection(NamedTuple):
    """Which keys to copy, and where to.

    Attributes:
        matchers: A key is selected if any of them accepts its name.
        database: The only database to copy from, or None for all.
        into: The database to copy to, or None for the key's own.
        prefix: Is put before each name.
    """

    matchers: Sequence[Matcher]
    database: int | None
    into: int | None
    prefix: bytes

    def target_of(self, stored_key: bytes) -> TargetKey | None:
        """Return where a key goes; None if it is not selected."""
        database, name = database_of(prefix_in(stored_key)), client_name(stored_key)
        if self.database in (None, database) and any(matches(name) for matches in self.matchers):
            return TargetKey(database if self.into is None else self.into, self.prefix + name)
        return None


class BackupKeys:
    """The selected keys of a past state; implements `redis_records.ImportSource`.

    Attributes:
        by_database: The keys to copy, by their new database and with their new names.
        total: Their number.
        covering: The names of the past search indexes that apply to them, which are not copied.
        outcomes: The keys by what became of them. At first these are only the `expired`, and the
            `leased`, which are left out because no lease would ever remove a copy.
    """

    def __init__(
        self, state: PastState, selection: Selection, *, now_ms: int, keeps_ttls: bool
    ) -> None:
        """Select the keys; this changes the state.

        Args:
            state: The state to copy from.
            selection: The keys and their new names.
            now_ms: The time of the receiving cluster.
            keeps_ttls: See `backup.restore.Changes`.
        """
        self.left_out = LeftOut()
        self.libraries: list[bytes] = []
        self.indexes: Indexes | None = None
        self.outcomes: defaultdict[str, list[TargetKey]] = defaultdict(list)
        self.by_database: dict[int, list[tuple[bytes, Entry]]] = {}
        store = state.store
        wanted = {key: name for key, _, _ in store.entries() if (name := selection.target_of(key))}
        settle_deadlines(state, now_ms, keeps_ttls=keeps_ttls)
        for key, entry, lease_id in store.entries():
            name = wanted.pop(key, None)
            if name and lease_id:
                self.outcomes["leased"].append(name)
            elif name:
                copy = entry_in_wall_time(entry, state.newest_offset_ms)
                self.by_database.setdefault(name.db, []).append((name.key, copy))
        self.outcomes["expired"] += wanted.values()
        self.total = sum(map(len, self.by_database.values()))
        self.covering = [
            name
            for name, one in sorted(store.indexes.items())
            if any(one.schema.covers(key) for key, _ in self.by_database.get(0, ()))
        ]

    def groups(self) -> Iterator[tuple[int, list[Record]]]:
        """Yield batches of records. There is no offset: an interrupted copy is simply repeated."""
        for database, entries in sorted(self.by_database.items()):
            records = (
                Record(key, write_value(entry[VALUE]), own_deadline(entry), database)
                for key, entry in entries
            )
            yield from ((0, batch) for batch in batches_of(records))
