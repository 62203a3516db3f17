"""What the two kinds of target have in common, and how Redis takes the keys of the cluster.

All database numbers are those of the source.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final, Protocol

from raftkv.errors import CommandError, RaftKvError
from raftkv.kv.rdb.dump_restore import seal
from raftkv.kv.rdb.reader import (
    EXPIRING_HASHES,
    STREAM_5,
    STRING,
    kind_of,
    open_value,
    read_items,
    read_string,
)
from raftkv.kv.rdb.streams import build_stream, read_stream
from raftkv.migrate.compare.cluster_reader import Reading
from raftkv.migrate.compare.values import decoded
from raftkv.migrate.data_types import hash_of
from raftkv.migrate.live.errors import BeginAgainError
from raftkv.migrate.live.server import LiveServer
from raftkv.migrate.rdb_server import PLAIN
from raftkv.migrate.redis_records import Command, Record

_FLUSHES: Final = ("flushall", "flushdb", "swapdb")


class Target(Protocol):
    """The side that gets the keys. Nobody else writes to it.

    Attributes:
        before_write: Called before each round trip that writes; it may raise.
    """

    before_write: Callable[[], None]

    def run(self, database: int, commands: Sequence[Command]) -> list[Any]:
        """Execute reads or commands on indexes, and return a reply or an error for each."""
        ...

    def write(self, database: int, commands: Sequence[Command]) -> list[Any]:
        """Like `run`, for other writes."""
        ...

    def put(self, database: int, records: Sequence[Record]) -> dict[bytes, str]:
        """Replace keys, and return why each of those that the target cannot hold was refused."""
        ...

    def read(self, database: int, names: Sequence[bytes]) -> Iterator[Reading]: ...

    def key_counts(self) -> dict[int, int]:
        """Return the number of keys in each moved database that has any."""
        ...

    def check(self) -> None:
        """Raise if the target may have lost what it was given."""
        ...


class RedisTarget:
    """Redis as a `Target`; `databases` has Redis' number for each of the cluster's."""

    def __init__(self, server: LiveServer, databases: Mapping[int, int]) -> None:
        self.before_write: Callable[[], None] = lambda: None
        self._server = server
        self._databases = databases
        self._release = server.release()
        self._evicted, self._flushes = self._losses()

    def run(self, database: int, commands: Sequence[Command]) -> list[Any]:
        return self._server.run(self._databases[database], commands)

    def write(self, database: int, commands: Sequence[Command]) -> list[Any]:
        self.before_write()
        return self.run(database, commands)

    def put(self, database: int, records: Sequence[Record]) -> dict[bytes, str]:
        refused: dict[bytes, str] = {}
        commands: list[Command] = []
        for record in records:
            if record.value[0] in EXPIRING_HASHES and not self._release.has_field_deadlines:
                refused[record.key] = "hashes whose fields expire, which this Redis lacks"
            elif record.value[0] == STREAM_5 and not self._release.has_released_entries:
                refused[record.key] = "streams with entries that XNACK has released"
            else:
                commands.append(self._command(record))
        for command, reply in zip(commands, self.write(database, commands), strict=True):
            if isinstance(reply, CommandError):
                if reply.code != "ERR":
                    raise RaftKvError(f"Redis refuses key {command[1]!r:.200}: {reply}")
                refused[command[1]] = f"values that Redis refuses ({reply})"
        return refused

    def _command(self, record: Record) -> Command:
        key, value, expires_at_ms, _ = record
        code, reader = open_value(value)
        if code == STRING:
            timing = (b"PXAT", b"%d" % expires_at_ms) if expires_at_ms else ()
            return b"SET", key, read_string(reader), *timing
        version = PLAIN
        if code in EXPIRING_HASHES:
            version, value = self._release.encoded(hash_of(list(read_items(code, reader))))
        elif kind_of(value) == "stream":
            version, value = self._release.encoded(build_stream(read_stream(code, reader)))
        return b"RESTORE", key, b"%d" % expires_at_ms, seal(value, version), b"ABSTTL", b"REPLACE"

    def read(self, database: int, names: Sequence[bytes]) -> Iterator[Reading]:
        found: dict[bytes, Reading] = {}
        for batch in self._server.read(self._databases[database], names, dumps_streams=True):
            found |= {record.key: decoded(record) for record in batch.records}
            found |= {name: CommandError(reason) for name, reason in batch.refused.items()}
        return map(found.get, names)

    def key_counts(self) -> dict[int, int]:
        counts = self._server.key_counts()
        return {own: counts[one] for own, one in self._databases.items() if one in counts}

    def check(self) -> None:
        evicted, flushes = self._losses()
        if evicted != self._evicted:
            raise RaftKvError("Redis has evicted keys; raise its maxmemory, and repeat the command")
        if flushes != self._flushes:
            raise BeginAgainError("somebody has flushed or swapped a database of Redis")

    def _losses(self) -> tuple[str, list[str]]:
        return self._server.info("stats").get("evicted_keys", ""), self._server.calls(*_FLUSHES)
