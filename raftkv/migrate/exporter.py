"""Reads every key of a cluster for an export, page by page.

Small keys are read in batches, each atomically with its TTL. Large collections are read in chunks,
so neither this process nor the cluster buffers more than a few megabytes.

An export is not a point-in-time snapshot: each small key is read at some moment during the run, and
a large collection that is being modified may mix elements from several moments.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, cast

from raftkv import Client
from raftkv.errors import CommandError, RaftKvError
from raftkv.kv.catalog.databases import DATABASES
from raftkv.migrate.databases import Clients
from raftkv.migrate.jsonl import (
    PART_BYTES,
    PART_ELEMENTS,
    Kind,
    Part,
    flat_commands,
    staging_key,
)
from raftkv.migrate.leased_keys import LeasedKeys
from raftkv.migrate.streams import commands_of

# Estimated size limit for one batch of small keys.
_BATCH_BYTES = 4 * 1024 * 1024
# Assumed size of a collection element before it is read.
_ELEMENT_BYTES = 64
# PEXPIRETIME's reply for a missing key, and the deadline exported for a key that was deleted after
# some of its parts were written.
_GONE = -2
_LONG_AGO_MS = 1
# Attempts to read a key whose type keeps changing.
_TRIES = 5

_SIZES = {
    "string": "STRLEN",
    "hash": "HLEN",
    "list": "LLEN",
    "set": "SCARD",
    "zset": "ZCARD",
    "stream": "XLEN",
}
_WHOLE: dict[str, tuple[tuple[str, ...], tuple[str, ...]]] = {
    "string": (("GET",), ()),
    "hash": (("HGETALL",), ()),
    "list": (("LRANGE",), ("0", "-1")),
    "set": (("SMEMBERS",), ()),
    "zset": (("ZRANGE",), ("0", "-1", "WITHSCORES")),
}
# An export cursor is database * _DATABASE + SCAN cursor.
_DATABASE = 1 << 48
_SCANS = {"hash": "HSCAN", "set": "SSCAN", "zset": "ZSCAN"}


def pages_of(
    clients: Clients,
    *,
    cursor: int,
    match: str | None,
    kind: str | None,
    count: int,
    leased: LeasedKeys,
) -> Iterator[tuple[int, Iterator[Part]]]:
    """Scan all keys, database by database, and yield the pages.

    Args:
        clients: Returns the client of a database.
        cursor: 0, or a cursor from an earlier page to resume from.
        match: Only keys that match this pattern.
        kind: Only keys of this type.
        count: Keys to examine per page.
        leased: Filters out leased keys and records them.

    Yields:
        The next cursor (0 after the last page) and the parts of the page's keys, which must be
        consumed before the next page. A key may appear on two pages.
    """
    ours = staging_key(b"")
    database, position = divmod(cursor, _DATABASE)
    others = _other_databases(clients(0))
    while True:
        client = clients(database)
        position, keys = client.scan(position, match=match, count=count, kind=kind)
        # Drop duplicates, and staging keys left by an unfinished import.
        unique = [key for key in dict.fromkeys(keys) if not key.startswith(ours)]
        parts = _in_database(database, _parts_of_page(client, unique, leased))
        if position == 0:
            database = next((one for one in others if one > database), 0)
        cursor = database * _DATABASE + position
        yield cursor, parts
        if cursor == 0:
            return


def _in_database(database: int, parts: Iterator[Part]) -> Iterator[Part]:
    return (part._replace(database=database) for part in parts)


def _other_databases(client: Client[bytes]) -> list[int]:
    """Return the databases besides 0 that may have keys."""
    try:
        return [one for one in range(1, DATABASES) if client.execute("KV", "DBSIZE", one)]
    except CommandError as error:
        # Either the user may not count keys, or the server has only one database.
        return [*range(1, DATABASES)] if error.code == "NOPERM" else []


def _parts_of_page(
    client: Client[bytes], keys: Sequence[bytes], leased: LeasedKeys
) -> Iterator[Part]:
    for _ in range(_TRIES):
        if not keys:
            return
        batch: list[tuple[bytes, Kind]] = []
        weight = 0
        again: list[bytes] = []
        for key, kind, size in _sizes(client, keys):
            if kind == "stream" or (kind != "string" and size > PART_ELEMENTS):
                yield from _large(client, key, kind, leased)
                continue
            key_weight = size if kind == "string" else size * _ELEMENT_BYTES
            if batch and weight + key_weight > _BATCH_BYTES:
                yield from _read_batch(client, batch, again, leased)
                batch, weight = [], 0
            batch.append((key, kind))
            weight += key_weight
        yield from _read_batch(client, batch, again, leased)
        keys = again
    raise RaftKvError(f"the key {keys[0]!r:.200} keeps changing its type and was not exported")


def _sizes(client: Client[bytes], keys: Sequence[bytes]) -> Iterator[tuple[bytes, Kind, int]]:
    """Yield each existing key's type and size; type changes are detected when it is read."""
    pipeline = client.pipeline()
    for key in keys:
        pipeline.type(key)
    kinds = pipeline.execute()
    for key, kind in zip(keys, kinds, strict=True):
        if kind != "none":
            pipeline.command(_SIZES[kind], key)
    sizes = iter(pipeline.execute(raise_first=False))
    for key, kind in zip(keys, kinds, strict=True):
        if kind != "none":
            size = next(sizes)
            _raise_unless_wrong_type(size)
            yield key, cast(Kind, kind), size if isinstance(size, int) else 0


