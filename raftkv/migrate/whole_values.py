"""Reads keys from a running cluster with ordinary read commands, and never tears a value.

A value comes from a single reply, or from pages between which its revision stayed the same. Large
values are tried in pages first, which delay other clients less. Only a value that keeps changing
and does not fit into a reply cannot be read. A user who is denied both ways gets a value on which
two passes agree, and a warning.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import chain
from typing import Any, Final, NamedTuple

from raftkv import Client
from raftkv.errors import CommandError, RaftKvError
from raftkv.kv.commands.hash_value import Hash
from raftkv.kv.rdb.dump_restore import unseal
from raftkv.kv.rdb.reader import (
    EXPIRING_HASH,
    HASH,
    RdbReader,
    read_items,
)
from raftkv.kv.state.entries import Value
from raftkv.migrate.data_types import TYPES, hash_of
from raftkv.migrate.jsonl import PART_ELEMENTS
from raftkv.migrate.redis_records import LeftOut

KEEPS_CHANGING: Final = (
    "it keeps changing, and cannot be read in one reply; stop its writers, or use --consistency "
    "store"
)
_UNPROVEN: Final = "without KV REVISIONS, a large value that changes may mix several moments"
NO_DEADLINES: Final = "deadlines of hash fields, if there are any: this user lacks +hpexpiretime"
# Estimated size limit for one batch of small keys.
_BATCH_BYTES: Final = 4 * 1024 * 1024
# The same for one page of a large key.
_PAGE_BYTES: Final = 512 * 1024
# Assumed size of a collection element, for a user who may not run MEMORY USAGE.
_ELEMENT_BYTES: Final = 64
# A node closes the connection if a DUMP exceeds its output limit, by default 64 MiB.
# A request that may be retried dumps a hash only if it fits the lowest possible limit.
_DUMP_BYTES_SAFE: Final = 32 * 1024
_DUMP_BYTES_MAX: Final = 60 * 1024 * 1024
_DUMP_FIELD_BYTES: Final = 16
# The deadline of a missing key or field.
_GONE: Final = -2
_TRIES: Final = 5


class WholeKey(NamedTuple):
    """A key with its value, as the store holds it, and its expiry as a Unix time or 0."""

    key: bytes
    value: Value
    expires_at_ms: int = 0
    database: int = 0


# The keys that have been read; None for one that no longer exists.
_Found = dict[bytes, WholeKey | None]
_Warn = Callable[[str], None]


def read_keys(
    client: Client[bytes], keys: Sequence[bytes], left_out: LeftOut, warn: _Warn
) -> Iterator[list[WholeKey]]:
    """Yield the keys that still exist in batches; add those that cannot be read to `left_out`."""
    batches: list[dict[bytes, str]] = [{}]
    single: list[bytes] = []
    weight = 0
    for key, kind, size, key_weight in _sizes(client, keys):
        if not TYPES[kind].is_text and (size > PART_ELEMENTS or key_weight > _PAGE_BYTES):
            single.append(key)
            continue
        if weight + key_weight > _BATCH_BYTES:
            batches.append({})
            weight = 0
        batches[-1][key] = kind
        weight += key_weight
    for batch in batches:
        found = _read_whole(client, batch, warn, _DUMP_BYTES_SAFE)
        if rest := {key: kind for key, kind in batch.items() if key not in found}:
            found |= _read_whole(at_leader(client), rest, warn, _PAGE_BYTES)
        single += (key for key in batch if key not in found)
        yield [one for key in batch if (one := found.get(key))]
    for key in single:
        if not (found := _read_one(client, key, warn)):
            left_out.add(key, KEEPS_CHANGING)
        yield [one for one in found.values() if one]


def _sizes(client: Client[bytes], keys: Sequence[bytes]) -> Iterator[tuple[bytes, str, int, int]]:
    """Yield each existing key's type, length and estimated bytes; any of them may be outdated."""
    pipeline = client.pipeline()
    for key in keys:
        pipeline.type(key)
    kinds = [pair for pair in zip(keys, pipeline.execute(), strict=True) if pair[1] != "none"]
    for key, kind in kinds:
        pipeline.command(*TYPES[kind].length.split(), key)
        if not TYPES[kind].is_text:
            pipeline.command("MEMORY", "USAGE", key)
    replies = iter(pipeline.execute(raise_first=False))
    for key, kind in kinds:
        size = next(replies)
        if isinstance(size, RaftKvError):
            if not _is_replaced(size):
                raise size
            size = 0
        weight = size if TYPES[kind].is_text else next(replies)
        yield key, kind, size, weight if isinstance(weight, int) else size * _ELEMENT_BYTES


