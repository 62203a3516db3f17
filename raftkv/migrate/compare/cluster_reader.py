"""Reads the cluster's side of a comparison, with commands of `@read` only.

Small values are dumped in batches. Large collections are read in pages, because their dump would
stall the node and might not fit its output buffer. The exporter's paged reads are not used, because
a comparison is what checks them.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from raftkv import Client
from raftkv.errors import CommandError, RaftKvError
from raftkv.kv.commands.streams.group_value import FIRST_RELEASED, Delivery
from raftkv.kv.commands.streams.packing import HIGHEST
from raftkv.kv.rdb.dump_restore import FOOTER_BYTES
from raftkv.kv.rdb.streams import StoredGroup, StoredStream
from raftkv.migrate.compare.values import DecodedKey, decoded
from raftkv.migrate.data_types import TYPES
from raftkv.migrate.redis_records import Record
from raftkv.migrate.streams import id_of

# The usual size of the replies that are requested at once.
_PAGE_BYTES: Final = 1024 * 1024
_PAGE_ELEMENTS_MAX: Final = 1000
# PEXPIRETIME's reply for a missing key.
GONE: Final = -2
_SCANS: Final = {"hash": "HSCAN", "set": "SSCAN", "zset": "ZSCAN"}

# A key's value, None if it does not exist, or the reason why it cannot be read.
type Reading = DecodedKey | CommandError | None


def replies_to(client: Client[bytes], commands: Iterable[Sequence[Any]]) -> list[Any]:
    """Send a pipeline, and return a reply or a `CommandError` for each command.

    Raises:
        RaftKvError: The cluster did not answer.
    """
    pipeline = client.pipeline()
    for command in commands:
        pipeline.command(*command)
    replies = pipeline.execute(raise_first=False)
    for reply in replies:
        if isinstance(reply, RaftKvError) and not isinstance(reply, CommandError):
            raise reply
    return replies


def read_keys(client: Client[bytes], keys: Sequence[bytes]) -> Iterator[list[Reading]]:
    """Read the keys in order, and yield them in batches of about a megabyte or of one key."""
    sizes = replies_to(client, (("MEMORY", "USAGE", key) for key in keys))
    batch: list[bytes] = []
    total = 0
    for key, reply in zip(keys, sizes, strict=True):
        size = _PAGE_BYTES if isinstance(reply, CommandError) else reply or 0
        if batch and total + size > _PAGE_BYTES:
            yield _dumped(client, batch)
            batch, total = [], 0
        if size > _PAGE_BYTES:
            yield [_large(client, key, size)]
        else:
            batch.append(key)
            total += size
    if batch:
        yield _dumped(client, batch)


def _dumped(client: Client[bytes], keys: Sequence[bytes]) -> list[Reading]:
    replies = replies_to(client, ((name, key) for key in keys for name in ("DUMP", "PEXPIRETIME")))
    return list(map(_reading, keys, replies[::2], replies[1::2], strict=False))


def _reading(key: bytes, payload: Any, deadline: Any) -> Reading:
    for reply in (payload, deadline):
        if isinstance(reply, CommandError):
            return reply
    if payload is None or deadline == GONE:
        return None
    return decoded(Record(key, payload[:-FOOTER_BYTES], max(deadline, 0)))


def _large(client: Client[bytes], key: bytes, size: int) -> Reading:
    try:
        kind = client.type(key)
        if kind not in TYPES:
            return None if kind == "none" else CommandError(f"ERR unknown type {kind}")
        if not TYPES[kind].is_text:
            count = client.execute(*TYPES[kind].length.split(), key) * _PAGE_BYTES // size
            value = _collection(client, key, kind, min(max(count, 1), _PAGE_ELEMENTS_MAX))
        else:
            value = DecodedKey(kind, client.execute(*TYPES[kind].read(key)))
        deadline = client.pexpiretime(key)
    except CommandError as error:
        return error
    value.expires_at_ms = max(deadline, 0)
    return None if value.content is None or deadline == GONE else value


def _collection(client: Client[bytes], key: bytes, kind: str, count: int) -> DecodedKey:
    """Read a collection in pages of `count` elements."""
    if kind == "stream":
        return DecodedKey(kind, _stream(client, key, count))
    if kind == "list":
        elements: list[bytes] = []
        while page := client.lrange(key, len(elements), len(elements) + count - 1):
            elements += page
        return DecodedKey(kind, elements)
    value, cursor = DecodedKey(kind, {}), 0
    while True:
        cursor, page = client.execute(_SCANS[kind], key, cursor, "COUNT", count)
        if kind == "set":
            value.content.update(dict.fromkeys(page))
        elif kind == "zset":
            value.content.update(zip(page[::2], map(float, page[1::2]), strict=True))
        elif names := page[::2]:
            times = client.execute("HPEXPIRETIME", key, "FIELDS", len(names), *names)
            for name, item, deadline in zip(names, page[1::2], times, strict=True):
                if deadline != GONE:
                    value.content[name] = item
                if deadline > 0:
                    value.field_deadlines[name] = deadline
        if not int(cursor):
            return value


def _stream(client: Client[bytes], key: bytes, count: int) -> StoredStream:
    info = client.execute("XINFO", "STREAM", key)
    entries = _by_id(client, ("XRANGE", key), ("COUNT", count))
    return StoredStream(
        id_of(info[b"last-generated-id"]),
        info[b"entries-added"],
        id_of(info[b"max-deleted-entry-id"]),
        [(*id_of(id_), tuple(fields)) for id_, fields in entries],
        [_group(client, key, one) for one in client.execute("XINFO", "GROUPS", key)],
    )


def _group(client: Client[bytes], key: bytes, info: dict[bytes, Any]) -> StoredGroup:
    """Read a consumer group without its idle times."""
    name = info[b"name"]
    pending = _by_id(client, ("XPENDING", key, name), (_PAGE_ELEMENTS_MAX,))
    return StoredGroup(
        name,
        id_of(info[b"last-delivered-id"]),
        info[b"entries-read"],
        {one[b"name"]: 0 for one in client.execute("XINFO", "CONSUMERS", key, name)},
        [
            Delivery(*id_of(id_), consumer, FIRST_RELEASED if idle_ms < 0 else 0, times)
            for id_, consumer, idle_ms, times in pending
        ],
    )


def _by_id(client: Client[bytes], before: Sequence[Any], after: Sequence[Any]) -> Iterator[Any]:
    """Yield all rows of a command that takes a range of stream ids between these arguments."""
    start = b"-"
    while rows := client.execute(*before, start, "+", *after):
        yield from rows
        if id_of(rows[-1][0]) == HIGHEST:
            return
        start = b"(" + rows[-1][0]
