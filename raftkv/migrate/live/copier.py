"""Copies every key, compares them, and then copies the changed ones again and again.

Invariant: a key that may differ at the target is a stream, or its name is in the source's
`changed` or on its way there, or it is listed in `obstacles`.
"""

from __future__ import annotations

import contextlib
import time
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from hashlib import blake2b
from itertools import batched
from typing import Final

from raftkv.encoding.text import count_of
from raftkv.errors import CommandError, ProtocolError, RaftKvError
from raftkv.kv.rdb.reader import kind_of
from raftkv.migrate.compare.values import Timing, compare, decoded, quoted
from raftkv.migrate.live.definitions import Definitions
from raftkv.migrate.live.errors import BeginAgainError
from raftkv.migrate.live.hot_collections import HotCollections
from raftkv.migrate.live.large_streams import LargeStream, UnequalError
from raftkv.migrate.live.server import Batch, LiveServer, is_moved, scan
from raftkv.migrate.live.targets import Target
from raftkv.migrate.redis_records import BATCH_KEYS, EXAMPLE_BYTES_MAX, UNREADABLE, Record

# With more changed names than this, a scan copies them before it goes on.
_WAITING_NAMES: Final = 100_000
_SHOWN: Final = 5
# These can put another stream with the same ids in the place of one.
_REPLACING: Final = ("rename", "renamenx", "restore", "copy", "move")
# Only for keys that expire during a comparison: deadlines are copied exactly.
_TOLERANCE_MS: Final = 1000

type _Key = tuple[int, bytes]