def _read_one(client: Client[bytes], key: bytes, warn: _Warn) -> _Found:
    for _ in range(_TRIES):
        if not (sizes := list(_sizes(client, [key]))):
            return {key: None}
        _, kind, size, weight = sizes[0]
        count = min(PART_ELEMENTS, 1 + _PAGE_BYTES * size // max(weight, 1))
        node = at_leader(client)
        ways: list[Callable[[], _Found]] = [
            partial(_read_in_pages, node, key, kind, count, warn),
            partial(_read_whole, node, {key: kind}, warn),
        ]
        if _revision(client, key) is None:
            ways.reverse()
        if found := _first_permitted(ways):
            return found
    return {}


def at_leader(client: Client[bytes]) -> Client[bytes]:
    """Return a view that asks only the leader, and repeats no request that cost its connection."""
    return client.node(client.leader) if client.leader else client


def _first_permitted(ways: Sequence[Callable[[], _Found]]) -> _Found:
    """Return the first result; raise NOPERM only if every way is denied."""
    denials = 0
    for way in ways:
        try:
            if found := way():
                return found
        except CommandError as error:
            denials += 1
            if error.code != "NOPERM" or denials == len(ways):
                raise
    return {}


def _is_replaced(error: RaftKvError) -> bool:
    return str(error).startswith(("WRONGTYPE", "NOGROUP", "ERR no such key"))


def _is_too_large(error: RaftKvError) -> bool:
    texts = ("output_buffer_bytes_max", "command_memory_bytes_max", "64 MiB", "too large")
    # A long DUMP is not refused: the node closes the connection. If an outage was the cause
    # instead, the next request raises.
    return not isinstance(error, CommandError) or any(text in str(error) for text in texts)


def _is_denied(error: RaftKvError) -> bool:
    return str(error).startswith("NOPERM")


# ------------------------------------------------------------ in one reply


def _read_whole(
    client: Client[bytes], kinds: dict[bytes, str], warn: _Warn,
    dump_bytes_max: int = _DUMP_BYTES_MAX,
) -> _Found:  # fmt: skip
    """Read each key with one command; omit those that are too large or have changed their type."""
    if not kinds:
        return {}
    pipeline = client.pipeline()
    for key, kind in kinds.items():
        read = ("DUMP", key) if kind == "dump" else TYPES[kind].read(key)
        pipeline.pexpiretime(key).command(*read).pexpiretime(key)
    replies = iter(pipeline.execute(raise_first=False))
    found: _Found = {}
    hashes: dict[bytes, tuple[list[bytes], int]] = {}
    for key, kind in kinds.items():
        deadline, reply, later = next(replies), next(replies), next(replies)
        errors = [one for one in (deadline, reply, later) if isinstance(one, RaftKvError)]
        for error in errors:
            if not (_is_replaced(error) or _is_too_large(error)):
                raise error
        # A slow pipeline takes turns with writes. They may move a deadline all the time, but
        # whether the value has one must be certain.
        if errors or min(deadline, 0) != min(later, 0):
            continue
        if deadline == _GONE or (not reply and reply != b""):
            found[key] = None
        elif kind == "hash":
            # Only DUMP has both fields and their deadlines. HGETALL has shown whether it fits.
            size = sum(map(len, chain(reply, reply.values()))) + len(reply) * _DUMP_FIELD_BYTES
            if size <= dump_bytes_max:
                hashes[key] = [*chain.from_iterable(reply.items())], max(deadline, 0)
        elif kind != "dump" or reply[0] in (HASH, EXPIRING_HASH):
            value = _dumped_hash(reply) if kind == "dump" else _value_of(kind, reply, warn)
            found[key] = WholeKey(key, value, max(deadline, 0))
    return found | _read_hashes(client, hashes, warn)


def _read_hashes(
    client: Client[bytes], hashes: dict[bytes, tuple[list[bytes], int]], warn: _Warn
) -> _Found:
    """Dump hashes; without DUMP, add the field deadlines to their items and key deadline."""
    try:
        return _read_whole(client, dict.fromkeys(hashes, "dump"), warn)
    except CommandError as error:
        if not _is_denied(error):
            raise
    found: _Found = {}
    try:
        timed = _with_deadlines(client, {key: items for key, (items, _) in hashes.items()}, warn)
    except RaftKvError as error:
        if _is_replaced(error) or _is_too_large(error):
            return {}
        raise
    for key, (items, deadline) in hashes.items():
        # A field that has gone meanwhile may have had a deadline.
        if 2 * len(timed[key]) == len(items):
            found[key] = WholeKey(key, _value_of("hash", timed[key], warn), deadline)
    return found


def _value_of(kind: str, reply: Any, warn: _Warn) -> Value:
    if kind == "stream" and any(group.get(b"nacked-count", 0) > 1 for group in reply[b"groups"]):
        warn("released stream entries will be claimed in the order of their ids")
    return TYPES[kind].build(reply)


def _dumped_hash(payload: bytes) -> Value:
    reader = RdbReader(unseal(payload), bytes_max=0, items_max=len(payload))
    items = list(read_items(reader.take(1)[0], reader))
    return Hash.empty().extended(items) if payload[0] == HASH else hash_of(items)


# ------------------------------------------------------------ in pages


def _read_in_pages(client: Client[bytes], key: bytes, kind: str, most: int, warn: _Warn) -> _Found:
    """Read a collection in pages of `most` elements, or fewer if need be, unless it changes."""
    if TYPES[kind].is_text:
        return {}
    for count in (most, 1 + most // 32, 1):
        try:
            return _read_unchanged(client, key, kind, count, warn)
        except RaftKvError as error:
            if _is_replaced(error):
                break
            if not _is_too_large(error):
                raise
    return {}


def _read_unchanged(
    client: Client[bytes], key: bytes, kind: str, count: int, warn: _Warn
) -> _Found:
    revision = _revision(client, key)
    deadline = client.pexpiretime(key)
    if revision == 0 or deadline == _GONE:
        return {key: None}
    elements: list[Any] = []
    for page in _pages(client, key, kind, count, warn):
        if revision is not None and _revision(client, key) != revision:
            return {}
        elements += page
    if revision is None:
        again = [*chain.from_iterable(_pages(client, key, kind, count, warn))]
        if (again, client.pexpiretime(key)) != (elements, deadline):
            return {}
        warn(_UNPROVEN)
    elif _revision(client, key) != revision:
        return {}
    if not elements:
        return {key: None}
    value = _value_of(kind, elements[0] if kind == "stream" else elements, warn)
    return {key: WholeKey(key, value, max(deadline, 0))}


def _revision(client: Client[bytes], key: bytes) -> int | None:
    try:
        return int(client.execute("KV", "REVISIONS", key)[0])
    except CommandError as error:
        if not _is_denied(error):
            raise
        return None


def _pages(
    client: Client[bytes], key: bytes, kind: str, count: int, warn: _Warn
) -> Iterator[list[Any]]:
    pages = TYPES[kind].pages
    assert pages is not None
    for page in pages(client, key, count):
        yield _with_deadlines(client, {key: page}, warn)[key] if kind == "hash" and page else page


def _with_deadlines(
    client: Client[bytes], hashes: dict[bytes, list[bytes]], warn: _Warn
) -> dict[bytes, list[Any]]:
    """Turn fields and values into triples with their deadlines; omit the fields that are gone."""
    pipeline = client.pipeline()
    for key, items in hashes.items():
        pipeline.command("HPEXPIRETIME", key, "FIELDS", len(items) // 2, *items[::2])
    replies = pipeline.execute(raise_first=False)
    timed = {}
    for (key, items), times in zip(hashes.items(), replies, strict=True):
        if isinstance(times, RaftKvError):
            # A server without the command has no field deadlines.
            if not _is_denied(times):
                raise times
            if str(times).startswith("NOPERM"):
                warn(NO_DEADLINES)
            times = [0] * (len(items) // 2)
        triples = zip(items[::2], items[1::2], times, strict=True)
        timed[key] = [(field, value, max(ms, 0)) for field, value, ms in triples if ms != _GONE]
    return timed
