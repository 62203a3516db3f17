"""A connection to Redis or to the cluster's leader, which reads keys and learns of changed ones.

Invalidations arrive on the same connection as the replies. So there is no thread, and the
connection survives the command with which a switch closes all others.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, NamedTuple

import hiredis

from raftkv.client.protocol import ReplyReader
from raftkv.errors import CommandError, RaftKvError, RequestError
from raftkv.kv.catalog.databases import STAGING_PREFIX
from raftkv.kv.rdb.dump_restore import FOOTER_BYTES, is_of_valkey
from raftkv.migrate.live.errors import BeginAgainError
from raftkv.migrate.rdb_server import RdbServer
from raftkv.migrate.redis_records import BATCH_BYTES, BATCH_KEYS, LeftOut, Record
from raftkv.migrate.redis_source import RedisAddress, RedisSource

# A stream that takes more memory is not dumped, but kept equal entry by entry.
_STREAM_BYTES: Final = 32 * 1024
# The errors of a server that will answer again.
_PASSING: Final = ("BUSY", "LOADING", "TRYAGAIN", "MASTERDOWN")
_READS: Final = ("PEXPIRETIME", "DUMP")
NEEDED: Final = (
    "+@read +select +info +time +ping +client|tracking +client|id +function|dump on all keys"
)


class Batch(NamedTuple):
    """Some keys of one database, as the source has them now.

    Attributes:
        names: All of them. A key that is in neither of the next fields does not exist.
        records: The keys that were read.
        refused: Why each of the others cannot be moved.
        stream_bytes: If not 0, the only key is a large stream of this size, and was not read.
    """

    names: list[bytes]
    records: list[Record]
    refused: dict[bytes, str]
    stream_bytes: int = 0


class _Reader(ReplyReader):
    def __init__(self, on_invalidation: Callable[[list[bytes] | None], None]) -> None:
        super().__init__(keeps_pushes=True)
        self._on_invalidation = on_invalidation

    def next_reply(self) -> Any:
        while isinstance(reply := super().next_reply(), hiredis.PushNotification):
            if reply[0] == b"invalidate":
                self._on_invalidation(reply[1])
        return reply


class LiveServer(RedisSource):
    """One side of a move.

    Attributes:
        changed: The names that have changed in any database since they were last removed from here.
    """

    def __init__(self, address: RedisAddress, database: int | None = None) -> None:
        self.changed: set[bytes] = set()
        self._has_missed_changes = False
        super().__init__(address, database=database)
        self._connection.read_with(_Reader(self._note))
        self.execute("HELLO", 3)

    def _note(self, names: list[bytes] | None) -> None:
        self._has_missed_changes |= names is None
        self.changed.update(names or ())

    def track(self) -> None:
        """Have the server name every key that changes from now on."""
        self.require("CLIENT", "TRACKING", "ON", "BCAST")

    def execute_all(self, requests: Sequence[Sequence[Any]]) -> list[Any]:
        try:
            replies = super().execute_all(requests)
        except RaftKvError as error:
            raise BeginAgainError(str(error).removeprefix("source Redis: ")) from None
        for reply in replies:
            if isinstance(reply, RequestError) and (
                not isinstance(reply, CommandError) or reply.code in _PASSING
            ):
                raise BeginAgainError(f"{self._place}: {reply}")
        if self._has_missed_changes:
            self._has_missed_changes = False
            raise BeginAgainError(f"{self._place} was flushed, or could not name all its changes")
        return replies

    def require(self, *request: Any) -> Any:
        """Execute a command that every move needs."""
        (reply,) = self.execute_all([request])
        if isinstance(reply, CommandError):
            advice = f"; a move needs {NEEDED}" * (reply.code == "NOPERM")
            raise RaftKvError(f"{self._place}: {reply}{advice}")
        return reply

    def run(self, database: int, requests: Sequence[Sequence[Any]]) -> list[Any]:
        """Like `execute_all`, in a database."""
        self._select(database)
        return self.execute_all(requests)

    def info(self, *sections: str) -> dict[str, str]:
        lines = self.require("INFO", *sections).decode(errors="replace").splitlines()
        return dict(line.split(":", 1) for line in lines if ":" in line)

    def release(self) -> RdbServer:
        info = self.info("server")
        name = "valkey" if "valkey_version" in info else "redis"
        major, minor = map(int, info[f"{name}_version"].split(".")[:2])
        return RdbServer(name, (major, minor))

    def key_counts(self) -> dict[int, int]:
        """Return the number of keys in each database that has any."""
        fields = self.info("keyspace").items()
        return {int(name[2:]): int(text[5:].partition(",")[0]) for name, text in fields}

    def calls(self, *names: str) -> list[str]:
        """Return a value that changes whenever one of these commands is called."""
        counters = self.info("commandstats")
        return [counters.get(f"cmdstat_{name}", "calls=0").partition(",")[0] for name in names]

    def read_definitions(self) -> list[str]:
        """Renew `libraries` and `indexes`, and return what the server withholds of them."""
        self.left_out.refused.clear()
        self.libraries = self._read_libraries()
        self.indexes = None if self.database else self._read_indexes()
        self.left_out.notes[:] = dict.fromkeys(self.left_out.notes)
        return list(self.left_out.refused)

    def read(
        self, database: int, names: Sequence[bytes], *, dumps_streams: bool = False
    ) -> Iterator[Batch]:
        """Read keys in batches of bounded size; a large key has a batch of its own.

        A value may not fit its deadline if the key changes meanwhile, but then it is named again.
        """
        sizes = self.run(database, [("MEMORY", "USAGE", name) for name in names])
        for size in sizes:
            if isinstance(size, CommandError):
                raise RaftKvError(f"{self._place}: {size}; a move needs {NEEDED}")
        pairs = [*zip(names, sizes, strict=True)]
        large = [name for name, size in pairs if (size or 0) > _STREAM_BYTES and not dumps_streams]
        kinds = dict(zip(large, self.run(database, [("TYPE", one) for one in large]), strict=True))
        small: list[bytes] = []
        gone: list[bytes] = []
        total = 0
        for name, size in pairs:
            if size is None:
                gone.append(name)
            elif kinds.get(name) == b"stream":
                yield Batch([name], [], {}, size)
            elif size > BATCH_BYTES // 4:
                yield self._read_large(database, name, size)
            else:
                small.append(name)
                if (total := total + size) > BATCH_BYTES:
                    yield self._dump(database, small)
                    small, total = [], 0
        if small or gone:
            yield self._dump(database, small)._replace(names=small + gone)

    def _read_large(self, database: int, name: bytes, _size: int) -> Batch:
        return self._dump(database, [name])

    def _dump(self, database: int, names: list[bytes]) -> Batch:
        replies = self.run(database, [(one, name) for name in names for one in _READS])
        batch, left_out = Batch(names, [], {}), LeftOut()
        for name, deadline, payload in zip(names, replies[::2], replies[1::2], strict=True):
            if isinstance(deadline, CommandError) or isinstance(payload, CommandError):
                batch.refused[name] = str(deadline if isinstance(deadline, Exception) else payload)
            elif payload is not None:
                found = Record(name, payload[:-FOOTER_BYTES], max(deadline, 0), database)
                record = left_out.supported(found, of_valkey=is_of_valkey(payload))
                if record is None or left_out.keys:
                    batch.refused[name] = left_out.keys.popitem()[0].partition(";")[0]
                else:
                    batch.records.append(record)
        return batch

    def await_changes(self) -> None:
        """Return once `changed` has every change that was acknowledged before this call."""
        # Redis sends the names at the end of the turn in which it answers the first.
        self.require("PING")
        self.require("PING")


def scan(run: Callable[[Sequence[Any]], list[Any]]) -> Iterator[list[bytes]]:
    """Yield the names in a database, page by page; `run` executes commands there."""
    cursor = 0
    while True:
        (reply,) = run([(b"SCAN", b"%d" % cursor, b"COUNT", b"%d" % BATCH_KEYS)])
        if isinstance(reply, RaftKvError):
            raise reply
        yield list(dict.fromkeys(reply[1]))
        if not (cursor := int(reply[0])):
            return


def is_moved(name: bytes) -> bool:
    """False for the temporary keys of imports and moves."""
    return not name.startswith(STAGING_PREFIX)
