"""Types shared by imports and exports: commands, key records, and the report of skipped data."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Protocol

from raftkv import Client
from raftkv.encoding.text import count_of, printable
from raftkv.errors import CommandError, ProtocolError
from raftkv.kv.catalog.databases import DATABASE_DENIED, DATABASES
from raftkv.kv.commands.json.value import Document
from raftkv.kv.json.canonical import canonical
from raftkv.kv.json.limits import DEPTH_MAX, TOO_DEEP, TOO_LARGE
from raftkv.kv.rdb.convert import has_producers, to_supported_encoding
from raftkv.kv.rdb.reader import DOCUMENT_HEAD, MODULE, STRING, kind_of, open_value, read_items
from raftkv.kv.rdb.skip import ARRAY, UNKNOWN_TYPE
from raftkv.kv.rdb.writer import write_value
from raftkv.migrate.indexes import Indexes

Command = tuple[bytes, ...]
# Returns the client of a database.
Clients = Callable[[int], Client[bytes]]

# Limits of one batch of small keys.
BATCH_KEYS = 500
BATCH_BYTES = 512 * 1024
UNREADABLE = "values that are not readable"
PRODUCERS = "the ids of idempotent producers (IDMP); the streams themselves were imported"
LARGE_DOCUMENTS = "JSON documents larger than 32 MiB or limits.value_bytes_max of the cluster"
_BEYOND_LIMITS = {
    TOO_LARGE: LARGE_DOCUMENTS,
    TOO_DEEP: f"JSON documents nested more than {DEPTH_MAX} levels deep",
}
# Bytes of a key name that are shown as an example.
EXAMPLE_BYTES_MAX = 100


def denies_database(reply: object) -> bool:
    """Whether a reply says that the user is bound to other databases."""
    return isinstance(reply, CommandError) and str(reply) == DATABASE_DENIED


class Record(NamedTuple):
    """One key from an import source.

    Attributes:
        key: Name of the key.
        value: The RDB type code followed by the encoded value; see `kind_of`.
        expires_at_ms: Expiry as a Unix time, or 0.
        database: Database of the key.
    """

    key: bytes
    value: bytes
    expires_at_ms: int
    database: int = 0


@dataclass
class LeftOut:
    """Report of the data that an import skipped.

    Attributes:
        keys: Number of skipped keys per reason.
        examples: The first key for each reason.
        databases: Number of keys in each skipped database.
        one_database: Only one database was requested.
        functions: Number of function libraries skipped because they belong to no database.
        refused: Other problems, such as rejected function libraries.
        notes: What is or may be missing without making the import incomplete.
        commands_at: Offset of the AOF commands that follow the RDB data; 0 if there are none.
        hides_databases: The source refused to show any database but 0.
        hides_libraries: The source refused to show its function libraries.
        on_key: Called with the database, name and reason of each key that the source skips.
    """

    keys: Counter[str] = field(default_factory=Counter)
    examples: dict[str, bytes] = field(default_factory=dict)
    databases: Counter[int] = field(default_factory=Counter)
    one_database: bool = False
    functions: int = 0
    refused: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    commands_at: int = 0
    hides_databases: bool = False
    hides_libraries: bool = False
    on_key: Callable[[int, bytes, str], None] | None = None

    def add(self, key: bytes, reason: str) -> None:
        """Record a skipped key."""
        self.keys[reason] += 1
        self.examples.setdefault(reason, key)

    def skip(self, database: int, key: bytes, reason: str) -> None:
        """Record a key that the source has but does not yield."""
        self.add(key, reason)
        if self.on_key is not None:
            self.on_key(database, key, reason)

    def supported(self, record: Record, *, of_valkey: bool = False) -> Record | None:
        """Convert a record to an encoding that raftkv supports, or record it as skipped."""
        if record.value[0] == STRING:
            return record
        try:
            value = to_supported_encoding(record.value, of_valkey=of_valkey)
            loses_producers = has_producers(value)
            if kind_of(value) == Document.type_name:
                # Here, unlike in a node, decompression and CBOR may take any time.
                (text,) = read_items(*open_value(value))
                value = write_value(Document.of(canonical(text)))
        except CommandError as error:
            reason = _BEYOND_LIMITS.get(error.message, UNREADABLE)
            self.skip(record.database, record.key, reason)
            return None
        except ProtocolError as error:
            is_unknown = str(error).startswith(UNKNOWN_TYPE)
            reason = _unknown_type(record.value[0]) if is_unknown else UNREADABLE
            self.skip(record.database, record.key, reason)
            return None
        if not kind_of(value):
            self.skip(record.database, record.key, _skip_reason(value))
            return None
        if loses_producers:
            self.add(record.key, PRODUCERS)
        return record if value is record.value else record._replace(value=value)

    @property
    def is_incomplete(self) -> bool:
        """Whether the import skipped any requested data."""
        of_all = self.databases and not self.one_database
        return bool(self.keys or self.commands_at or self.refused or of_all)

    def lines(self) -> Iterator[str]:
        """Yield the report as lines of text."""
        for reason, count in self.keys.most_common():
            example = printable(self.examples[reason][:EXAMPLE_BYTES_MAX])
            yield f"{count_of(count, 'key')}, such as {example}: {reason}"
        for number, count in sorted(self.databases.items()):
            into = " --into NUMBER" if number >= DATABASES else ""
            yield f"database {number} with {count_of(count, 'key')}; --db {number}{into} imports it"
        if self.functions:
            yield f"function libraries: {self.functions:,}; import without --db to include them"
        yield from self.refused
        yield from self.notes
        if self.commands_at:
            yield (
                f"commands after the RDB data; --offset {self.commands_at} imports them, and --aof "
                "the whole file"
            )

    def as_json(self) -> dict[str, Any]:
        """Return the report for --json."""
        databases = {str(number): count for number, count in sorted(self.databases.items())}
        return {
            "left_out": dict(self.keys), "databases": databases, "functions": self.functions,
            "refused": self.refused, "commands_at": self.commands_at,
        }  # fmt: skip


class ImportSource(Protocol):
    """A source of keys to import.

    Attributes:
        left_out: What the source contains but does not yield.
        libraries: Source code of the function libraries; complete once all groups are read.
        indexes: The search indexes, likewise; None if they are not selected, or cannot be listed.
    """

    left_out: LeftOut
    libraries: list[bytes]
    indexes: Indexes | None

    def groups(self) -> Iterator[tuple[int, list[Record]]]:
        """Yield batches of records, each with the offset to resume from after it."""
        ...


def batches_of(records: Iterable[Record]) -> Iterator[list[Record]]:
    """Group records for the importer; the last batch may be empty."""
    batch: list[Record] = []
    size = 0
    for record in records:
        batch.append(record)
        size += len(record.key) + len(record.value)
        if len(batch) >= BATCH_KEYS or size >= BATCH_BYTES:
            yield batch
            batch, size = [], 0
    yield batch


def wanted_databases(database: int | None) -> Sequence[int]:
    """Return the databases to import: the requested one, or all that raftkv supports."""
    return range(DATABASES) if database is None else (database,)


def _skip_reason(value: bytes) -> str:
    """Return why a value of an unsupported type cannot be imported."""
    code = value[0]
    if value.startswith(DOCUMENT_HEAD):
        return "JSON documents in an encoding that this version does not know"
    if code == MODULE:
        return "values of Redis modules"
    if code == ARRAY:
        return "arrays, a type that raftkv does not have"
    return _unknown_type(code)


def _unknown_type(code: int) -> str:
    return f"values of the type {code}, which this version does not know"
