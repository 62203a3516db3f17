"""Resumable import of keys from a running Redis or a dump file.

Each key is replaced atomically, so it can be resent if the outcome is unknown. A key that the
cluster rejects because of its name or value is skipped and reported at the end; any other error
ends the import.

Invariant: everything before `RedisImporter.offset` is acknowledged. The offset stays before the
first key that the cluster rejected, so that a resumed import reports that key too.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from itertools import groupby
from operator import attrgetter
from re import compile as regex
from typing import Any, Final

from raftkv.encoding.text import printable
from raftkv.errors import CommandError, ProtocolError, RaftKvError
from raftkv.kv.catalog.databases import RESERVED_NAME
from raftkv.kv.rdb.dump_restore import BAD_DATA, BUSY_KEY
from raftkv.kv.rdb.reader import (
    EXPIRING_HASHES,
    MODULE,
    STRING,
    TOO_LARGE,
    TOO_MANY,
    kind_of,
    open_value,
    read_items,
    read_string,
)
from raftkv.migrate.data_types import TYPES
from raftkv.migrate.indexes import OTHER_DATABASE, about
from raftkv.migrate.jsonl import library_command, parts_of, restore_command
from raftkv.migrate.redis_records import (
    LARGE_DOCUMENTS,
    UNREADABLE,
    Command,
    ImportSource,
    LeftOut,
    Record,
)
from raftkv.migrate.staging import (
    LOST,
    Counts,
    Executor,
    KeyWrite,
    Outcome,
    Staging,
    WriteGuard,
    execute,
    import_index,
    is_denied,
    repeated,
    run_steps,
)

# Larger values are sent in parts, because a node decodes a RESTORE payload in one go and stalls its
# clients meanwhile. Streams get a higher limit, since they have few, large elements.
_WHOLE_BYTES_MAX: Final = {"stream": 2 * 1024 * 1024}
_WHOLE_BYTES_MAX_DEFAULT: Final = 256 * 1024
_IN_PARTS: Final = (TOO_LARGE, TOO_MANY)
_TOO_LONG: Final = "strings longer than limits.value_bytes_max of the cluster"
# Prefixes of errors that concern only one key, and the reason to report for each.
_REASONS: Final = {
    "lost": LOST,
    BAD_DATA: UNREADABLE,
    "ERR key exceeds": "keys longer than limits.key_bytes_max of the cluster",
    RESERVED_NAME: "keys of database 0 whose names begin with bytes that raftkv reserves",
    "ERR string exceeds": _TOO_LONG,
    "ERR Protocol error": _TOO_LONG,
    TOO_MANY: "streams with more consumers than limits.request_arguments_max lets in",
    TOO_LARGE: "streams with more in their groups than limits.request_bytes_max lets in",
}
_DOCUMENT_REASONS: Final = {
    **_REASONS,
    "ERR JSON exceeds": LARGE_DOCUMENTS,
    "ERR Protocol error": LARGE_DOCUMENTS,
}

_LIBRARY_EXISTS: Final = regex("ERR Library .* already exists")


class KeyWriter:
    """Writes records to the cluster.

    Attributes:
        counts: Progress so far.
        kinds: Number of imported keys per type.
        left_out: What was not imported, and why.
    """

    def __init__(
        self,
        clients: Callable[[int], Executor],
        left_out: LeftOut,
        *,
        keep_existing: bool = False,
        on_key: Callable[[Record, str], None] = lambda _record, _outcome: None,
    ) -> None:
        """Prepare to write; `RedisImporter` describes the arguments."""
        self._clients = clients
        # Client of the current target database.
        self._client = clients(0)
        self._keep_existing = keep_existing
        self._staging = Staging(keep_existing=keep_existing)
        self._on_key = on_key
        self._has_rejected = False
        self.counts = Counts()
        self.left_out = left_out
        self.kinds: Counter[str] = Counter()

    def write(self, database: int, records: Sequence[Record]) -> None:
        """Write keys to a database, retrying if the outcome is unknown.

        Raises:
            RaftKvError: The cluster returned an error that is not specific to one key.
        """
        self._client = self._clients(database)
        small: list[Record] = []
        large: list[Record] = []
        for record in records:
            (small if self._is_small(record) else large).append(record)
        replies = repeated(partial(self._send_whole, small))
        now_ms = int(replies[0][0]) * 1000 + int(replies[0][1]) // 1000
        for record, reply in zip(small, replies[1:], strict=True):
            if isinstance(reply, CommandError) and _needs_parts(record, reply):
                large.append(record)
            else:
                self._count(record, reply, now_ms)
        for record in large:
            reply = repeated(partial(self._send_large, record))
            self._count(record, reply, now_ms)

    def _send_whole(self, records: Sequence[Record]) -> list[Any]:
        """Write each key with one command; return the reply to TIME, and then theirs."""
        return self._staging.write(self._client, [(b"TIME",), *map(self._command, records)])

    def _guard(self, record: Record, /) -> WriteGuard | None:
        """Return the guard for the write of a key in parts. A plain import has none."""
        return None

    @staticmethod
    def _is_small(record: Record) -> bool:
        kind = kind_of(record.value)
        most = _WHOLE_BYTES_MAX.get(kind, _WHOLE_BYTES_MAX_DEFAULT)
        return TYPES[kind].is_text or len(record.value) <= most

    def _command(self, record: Record) -> Command:
        """Return the single command that writes a key."""
        if record.value[0] == STRING:
            # Strings are the most common type, and SET avoids computing a checksum.
            _, reader = open_value(record.value)
            times = (b"PXAT", b"%d" % record.expires_at_ms) if record.expires_at_ms else ()
            only = (b"NX",) if self._keep_existing else ()
            return b"SET", record.key, read_string(reader), *times, *only
        return restore_command(*record[:3], replace=not self._keep_existing)

    def _execute(self, commands: Sequence[Command]) -> list[Any]:
        return execute(self._client, commands)

    def _send_large(self, record: Record) -> object:
        """Write a large key in the first way that works; return its outcome or reply."""
        outcomes: list[Outcome] = []
        # Beside its key, a staging key falls under the same permissions and cache rule.
        for beside in (False, True):
            outcomes.append(outcome := self._in_parts(record, beside=beside))
            if not (outcome == "lost" or is_denied(outcome)):
                return outcome
        _, whole = self._send_whole([record])
        is_too_large = str(whole).startswith((*_IN_PARTS, "ERR Protocol error"))
        if "lost" in outcomes and (is_too_large or is_denied(whole)):
            return "lost"
        return outcome if is_too_large else whole

    def _in_parts(self, record: Record, *, beside: bool) -> Outcome:
        """Write a large key through a staging key."""
        write = KeyWrite(self._staging, record.key, beside=beside, guard=self._guard(record))
        try:
            for part in parts_of(record):
                (outcome,) = run_steps(self._client, [write.add(part)])
                if outcome != "staged":
                    return outcome
        except ProtocolError:
            run_steps(self._client, [write.discard()])
        return CommandError(BAD_DATA)  # It is malformed, or has no elements.

    def _count(self, record: Record, reply: object, now_ms: int) -> None:
        outcome = self._outcome(record, reply, now_ms)
        self.counts.add(outcome)
        self._on_key(record, outcome)

    def _outcome(self, record: Record, reply: object, now_ms: int) -> str:
        """Name the result for one key, and note its type or why it was refused.

        Raises:
            RaftKvError: The error is not specific to this key.
        """
        text = str(reply) if isinstance(reply, RaftKvError | str) else ""
        if reply in (None, "kept") or text == BUSY_KEY:
            return "kept"
        is_written = not isinstance(reply, RaftKvError) and reply != "lost"
        is_overdue = 0 < record.expires_at_ms <= now_ms or reply == "expired"
        if is_overdue or (is_written and _all_fields_expired(record, now_ms)):
            return "expired"
        if is_written:
            self.kinds[kind_of(record.value)] += 1
            return "copied"
        reasons = _DOCUMENT_REASONS if record.value[0] == MODULE else _REASONS
        reason = next((why for begin, why in reasons.items() if text.startswith(begin)), None)
        if reason is None:
            raise RaftKvError(f"cannot import key {record.key!r:.200}: {reply}")
        self.left_out.skip(record.database, record.key, reason)
        self._has_rejected = True
        return "refused"


class RedisImporter(KeyWriter):
    """Imports the keys of a Redis server or dump file into the cluster.

    Attributes:
        offset: Offset to resume from.
    """

    unit = "key"

    def __init__(
        self,
        clients: Callable[[int], Executor],
        source: ImportSource,
        *,
        keep_existing: bool = False,
        into: int | None = None,
        progress: Callable[[int, int], None] = lambda _offset, _keys: None,
        offset: int = 0,
        on_key: Callable[[Record, str], None] = lambda _record, _outcome: None,
    ) -> None:
        """Prepare an import.

        Args:
            clients: Returns the exactly-once client of a database.
            source: Positioned at `offset`.
            keep_existing: Skip keys that already exist.
            into: Target database for all keys; None to keep each key's database.
            progress: Called with the resume offset and the number of keys processed.
            offset: The offset at which `source` starts.
            on_key: Called for each key with `copied`, `kept`, `expired` or `refused`.
        """
        super().__init__(clients, source.left_out, keep_existing=keep_existing, on_key=on_key)
        self._source = source
        self._into = into
        self._progress = progress
        self._seen = 0
        self.offset = offset

    def run(self) -> None:
        """Import all keys, function libraries and search indexes of the source.

        Raises:
            RaftKvError: The source failed, or the cluster returned an error that is not specific to
                one key.
        """
        for resume_offset, records in self._source.groups():
            for database, some in groupby(records, attrgetter("database")):
                self.write(database if self._into is None else self._into, list(some))
            if not self._has_rejected:
                self.offset = resume_offset
            self._seen += len(records)
            self._progress(resume_offset, self._seen)
        if self.left_out.one_database:
            self.left_out.functions = len(self._source.libraries)
        else:
            self._send_libraries()
        for name, schema in (self._source.indexes or {}).items():
            if self._into:
                self.left_out.notes.append(about(name, OTHER_DATABASE))
            else:
                self.counts.indexes += import_index(
                    self._clients(0), name, schema, self.left_out, keeps=self._keep_existing
                )

    def _send_libraries(self) -> None:
        """Load the function libraries; each replaces only the one with the same name."""
        replace = not self._keep_existing
        commands = [library_command(code, replace=replace) for code in self._source.libraries]
        replies = repeated(partial(self._execute, commands))
        for code, reply in zip(self._source.libraries, replies, strict=True):
            if not isinstance(reply, RaftKvError):
                self.counts.libraries += 1
            elif not (self._keep_existing and _LIBRARY_EXISTS.fullmatch(str(reply))):
                first_line = printable(code.partition(b"\n")[0])
                self.left_out.refused.append(f"the library of functions {first_line}: {reply}")


def _needs_parts(record: Record, reply: CommandError) -> bool:
    """Whether a reply says that a collection does not fit into one request."""
    if record.value[0] == STRING:
        return False
    return str(reply) in _IN_PARTS or str(reply).startswith("ERR Protocol error")


def _all_fields_expired(record: Record, now_ms: int) -> bool:
    """Whether a value is a hash whose fields have all expired."""
    if record.value[0] not in EXPIRING_HASHES:
        return False
    return all(0 < one <= now_ms for one in list(read_items(*open_value(record.value)))[2::3])
