"""Measures every key of a running Redis, and notes those that an import would skip.

Unlike an import, this never asks for a large value at once: a string is measured by its length, and
a large collection is read in pages.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import chain
from typing import Any, Final

from raftkv.config.limits import Limits
from raftkv.errors import ProtocolError, RequestError
from raftkv.kv.catalog.databases import MARK
from raftkv.kv.commands.json.value import Document
from raftkv.kv.rdb.dump_restore import FOOTER_BYTES, is_of_valkey
from raftkv.kv.rdb.reader import kind_of, open_value, read_items
from raftkv.kv.rdb.streams import read_stream
from raftkv.migrate.fit.memory import Footprint, Shape
from raftkv.migrate.redis_records import (
    BATCH_BYTES,
    BATCH_KEYS,
    PRODUCERS,
    UNREADABLE,
    LeftOut,
    Record,
)
from raftkv.migrate.redis_source import RedisSource

_LIMITS: Final = Limits()
_LENGTHS: Final = {
    "hash": "HLEN", "list": "LLEN", "set": "SCARD", "zset": "ZCARD", "stream": "XLEN",
}  # fmt: skip
_SCANS: Final = {"hash": "HSCAN", "set": "SSCAN", "zset": "ZSCAN"}
# The command that returns a small collection, and its arguments after the key. Parsing this reply
# is several times faster than decoding a DUMP.
_READS: Final = {
    "hash": ("HGETALL",), "set": ("SMEMBERS",), "list": ("LRANGE", "0", "-1"),
    "zset": ("ZRANGE", "0", "-1"),
}  # fmt: skip
_PAGE_ELEMENTS: Final = 1000


class KeySurvey:
    """Reads the keys of a source.

    Attributes:
        footprint: The memory of the keys, as if the limits were raised to let all of them in.
        misfits: The keys that raftkv cannot hold with its default limits.
        unread: The keys that could not be examined.
    """

    def __init__(self, source: RedisSource) -> None:
        self._source = source
        self._database = source.database or 0
        self._expiring: set[bytes] = set()
        self.footprint = Footprint()
        self.misfits = LeftOut()
        self.unread = LeftOut()

    def run(self, databases: Iterable[int], progress: Callable[[int], None]) -> None:
        """Examine the keys of these databases, and call `progress` with their number so far."""
        # From Redis 7.2, this keeps the reads from changing the order of eviction.
        self._source.execute_all([("CLIENT", "NO-TOUCH", "ON")])
        seen = 0
        for database in databases:
            try:
                if database != self._database:
                    self._call("SELECT", database)
                    self._database = database
                for keys in self._scan("SCAN", count=BATCH_KEYS):
                    self._examine(keys)
                    progress(seen := seen + len(keys))
            except RequestError as error:
                # Without INFO, the databases include some that the server does not have.
                if _code(error) == "NOPERM" or database == self._database:
                    self.unread.refused.append(f"the keys of database {database}: {error}")

    def _scan(self, *command: str | bytes, count: int) -> Iterator[list[bytes]]:
        cursor = None
        while cursor != b"0":
            cursor, page = self._call(*command, cursor or 0, "COUNT", count)
            yield page

    def _ask(
        self, keys: Sequence[bytes], *command: str, after: Sequence[str] = ()
    ) -> Iterator[tuple[bytes, Any]]:
        """Send a command for each key, and yield the replies about keys that can be read."""
        replies = self._source.execute_all([(*command, key, *after) for key in keys])
        for key, reply in zip(keys, replies, strict=True):
            if isinstance(reply, RequestError):
                self.unread.add(key, f"Redis answers {' '.join(command)} with {_code(reply)}")
            elif reply is not None:
                yield key, reply

    def _examine(self, keys: Sequence[bytes]) -> None:
        kinds = {key: kind.decode() for key, kind in self._ask(keys, "TYPE")}
        self._expiring = {key for key, ttl_ms in self._ask(list(kinds), "PTTL") if ttl_ms >= 0}
        strings, others = [], []
        for key, kind in kinds.items():
            if kind == "string":
                strings.append(key)
            elif kind in _LENGTHS or kind == Document.type_name:
                others.append(key)
            elif kind != "none":
                self.misfits.add(key, f"values of the type {kind}, which raftkv lacks")
        for key, length in self._ask(strings, "STRLEN"):
            self._count(key, Shape("string", 1, 1, length, length))
        batch: list[bytes] = []
        total = 0
        for key, size in self._ask(others, "MEMORY", "USAGE"):
            if size > BATCH_BYTES and kinds[key] in _LENGTHS:
                self._read_in_pages(key, kinds[key], size)
            elif size > _LIMITS.value_bytes_max:
                self.unread.add(key, "JSON documents so large that reading them would stall Redis")
            else:
                batch.append(key)
                if (total := total + size) > BATCH_BYTES:
                    self._read_whole(batch, kinds)
                    batch, total = [], 0
        self._read_whole(batch, kinds)

    def _read_whole(self, keys: Sequence[bytes], kinds: Mapping[bytes, str]) -> None:
        for kind, (command, *after) in _READS.items():
            some = [key for key in keys if kinds[key] == kind]
            for key, strings in self._ask(some, command, after=after):
                shape = Shape(kind)
                shape.add(len(strings) // (2 if kind == "hash" else 1), strings)
                self._count(key, shape)
        for key, payload in self._ask([key for key in keys if kinds[key] not in _READS], "DUMP"):
            found = Record(key, payload[:-FOOTER_BYTES], 0, self._database)
            if record := self.misfits.supported(found, of_valkey=is_of_valkey(payload)):
                try:
                    self._count(key, *_shape_of(record.value))
                except ProtocolError:
                    self.misfits.add(key, UNREADABLE)

    def _read_in_pages(self, key: bytes, kind: str, size: int) -> None:
        shape, names = Shape(kind), []
        try:
            count = min(_PAGE_ELEMENTS, 1 + self._call(_LENGTHS[kind], key) * BATCH_BYTES // size)
            for elements, strings in self._pages(key, kind, count):
                shape.add(elements, strings)
            if kind == "stream":
                if _fields(self._call("XINFO", "STREAM", key)).get(b"pids-tracked"):
                    self.misfits.add(key, PRODUCERS)
                for group in self._call("XINFO", "GROUPS", key):
                    consumers = self._call("XINFO", "CONSUMERS", key, _fields(group)[b"name"])
                    names += [_fields(one)[b"name"] for one in (group, *consumers)]
        except RequestError as error:
            self.unread.add(key, f"Redis answers a read of its elements with {_code(error)}")
        else:
            self._count(key, shape, names)

    def _call(self, *request: Any) -> Any:
        (reply,) = self._source.execute_all([request])
        if isinstance(reply, RequestError):
            raise reply
        return reply

    def _pages(self, key: bytes, kind: str, count: int) -> Iterator[tuple[int, list[bytes]]]:
        """Yield the number of elements in each page of a collection, and their strings."""
        if kind == "list":
            # A queue may grow faster than it is read.
            for first in range(0, self._call("LLEN", key), count):
                page = self._call("LRANGE", key, first, first + count - 1)
                yield len(page), page
        elif kind == "stream":
            start = b"-"
            for _ in range(0, self._call("XLEN", key), count):
                if page := self._call("XRANGE", key, start, "+", "COUNT", count):
                    yield len(page), [item for _, items in page for item in items]
                    start = b"(" + page[-1][0]
        else:
            for page in self._scan(_SCANS[kind], key, count=count):
                names = page if kind == "set" else page[::2]
                yield len(names), page if kind == "hash" else names

    def _count(self, key: bytes, shape: Shape, names: Sequence[bytes] = ()) -> None:
        """Count a key; `names` are those of a stream's groups and consumers."""
        self.footprint.add(self._database, key, shape, expires=key in self._expiring)
        for what, length, limit in (
            ("key names", len(key), "key_bytes_max"),
            ("strings or elements", shape.longest, "value_bytes_max"),
            ("names of consumers or groups", max(map(len, names), default=0),
             "consumer_name_bytes_max"),
        ):  # fmt: skip
            if length > (most := getattr(_LIMITS, limit)):
                self.misfits.add(key, f"{what} longer than {most:,} bytes; raise limits.{limit}")
        if not self._database and key.startswith(MARK):
            self.misfits.add(key, "names that begin with bytes that raftkv reserves")


def _shape_of(value: bytes) -> tuple[Shape, list[bytes]]:
    """Measure a stream or a document in RDB form; also return a stream's groups and consumers."""
    code, reader = open_value(value)
    shape = Shape(kind_of(value))
    if shape.kind == "stream":
        stream = read_stream(code, reader)
        shape.add(len(stream.entries), list(chain.from_iterable(one[2] for one in stream.entries)))
        return shape, [name for one in stream.groups for name in (one.name, *one.consumers)]
    shape.add(1, list(read_items(code, reader)))
    return shape, []


def _fields(reply: list[Any]) -> dict[bytes, Any]:
    return dict(zip(reply[::2], reply[1::2], strict=True))


def _code(error: RequestError) -> str:
    """Return the first word of an error; the rest may differ for each key."""
    return str(error).partition(" ")[0]
