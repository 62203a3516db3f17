"""The sources of an export: one state of the whole store, or a scan of a running cluster.

Invariant: a source yields only whole values, each as it was at one moment, database by database.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from raftkv import Client
from raftkv.errors import CommandError, NotAppliedError
from raftkv.kv.algorithms.glob_match import compile_pattern
from raftkv.kv.catalog.databases import DATABASES, database_of, prefix_in, prefix_of
from raftkv.kv.commands.inner_times import value_in_wall_time
from raftkv.kv.snapshot.key_reader import KeyReader
from raftkv.kv.state.entries import DEADLINE, VALUE, Entry, own_deadline
from raftkv.kv.state.history.edits import type_name
from raftkv.kv.state.system.indexes import Definitions
from raftkv.kv.state.system.script_cache import ScriptCache
from raftkv.kv.state.wall_time import to_wall_time
from raftkv.kv.store import KvStore
from raftkv.migrate.indexes import UNNAMED, Named, about, named_in, read_indexes
from raftkv.migrate.jsonl import staging_key
from raftkv.migrate.redis_records import Clients, LeftOut, denies_database
from raftkv.migrate.staging import sender
from raftkv.migrate.whole_values import NO_DEADLINES, WholeKey, at_leader, read_keys

# An export cursor is database * _DATABASE + SCAN cursor.
_DATABASE = 1 << 64
# Prefix of the keys that an unfinished import has left.
_STAGED = staging_key(b"")
_ONLY_KEYS = "--match '*' exports only the keys"
_READ_STALE = "disk full: some keys have expired, so they and others were read at the level stale"


class Filter(NamedTuple):
    """Selects keys by a pattern and a type; None selects all."""

    match: str | None = None
    kind: str | None = None


@dataclass
class ExportReport:
    """What an export has written, and what it has not.

    Attributes:
        leased: Number of keys that were skipped because no lease would remove a copy.
        left_out: Data that is missing from the export, which therefore fails.
        warnings: What else the user should know.
        rdb_version: That of the file, if it is an RDB file.
        rdb_readers: The servers that load that file.
    """

    keys: int = 0
    libraries: int = 0
    indexes: int = 0
    leased: int = 0
    left_out: LeftOut = field(default_factory=LeftOut)
    warnings: list[str] = field(default_factory=list)
    rdb_version: int | None = None
    rdb_readers: str = ""

    def warn(self, text: str) -> None:
        if text not in self.warnings:
            self.warnings.append(text)

    def lose(self, text: str) -> None:
        """Note something that is or may be missing, so that the export fails."""
        if text not in self.left_out.refused:
            self.left_out.refused.append(text)


class Survey(NamedTuple):
    """All that an export needs of snapshot data but the keys, and their number in each database."""

    reader: KeyReader
    sizes: Counter[int]

    @classmethod
    def of(cls, pieces: Iterable[bytes]) -> Survey:
        sizes: Counter[int] = Counter()
        previous = None

        def count(key: bytes) -> None:
            nonlocal previous
            # A large collection is named once for each of its parts.
            sizes[database_of(prefix_in(key))] += key != previous
            previous = key

        reader = KeyReader(count)
        list(reader.entries(pieces))
        return cls(reader, sizes)


class State(NamedTuple):
    """The whole store at one moment.

    Attributes:
        time_ms: Its log time.
        wall_ms: Its wall time.
        offset_ms: Translates the times in `entries` into wall time.
        sizes: The number of keys in each database that has any.
        leased: The stored names of leased keys.
        entries: Reads the keys whose stored names a function accepts.
        damage: Why later writes of the source cannot be read; empty if nothing is wrong.
    """

    revision: int
    time_ms: int
    wall_ms: int
    offset_ms: int
    sizes: Counter[int]
    leased: set[bytes]
    scripts: ScriptCache
    definitions: Definitions
    entries: Callable[[Callable[[bytes], bool]], Iterator[tuple[bytes, Entry]]]
    damage: str = ""

    @classmethod
    def of_store(cls, store: KvStore, time_ms: int) -> State:
        sizes = Counter(database_of(prefix_in(key)) for key, _, _ in store.entries())
        leased = {key for key, _, lease_id in store.entries() if lease_id}
        offset_ms = store.wall_offset_ms
        return cls(
            store.revision, time_ms, to_wall_time(time_ms, offset_ms), offset_ms, sizes, leased,
            store.scripts, store.indexes,
            lambda wanted: ((key, entry) for key, entry, _ in store.entries() if wanted(key)),
        )  # fmt: skip

    @classmethod
    def of_snapshot(
        cls, read: Callable[[], Iterable[bytes]], time_ms: int, surveyed: Survey | None = None
    ) -> State:
        """Use snapshot data without loading it; read it for a survey, and for each database."""
        survey, sizes = surveyed or Survey.of(read())
        assert survey.meta is not None
        offset_ms = survey.meta.wall_offset_ms
        return cls(
            survey.meta.revision, time_ms, to_wall_time(time_ms, offset_ms), offset_ms, sizes,
            survey.leased, survey.scripts, survey.indexes,
            lambda wanted: KeyReader(wanted).entries(read()),
        )  # fmt: skip

    def key_count(self) -> int | None:
        return self.sizes.total()

    def libraries(self, _report: ExportReport) -> dict[bytes, bytes]:
        """Return the source code of the function libraries, by name."""
        return {name: one.text for name, one in self.scripts.libraries.items()}

    def indexes(self, _report: ExportReport) -> dict[bytes, Named]:
        return named_in(self.definitions)

    def keys(self, wanted: Filter, report: ExportReport) -> Iterator[WholeKey]:
        """Yield the keys that had not expired at this moment."""
        if self.damage:
            report.lose(f"the newest writes, if there are any: {self.damage}")
        for database in sorted(self.sizes):
            yield from self._keys_in(database, wanted, report)

    def _keys_in(self, database: int, wanted: Filter, report: ExportReport) -> Iterator[WholeKey]:
        # As in SCAN, a lone * also matches the empty name.
        is_all = wanted.match in (None, "*")
        prefix, only_kind = prefix_of(database), (wanted.kind or "").lower()
        matches = compile_pattern(os.fsencode(wanted.match or ""))

        def is_wanted(key: bytes) -> bool:
            if prefix_in(key) != prefix:
                return False
            name = key[len(prefix) :]
            return bool(is_all or matches(name)) and not name.startswith(_STAGED)

        for key, entry in self.entries(is_wanted):
            value = entry[VALUE]
            kind = type_name(value).lower()
            if 0 < entry[DEADLINE] <= self.time_ms or only_kind not in ("", kind):
                continue
            if key in self.leased:
                report.leased += 1
                continue
            if kind == "hash":
                value = value.at(self.time_ms).without_expired()
            value = value_in_wall_time(value, self.offset_ms)
            deadline_ms = to_wall_time(own_deadline(entry), self.offset_ms)
            yield WholeKey(key[len(prefix) :], value, deadline_ms, database)


class Scan(NamedTuple):
    """The keys of a running cluster that the user may read, each at a moment of its own."""

    clients: Clients

    def key_count(self) -> int | None:
        """Return the size of database 0, or None if DBSIZE is not permitted."""
        try:
            return self.clients(0).dbsize() or None
        except CommandError:
            return None

    def libraries(self, report: ExportReport) -> dict[bytes, bytes]:
        """Return the source code of the function libraries, by name."""
        try:
            listed = self.clients(0).execute("FUNCTION", "LIST", "WITHCODE")
        except CommandError as error:
            report.lose(f"function libraries, if there are any: {error}; {_ONLY_KEYS}")
            return {}
        return {one[b"library_name"]: one[b"library_code"] for one in listed}

    def indexes(self, report: ExportReport) -> dict[bytes, Named]:
        """Return the search indexes that the user may read, and report the others."""
        try:
            found = read_indexes(sender(self.clients(0)))
        except (CommandError, NotAppliedError) as error:
            found = {UNNAMED: str(error)}
        for name, one in found.items():
            # An index of other users' keys is as little a part of the export as those keys.
            if isinstance(one, str) and one.startswith("NOPERM") and "to run the" not in one:
                report.warn(about(name, f"not exported: {one}"))
            elif isinstance(one, str):
                report.lose(about(name, one))
        return {name: one for name, one in found.items() if not isinstance(one, str)}

    def pages(
        self, wanted: Filter, report: ExportReport, *, cursor: int, count: int
    ) -> Iterator[tuple[int, Iterator[WholeKey]]]:
        """Scan all databases.

        Args:
            wanted: The keys to read.
            report: Learns of the keys that are skipped.
            cursor: 0, or a cursor from an earlier page to resume from.
            count: Keys to examine per page.

        Yields:
            The next cursor (0 after the last page) and the page's keys, which must be consumed
            before the next page. A key may appear on two pages.
        """
        database, position = divmod(cursor, _DATABASE)
        databases, leased = _databases_to_scan(self.clients(0)), LeasedKeys()
        if databases and database < databases[0]:
            database, position = databases[0], 0
        while True:
            position, names = self.clients(database).scan(
                position, match=wanted.match, count=count, kind=wanted.kind
            )
            keys = self._read(database, names, leased, report)
            if position == 0:
                database = next((one for one in databases if one > database), 0)
            cursor = database * _DATABASE + position
            yield cursor, keys
            if cursor == 0:
                return

    def _read(
        self, database: int, names: list[bytes], leased: LeasedKeys, report: ExportReport
    ) -> Iterator[WholeKey]:
        client, before = self.clients(database), len(leased.left_out)
        unread = {name: None for name in names if not name.startswith(_STAGED)}

        def warn(text: str) -> None:
            (report.lose if text == NO_DEADLINES else report.warn)(text)

        def read_from(source: Client[bytes]) -> Iterator[WholeKey]:
            for batch in read_keys(source, [*unread], report.left_out, warn):
                skipped = leased.find_leased(source, (one.key for one in batch))
                for one in batch:
                    del unread[one.key]
                    if one.key not in skipped:
                        yield one._replace(database=database)

        try:
            yield from read_from(client)
        except NotAppliedError as error:
            if not str(error).startswith("disk full"):
                raise
            # Linearizable reads of expired keys are refused. Their deadlines are exported too.
            report.warn(_READ_STALE)
            yield from read_from(at_leader(client).reading("stale"))
        report.leased += len(leased.left_out) - before
        if leased.unknown:
            report.lose(f"leases, if there are any, so their keys never expire: {leased.unknown}")


def _databases_to_scan(client: Client[bytes]) -> list[int]:
    """Return database 0 and those that may have keys, unless the user is bound to others."""
    databases = []
    for database in range(DATABASES):
        try:
            may_have_keys = bool(client.execute("KV", "DBSIZE", database))
        except CommandError as error:
            if denies_database(error):
                continue
            if error.code != "NOPERM":
                raise
            may_have_keys = True
        if may_have_keys or not database:
            databases.append(database)
    return databases


class LeasedKeys:
    """The leased keys, such as locks, that an export encounters and skips.

    Leases are not exported, so an imported lock would never be released.

    Attributes:
        left_out: The skipped keys, each with the client of its database.
        unknown: Why the leases cannot be seen; empty if they can.
    """

    def __init__(self) -> None:
        self.left_out: set[tuple[Client[bytes], bytes]] = set()
        self.unknown = ""

    def find_leased(self, client: Client[bytes], keys: Iterable[bytes]) -> set[bytes]:
        """Return the `keys` that may have been attached to a lease when they were read.

        Call this after reading: a key that was leased then is either still leased or has been
        deleted with its lease. Keys that no longer exist are therefore returned too.
        """
        asked = list(keys)
        if not asked:
            return set()
        bound: set[bytes] = set()
        if not self.unknown:
            try:
                bound = _bound(client, asked)
            except CommandError as error:
                if error.code != "NOPERM":
                    raise
                self.unknown = str(error)
        self.left_out.update((client, key) for key in bound)
        pipeline = client.pipeline()
        for key in asked:
            pipeline.exists(key)
        there = pipeline.execute()
        return bound | {key for key, is_there in zip(asked, there, strict=True) if not is_there}


def _bound(client: Client[bytes], keys: list[bytes]) -> set[bytes]:
    """Return those of the keys that are attached to a lease now."""
    pipeline = client.pipeline()
    for key in keys:
        pipeline.command(b"KV", b"LEASED", key)
    return {key for key, lease in zip(keys, pipeline.execute(), strict=True) if lease}