def _raise_unless_wrong_type(result: object) -> None:
    if isinstance(result, RaftKvError) and not _is_wrong_type(result):
        raise result


def _is_wrong_type(result: object) -> bool:
    return isinstance(result, CommandError) and str(result).startswith("WRONGTYPE")


def _read_batch(
    client: Client[bytes],
    keys: Sequence[tuple[bytes, Kind]],
    again: list[bytes],
    leased: LeasedKeys,
) -> Iterator[Part]:
    """Read small keys, each value atomically with its deadline.

    Args:
        client: Client of the keys' database.
        keys: Keys with the types that they just had.
        again: Collects the keys whose type has changed.
        leased: Filters out leased keys.
    """
    pipeline = client.pipeline()
    for key, kind in keys:
        before, after = _WHOLE[kind]
        # Adjacent reads in one pipeline are executed atomically.
        pipeline.command(*before, key, *after).pexpiretime(key)
    results = pipeline.execute(raise_first=False) if keys else []
    left_out = leased.find_leased(client, (key for key, _ in keys))
    parts: list[Part] = []
    for (key, kind), value, deadline in zip(keys, results[::2], results[1::2], strict=True):
        _raise_unless_wrong_type(value)
        if isinstance(deadline, RaftKvError):
            raise deadline
        if key in left_out:
            continue
        if _is_wrong_type(value):
            again.append(key)
            continue
        items = _items(kind, value)
        if items:
            parts += _split(Part(key, kind, items, max(deadline, 0)))
    yield from _with_field_deadlines(client, parts)


def _with_field_deadlines(client: Client[bytes], parts: list[Part]) -> list[Part]:
    """Add per-field expiry times to the exported hashes."""
    hashes = [part for part in parts if part.kind == "hash"]
    pipeline = client.pipeline()
    for part in hashes:
        fields = part.items[::2]
        pipeline.command("HPEXPIRETIME", part.key, "FIELDS", len(fields), *fields)
    # Ignore errors: an older server has no field TTLs, and the key may have changed type.
    replies = iter(pipeline.execute(raise_first=False) if hashes else [])
    found = []
    for part in parts:
        times = next(replies) if part.kind == "hash" else None
        if isinstance(times, list):
            field_deadlines = zip(part.items[::2], times, strict=False)
            part = part._replace(
                field_deadlines=tuple((field, ms) for field, ms in field_deadlines if ms > 0)
            )
        found.append(part)
    return found


def _items(kind: str, value: Any) -> list[bytes]:
    """Convert a reply to the flat list of a key's exported elements; empty if the key is gone."""
    if kind == "string":
        return [] if value is None else [value]
    if kind == "hash":
        return [item for pair in value.items() for item in pair]
    if kind == "zset":
        return [item for member, score in value for item in (member, _score(score))]
    return list(value)


def _score(score: float) -> bytes:
    return repr(float(score)).encode()


def _split(part: Part) -> Iterator[Part]:
    """Split an export chunk into chunks of at most `PART_BYTES`, keeping elements whole."""
    if part.kind == "stream":
        yield part
        return
    width = 2 if part.kind in ("hash", "zset") else 1
    first = size = number = 0
    for position in range(0, len(part.items), width):
        element_size = sum(map(len, part.items[position : position + width]))
        if position > first and size + element_size > PART_BYTES:
            yield part._replace(items=part.items[first:position], number=number, more=True)
            first, size, number = position, 0, number + 1
        size += element_size
    yield part._replace(items=part.items[first:], number=number)


def _large(client: Client[bytes], key: bytes, kind: Kind, leased: LeasedKeys) -> Iterator[Part]:
    """Yield a large collection in chunks, restarting if the key's type changes."""
    if leased.find_leased(client, [key]):
        return
    waiting: Part | None = None
    number = 0
    try:
        for items in _chunks(client, key, kind):
            for part in _split(Part(key, kind, items)):
                if waiting is not None:
                    yield waiting._replace(number=number, more=True)
                    number += 1
                (waiting,) = _with_field_deadlines(client, [part])
    except CommandError as error:
        if not _is_wrong_type(error):
            raise
        now = list(_parts_of_page(client, [key], leased))
        if now or not number:
            yield from now
            return
    deadline = _GONE if leased.find_leased(client, [key]) else client.pexpiretime(key)
    if waiting is not None and (number or deadline != _GONE):
        expires_at_ms = _LONG_AGO_MS if deadline == _GONE else max(deadline, 0)
        yield waiting._replace(number=number, more=False, expires_at_ms=expires_at_ms)


def _chunks(client: Client[bytes], key: bytes, kind: str) -> Iterator[list[bytes]]:
    """Yield the elements of a large collection in chunks."""
    if kind == "list":
        first = 0
        while items := client.lrange(key, first, first + PART_ELEMENTS - 1):
            yield items
            first += len(items)
        return
    if kind == "stream":
        yield from map(flat_commands, commands_of(client, key))
        return
    cursor = 0
    while True:
        page = client.execute(_SCANS[kind], key, cursor, "COUNT", PART_ELEMENTS)
        cursor = int(page[0])
        if page[1]:
            yield _scanned(kind, page[1])
        if cursor == 0:
            return


def _scanned(kind: str, elements: list[Any]) -> list[bytes]:
    if kind != "zset":
        return elements
    return [item if position % 2 == 0 else _score(item) for position, item in enumerate(elements)]
