"""Compares an import source with the cluster, and writes to neither.

Each key of the source is looked up in the cluster. A scan of the cluster then finds the keys that
the source did not name. Whatever either side withholds is reported, and never counts as equal.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Container, Iterable, Sequence
from dataclasses import replace
from itertools import groupby
from operator import attrgetter
from typing import NamedTuple

from raftkv import Client
from raftkv.config.schema import Limits
from raftkv.encoding.text import count_of
from raftkv.errors import CommandError, ProtocolError
from raftkv.kv.algorithms.hash_slots import key_slot
from raftkv.kv.scripts import functions
from raftkv.migrate.compare.cluster_reader import GONE, Reading, read_keys, replies_to
from raftkv.migrate.compare.findings import KeyFindings
from raftkv.migrate.compare.values import (
    EQUAL,
    EXTRA,
    MISSING,
    KeyFinding,
    Timing,
    compare,
    decoded,
)
from raftkv.migrate.indexes import Indexes, about, are_equivalent, read_indexes
from raftkv.migrate.redis_records import (
    BATCH_KEYS,
    PRODUCERS,
    UNREADABLE,
    Clients,
    ImportSource,
    Record,
    denies_database,
    wanted_databases,
)
from raftkv.migrate.staging import sender


class ComparisonScope(NamedTuple):
    """The part of the cluster that should equal the source.

    Attributes:
        database: The cluster's database; None for all databases and the function libraries.
        slots: The hash slots of the source, if it is one node of a Redis Cluster.
        keep_existing: Accept whatever the cluster has, and report only what it lacks.
    """

    database: int | None = None
    slots: Container[int] | None = None
    keep_existing: bool = False


class SourceComparison:
    """One comparison.

    Attributes:
        scope: What is compared.
        findings: The result for each key.
        libraries: The result for each function library, by name.
        indexes: That for each search index.
        gaps: What was not compared, other than the keys that are `unchecked` in `findings`.
    """

    def __init__(
        self, clients: Clients, findings: KeyFindings, scope: ComparisonScope, *, tolerance_ms: int
    ) -> None:
        self.findings = findings
        self.libraries: dict[bytes, KeyFinding] = {}
        self.indexes: dict[bytes, KeyFinding] = {}
        self.gaps: list[str] = []
        self._clients = clients
        self.scope = scope
        self._tolerance_ms = tolerance_ms
        self._may_ask_time = True

    def run(self, source: ImportSource, progress: Callable[[int], None]) -> None:
        """Compare everything in the scope; `progress` gets the number of keys read so far.

        Raises:
            RaftKvError: The source is damaged, or either side stopped answering.
        """
        source.left_out.on_key = self._skip
        done = 0
        for _, records in source.groups():
            for database, some in groupby(records, attrgetter("database")):
                self._compare_keys(self._target(database), list(some))
            done += len(records)
            progress(done)
        self._note_gaps(source)
        databases = wanted_databases(0 if source.left_out.hides_databases else self.scope.database)
        for database in () if self.scope.keep_existing else databases:
            try:
                self._find_extra_keys(database)
            except CommandError as error:
                self.gaps.append(f"keys that only the cluster has in database {database}: {error}")
        if self.scope.database is None and not source.left_out.hides_libraries:
            self._compare_libraries(source.libraries)
        if not self.scope.database and source.indexes is not None:
            self._compare_indexes(source.indexes)

    def _target(self, database: int) -> int:
        return database if self.scope.database is None else self.scope.database

    def _skip(self, database: int, key: bytes, reason: str) -> None:
        self.findings.put(self._target(database), key, KeyFinding("unchecked", reason))

    def _note_gaps(self, source: ImportSource) -> None:
        left_out = source.left_out
        rest = replace(left_out, keys=Counter(), databases=Counter(), notes=[], commands_at=0)
        self.gaps += rest.lines()
        if streams := left_out.keys[PRODUCERS]:
            self.gaps.append(f"the idempotent producers (IDMP) of {count_of(streams, 'stream')}")
        if left_out.commands_at:
            self.gaps.append("commands after the RDB data; add --aof")
        if not left_out.one_database:
            self.gaps += (
                f"database {number} with {count_of(count, 'key')}; use --db {number} --into NUMBER"
                for number, count in sorted(left_out.databases.items())
            )

    def _timing(self) -> Timing:
        """Read the cluster's clock, or this machine's if the user may not send TIME."""
        if self._may_ask_time:
            try:
                seconds, microseconds = map(int, self._clients(0).execute("TIME"))
                return Timing(seconds * 1000 + microseconds // 1000, self._tolerance_ms)
            except CommandError:
                self._may_ask_time = False
        return Timing(time.time_ns() // 1_000_000, self._tolerance_ms)

    def _compare_keys(self, database: int, records: Sequence[Record]) -> None:
        waiting = iter(records)
        for readings in read_keys(self._clients(database), [record.key for record in records]):
            timing = self._timing()
            for reading, record in zip(readings, waiting, strict=False):
                self.findings.put(database, record.key, self._finding(record, reading, timing))

    def _finding(self, record: Record, reading: Reading, timing: Timing) -> KeyFinding:
        if isinstance(reading, CommandError):
            return KeyFinding("unchecked", f"the cluster replied {reading}")
        try:
            return self._unless_kept(compare(decoded(record), reading, timing))
        except ProtocolError:
            return KeyFinding("unchecked", UNREADABLE)

    def _unless_kept(self, finding: KeyFinding) -> KeyFinding:
        if self.scope.keep_existing and finding.outcome not in ("equal", "missing", "expired"):
            return KeyFinding("kept")
        return finding

    def _find_extra_keys(self, database: int) -> None:
        # Asking from database 0 needs no permission for SELECT.
        (size,) = replies_to(self._clients(0), [("KV", "DBSIZE", database)])
        if size == 0:
            return
        if denies_database(size):
            raise size
        client, slots = self._clients(database), self.scope.slots
        cursor = 0
        while True:
            cursor, keys = client.scan(cursor, count=BATCH_KEYS)
            new = [key for key in keys if not self.findings.mark_scanned(database, key)]
            if extra := [key for key in new if slots is None or key_slot(key) in slots]:
                self._add_extra_keys(database, extra)
            if not cursor:
                break
        if _may_hide_keys(client) and client.dbsize() > self.findings.scanned(database):
            self.gaps.append(
                f"keys in the cluster's database {database} that the user may not read"
            )

    def _add_extra_keys(self, database: int, keys: Sequence[bytes]) -> None:
        deadlines = replies_to(self._clients(database), (("PEXPIRETIME", key) for key in keys))
        timing = self._timing()
        for key, deadline in zip(keys, deadlines, strict=True):
            if deadline != GONE:
                is_due = isinstance(deadline, int) and timing.is_due(deadline)
                finding = KeyFinding("expired") if is_due else EXTRA
                self.findings.put(database, key, finding, is_scanned=True)

    def _compare_indexes(self, theirs: Indexes) -> None:
        try:
            ours = read_indexes(sender(self._clients(0)))
        except CommandError as error:
            self.gaps.append(f"the cluster's search indexes: {error}")
            return
        for name in sorted(theirs if self.scope.keep_existing else theirs | ours):
            source, cluster = theirs.get(name), ours.get(name)
            if isinstance(source, str) or isinstance(cluster, str):
                self.gaps.append(about(name, source if isinstance(source, str) else cluster))
            elif source is None or cluster is None:
                self.indexes[name] = MISSING if source else EXTRA
            elif are_equivalent(source, cluster):
                self.indexes[name] = EQUAL
            else:
                self.indexes[name] = self._unless_kept(KeyFinding("value", "the schema differs"))

    def _compare_libraries(self, libraries: Iterable[bytes]) -> None:
        try:
            payload = self._clients(0).execute("FUNCTION", "DUMP")
            ours = _by_name(functions.read_payload(payload, Limits()))
        except CommandError as error:
            self.gaps.append(f"the cluster's function libraries: {error}")
            return
        theirs = _by_name(libraries)
        for name in sorted(theirs | ours):
            if name in theirs and name in ours:
                is_equal = theirs[name] == ours[name]
                finding = EQUAL if is_equal else KeyFinding("value", "the code differs")
            else:
                finding = MISSING if name in theirs else EXTRA
            self.libraries[name] = self._unless_kept(finding)


def _may_hide_keys(client: Client[bytes]) -> bool:
    """Whether SCAN may omit keys for this user: RANDOMKEY needs access to all of them."""
    return isinstance(replies_to(client, [("RANDOMKEY",)])[0], CommandError)


def _by_name(libraries: Iterable[bytes]) -> dict[bytes, bytes]:
    named: dict[bytes, bytes] = {}
    for code in libraries:
        try:
            named[functions.name_of(code)] = code
        except CommandError:
            named[code.partition(b"\n")[0]] = code
    return named