class Copier:
    """The keys of one connection to the source. After `BeginAgainError`, make a new one."""

    def __init__(self, source: LiveServer, target: Target, databases: Mapping[int, int]) -> None:
        """Begin to track the changes; `databases` has the target's number for the source's."""
        # The seconds that the last pass has spent on each large key, and on all others.
        self._costs: defaultdict[str, float] = defaultdict(float)
        self._charged_s = 0.0
        self._source = source
        self._target = target
        self._databases = databases
        self._definitions = Definitions(source, target, has_indexes=databases.get(0) == 0)
        self._in_use: set[int] = set()
        # A small stream has the digest of its last copy.
        self._streams: dict[_Key, LargeStream | bytes] = {}
        self._hot = HotCollections(source, target)
        self._refused: dict[_Key, str] = {}
        self._problems: list[str] = []
        self._swaps = source.calls("swapdb")
        source.track()
        # The counts of these commands in the last passes: a key's name may come one pass later.
        self._replacements = deque([source.calls(*_REPLACING)], maxlen=3)

    @property
    def obstacles(self) -> list[str]:
        """What the target lacks, in a few lines."""
        lines = list(self._problems)
        examples = {reason: key for key, reason in self._refused.items()}
        for reason, count in Counter(self._refused.values()).most_common(_SHOWN):
            lines.append(f"{count_of(count, 'key')}, such as {_label(*examples[reason])}: {reason}")
        return lines

    def key_count(self) -> int:
        return sum(n for one, n in self._source.key_counts().items() if one in self._databases)

    def has_changes(self) -> bool:
        """Whether the source has named a key since the last pass began."""
        self._source.await_changes()
        return any(map(is_moved, self._source.changed))

    def slowest(self) -> str:
        """Name the keys that the last pass has spent most of its time on."""
        costs = sorted(self._costs.items(), key=lambda one: -one[1])[:_SHOWN]
        shown = (f"{name} ({one:.2f} s)" for name, one in costs if one >= costs[0][1] / 10)
        return ", ".join(shown) or "no key"

    def copy_all(self) -> Iterator[int]:
        """Remove the target's extra keys and copy all; yield the number done after each page."""
        for database in self._target.key_counts():
            for names in scan(partial(self._target.run, database)):
                found = self._source.run(database, [(b"EXISTS", name) for name in names])
                extra = [name for name, one in zip(names, found, strict=True) if one == 0]
                self._delete(database, extra)
                self._in_use.add(database)
                yield 0
        yield from self._visit_all(self._copy)

    def compare_all(self) -> Iterator[int]:
        """Like `copy_all`, but check each key, and list those that a new copy does not repair."""
        return self._visit_all(self._compare)

    def _visit_all(self, visit: Callable[[int, Batch], None]) -> Iterator[int]:
        done = 0
        for database in self._note_databases():
            for names in scan(partial(self._source.run, database)):
                for batch in self._source.read(database, [*filter(is_moved, names)]):
                    visit(database, batch)
                if len(self._source.changed) > _WAITING_NAMES:
                    self.catch_up()
                yield (done := done + len(names))

    def catch_up(self) -> None:
        """Copy what has changed so far.

        If nothing changes meanwhile, the target then equals the source, but for `obstacles`.
        """
        source = self._source
        source.await_changes()
        # A later change must name its key again, so the names are forgotten before they are read.
        named, source.changed = set(filter(is_moved, source.changed)), set()
        self._costs.clear()
        self._charged_s = time.monotonic()
        try:
            self._replacements.append(source.calls(*_REPLACING))
            for database in self._note_databases():
                streams = [name for one, name in self._streams if one == database]
                self._copy_again(database, named.union(streams), named)
        except BaseException:
            source.changed |= named
            raise
        if source.calls("swapdb") != self._swaps:
            raise BeginAgainError("the source's databases were swapped")
        self._target.check()
        self._problems += self._definitions.update()

    def _note_databases(self) -> list[int]:
        """Return the moved databases that have had keys, and note those that cannot be moved."""
        counts = self._source.key_counts()
        self._in_use.update(counts.keys() & self._databases.keys())
        beyond = counts.keys() - self._in_use if self._source.database is None else ()
        self._problems = [f"database {one}: raftkv has databases 0 to 15" for one in beyond]
        return sorted(self._in_use)

    def _copy_again(self, database: int, names: set[bytes], named: set[bytes]) -> None:
        for name in self._hot.among(database, names):
            with self._charged_to(_label(database, name)):
                if self._hot.edit(database, name):
                    names.remove(name)
        others = f"the small keys of db {database}"
        for some in batched(names, BATCH_KEYS, strict=False):
            for batch in self._source.read(database, some):
                is_one = batch.stream_bytes or len(batch.names) == len(batch.records) == 1
                distrusted = [one for one in batch.records if (database, one.key) in self._refused]
                with self._charged_to(_label(database, batch.names[0]) if is_one else others):
                    self._copy(database, batch, is_named=batch.names[0] in named)
                    self._repair(database, distrusted)
                    for one in batch.records:
                        if (database, one.key) not in self._refused:
                            self._hot.keep(database, one)

    @contextlib.contextmanager
    def _charged_to(self, label: str) -> Iterator[None]:
        """Count the time since the last such block, which includes the reading of these keys."""
        try:
            self._target.before_write()
            yield
        finally:
            before_s, self._charged_s = self._charged_s, time.monotonic()
            self._costs[label] += self._charged_s - before_s

    def _copy(self, database: int, batch: Batch, *, is_named: bool = True) -> None:
        self._hot.forget(database, batch.names)
        if batch.stream_bytes:
            self._copy_stream(database, batch, is_named=is_named)
            return
        digests = {one.key: _digest(one) for one in batch.records if kind_of(one.value) == "stream"}
        due = {
            one.key: one
            for one in batch.records
            if one.key not in digests or digests[one.key] != self._streams.get((database, one.key))
        }
        gone = {*batch.names}.difference(one.key for one in batch.records)
        for name in (*gone, *due):
            self._refused.pop((database, name), None)
            # A write that is interrupted must not leave the digest of an earlier copy.
            if self._streams.pop((database, name), None) is not None:
                self._streams[database, name] = b""
        self._delete(database, [*gone])
        refused = batch.refused | (self._target.put(database, [*due.values()]) if due else {})
        self._refused |= {(database, name): reason for name, reason in refused.items()}
        for name in (*gone, *due):
            self._streams.pop((database, name), None)
        self._streams |= {(database, name): digest for name, digest in digests.items()}

    def _copy_stream(self, database: int, batch: Batch, *, is_named: bool) -> None:
        key = database, batch.names[0]
        if not isinstance(stream := self._streams.get(key), LargeStream):
            runs = self._source.run, self._target.run, self._target.write
            stream = LargeStream(key[1], *(partial(run, database) for run in runs))
            self._streams[key] = stream
        elif key in self._refused and not is_named:
            return
        try:
            if is_named and self._replacements[0] != self._replacements[-1]:
                stream.lacks_entries()
            stream.update(batch.stream_bytes, is_named=is_named)
        except UnequalError as error:
            self._refused[key] = f"streams that cannot be copied ({error})"
        else:
            self._refused.pop(key, None)

    def _delete(self, database: int, names: list[bytes]) -> None:
        for reply in self._target.write(database, [(b"DEL", *names)]) if names else ():
            if isinstance(reply, CommandError) and len(names) > 1:
                for name in names:
                    self._delete(database, [name])
            # The target cannot have a key whose very name it refuses.
            elif isinstance(reply, CommandError) and reply.code != "ERR":
                raise RaftKvError(f"cannot delete a key of the target: {reply}")

    def _compare(self, database: int, batch: Batch) -> None:
        stream = self._streams.get((database, batch.names[0]))
        if batch.stream_bytes and isinstance(stream, LargeStream):
            try:
                is_due = stream.lacks_entries()
            except UnequalError:
                is_due = True
            if is_due:
                self._copy_stream(database, batch, is_named=True)
        changed = self._source.changed
        records = [one for one in batch.records if (database, one.key) not in self._refused]
        differing = self._differences(database, [one for one in records if one.key not in changed])
        if suspects := [one for one in differing if one.key not in changed]:
            for one in suspects:
                self._streams.pop((database, one.key), None)
            self._copy(database, Batch([one.key for one in suspects], suspects, {}))
            self._repair(database, suspects)

    def _repair(self, database: int, copied: Sequence[Record]) -> None:
        """List the keys that differ from the records which have just been written."""
        for record, detail in self._differences(database, copied).items():
            self._refused.setdefault((database, record.key), f"it differs after a copy: {detail}")

    def _differences(self, database: int, records: Sequence[Record]) -> dict[Record, str]:
        differences: dict[Record, str] = {}
        readings = self._target.read(database, [one.key for one in records]) if records else ()
        for record, reading in zip(records, readings, strict=True):
            if isinstance(reading, CommandError):
                differences[record] = str(reading)
                continue
            timing = Timing(time.time_ns() // 1_000_000, _TOLERANCE_MS)
            try:
                outcome, detail = compare(decoded(record), reading, timing)
            except ProtocolError:
                outcome, detail = "unchecked", UNREADABLE
            if outcome not in ("equal", "expired"):
                differences[record] = detail.replace("cluster", "target")
        return differences


def _digest(record: Record) -> bytes:
    return blake2b(b"%d %s" % (record.expires_at_ms, record.value), digest_size=16).digest()


def _label(database: int, name: bytes) -> str:
    return f"db {database} {quoted(name[:EXAMPLE_BYTES_MAX])}"
