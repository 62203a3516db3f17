"""Reads keys from a running cluster with ordinary read commands, and never tears a value.

A value comes from a single reply, or from pages between which its revision stayed the same. Large
values are tried in pages first, which delay other clients less. Only a value that keeps changing
and does not fit into a reply cannot be read.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain
from typing import Any, Final, NamedTuple

from raftkv import Client
from raftkv.errors import CommandError, RaftKvError
from raftkv.kv.commands.hash_value import ExpiringHash, Hash
from raftkv.kv.commands.lists import List
from raftkv.kv.commands.sets import Set
from raftkv.kv.commands.sorted_sets import SortedSet
from raftkv.kv.rdb.dump_restore import unseal
from raftkv.kv.rdb.hash_expire import EXPIRING_HASH, read_expiring_hash
from raftkv.kv.rdb.reader import HASH, Reader, groups_of
from raftkv.kv.state.entries import Value
from raftkv.migrate.jsonl import PART_ELEMENTS
from raftkv.migrate.redis_records import LeftOut
from raftkv.migrate.streams import stream_of, stream_pages

KEEPS_CHANGING: Final = (
    "it keeps changing (or KV REVISIONS is denied), and cannot be read in one reply; stop its "
    "writers, or export as a user who may take backups"
)
# Estimated size limit for one batch of small keys.
_BATCH_BYTES: Final = 4 * 1024 * 1024
# The same for one page of a large key.
_PAGE_BYTES: Final = 512 * 1024
# Assumed size of a collection element, for a user who may not run MEMORY USAGE.
_ELEMENT_BYTES: Final = 64
# A node closes the connection if a DUMP exceeds its output limit, by default 64 MiB.
# Unless a hash keeps changing, it is dumped only if it fits the lowest possible limit.
_DUMP_BYTES_SAFE: Final = 32 * 1024
_DUMP_BYTES_MAX: Final = 60 * 1024 * 1024
_DUMP_FIELD_BYTES: Final = 16
# The deadline of a missing key or field.
_GONE: Final = -2
_TRIES: Final = 5

_SIZES: Final = {
    "string": "STRLEN", "hash": "HLEN", "list": "LLEN", "set": "SCARD", "zset": "ZCARD",
    "stream": "XLEN",
}  # fmt: skip
# The arguments before and after the key that read a whole value.
_WHOLE: Final[dict[str, tuple[tuple[str, ...], tuple[str, ...]]]] = {
    "string": (("GET",), ()),
    "hash": (("HGETALL",), ()),
    "list": (("LRANGE",), ("0", "-1")),
    "set": (("SMEMBERS",), ()),
    "zset": (("ZRANGE",), ("0", "-1", "WITHSCORES")),
    "stream": (("XINFO", "STREAM"), ("FULL", "COUNT", "0")),
    "dump": (("DUMP",), ()),
}


class WholeKey(NamedTuple):
    """A key with its value, as the store holds it, and its expiry as a Unix time or 0."""

    key: bytes
    value: Value
    expires_at_ms: int = 0
    database: int = 0


# The keys that have been read; None for one that no longer exists.
_Found = dict[bytes, WholeKey | None]


def read_keys(
    client: Client[bytes], keys: Sequence[bytes], left_out: LeftOut
) -> Iterator[list[WholeKey]]:
    """Yield the keys that still exist in batches; add those that cannot be read to `left_out`."""
    batches: list[dict[bytes, str]] = [{}]
    single: list[bytes] = []
    weight = 0
    for key, kind, size, key_weight in _sizes(client, keys):
        if kind != "string" and (size > PART_ELEMENTS or key_weight > _PAGE_BYTES):
            single.append(key)
            continue
        if weight + key_weight > _BATCH_BYTES:
            batches.append({})
            weight = 0
        batches[-1][key] = kind
        weight += key_weight
    for batch in batches:
        found = _read_whole(client, batch, _DUMP_BYTES_SAFE)
        single += (key for key in batch if key not in found)
        yield [one for key in batch if (one := found.get(key))]
    for key in single:
        if not (found := _read_one(client, key)):
            left_out.add(key, KEEPS_CHANGING)
        yield [one for one in found.values() if one]


def _sizes(client: Client[bytes], keys: Sequence[bytes]) -> Iterator[tuple[bytes, str, int, int]]:
    """Yield each existing key's type, length and estimated bytes; any of them may be outdated."""
    pipeline = client.pipeline()
    for key in keys:
        pipeline.type(key)
    kinds = [pair for pair in zip(keys, pipeline.execute(), strict=True) if pair[1] != "none"]
    for key, kind in kinds:
        pipeline.command(_SIZES[kind], key)
        if kind != "string":
            pipeline.command("MEMORY", "USAGE", key)
    replies = iter(pipeline.execute(raise_first=False))
    for key, kind in kinds:
        size = next(replies)
        if isinstance(size, RaftKvError):
            if not _is_replaced(size):
                raise size
            size = 0
        weight = size if kind == "string" else next(replies)
        yield key, kind, size, weight if isinstance(weight, int) else size * _ELEMENT_BYTES


def _read_one(client: Client[bytes], key: bytes) -> _Found:
    for _ in range(_TRIES):
        if not (sizes := list(_sizes(client, [key]))):
            return {key: None}
        _, kind, size, weight = sizes[0]
        count = min(PART_ELEMENTS, 1 + _PAGE_BYTES * size // max(weight, 1))
        # The client would repeat a request that cost it the connection until its deadline.
        node = client.node(client.leader) if client.leader else client
        if found := _read_in_pages(node, key, kind, count) or _read_whole(node, {key: kind}):
            return found
    return {}


def _is_replaced(error: RaftKvError) -> bool:
    return str(error).startswith(("WRONGTYPE", "NOGROUP", "ERR no such key"))


def _is_too_large(error: RaftKvError) -> bool:
    texts = ("output_buffer_bytes_max", "command_memory_bytes_max", "64 MiB", "too large")
    # A reply with a few long strings is not refused: the node closes the connection. If an outage
    # was the cause instead, the next request raises.
    return not isinstance(error, CommandError) or any(text in str(error) for text in texts)


def _is_unavailable(error: RaftKvError) -> bool:
    return str(error).startswith(("NOPERM", "ERR unknown"))


# ------------------------------------------------------------ in one reply


def _read_whole(
    client: Client[bytes], kinds: dict[bytes, str], dump_bytes_max: int = _DUMP_BYTES_MAX
) -> _Found:
    """Read each key with one command; omit those that are too large or have changed their type."""
    if not kinds:
        return {}
    pipeline = client.pipeline()
    for key, kind in kinds.items():
        before, after = _WHOLE[kind]
        pipeline.pexpiretime(key).command(*before, key, *after).pexpiretime(key)
    replies = iter(pipeline.execute(raise_first=False))
    found: _Found = {}
    hashes: dict[bytes, str] = {}
    for key, kind in kinds.items():
        deadline, reply, later = next(replies), next(replies), next(replies)
        errors = [one for one in (deadline, reply, later) if isinstance(one, RaftKvError)]
        for error in errors:
            is_optional = kind == "dump" and _is_unavailable(error)
            if not (is_optional or _is_replaced(error) or _is_too_large(error)):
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
                hashes[key] = "dump"
        elif kind != "dump" or reply[0] in (HASH, EXPIRING_HASH):
            found[key] = WholeKey(key, _value_of(kind, reply), max(deadline, 0))
    return found | _read_whole(client, hashes)


def _value_of(kind: str, reply: Any) -> Value:
    """Build a value from a reply of `_WHOLE`; a hash, from field, value and deadline triples."""
    match kind:
        case "list":
            return List.empty().extended(reply)
        case "set":
            return Set.empty().extended(list(dict.fromkeys(reply)))
        case "zset":
            return SortedSet.empty().extended(
                [item for member, score in reply for item in (member, float(score))]
            )
        case "stream":
            return stream_of(reply)
        case "hash":
            return _hash_of([*chain.from_iterable({one[0]: one for one in reply}.values())])
        case "dump":
            reader = Reader(unseal(reply), bytes_max=0, items_max=len(reply))
            if reader.take(1)[0] == HASH:
                return Hash.empty().extended([*chain.from_iterable(groups_of(HASH, reader))])
            return _hash_of(read_expiring_hash(EXPIRING_HASH, reader))
    return reply


def _hash_of(items: list[Any]) -> Value:
    if any(items[2::3]):
        return ExpiringHash.empty().extended(items).with_deadline(0)[0]
    del items[2::3]
    return Hash.empty().extended(items)


# ------------------------------------------------------------ in pages


def _read_in_pages(client: Client[bytes], key: bytes, kind: str, most: int) -> _Found:
    """Read a collection in pages of `most` elements, or fewer if need be, unless it changes."""
    if kind == "string":
        return {}
    for count in (most, 1 + most // 32, 1):
        try:
            return _read_unchanged(client, key, kind, count)
        except RaftKvError as error:
            if _is_replaced(error):
                break
            if not _is_too_large(error):
                raise
    return {}


def _read_unchanged(client: Client[bytes], key: bytes, kind: str, count: int) -> _Found:
    revision = _revision(client, key)
    if revision is None and kind != "hash":
        return {}
    deadline = client.pexpiretime(key)
    if revision == 0 or deadline == _GONE:
        return {key: None}
    elements: list[Any] = []
    for page in _pages(client, key, kind, count):
        if revision is not None and _revision(client, key) != revision:
            return {}
        elements += page
    if revision is None:
        # For a user who may run neither KV REVISIONS nor DUMP, two passes have to agree.
        again = [*chain.from_iterable(_pages(client, key, kind, count))]
        if (again, client.pexpiretime(key)) != (elements, deadline):
            return {}
    elif _revision(client, key) != revision:
        return {}
    if not elements:
        return {key: None}
    value = _value_of(kind, elements[0] if kind == "stream" else elements)
    return {key: WholeKey(key, value, max(deadline, 0))}


def _revision(client: Client[bytes], key: bytes) -> int | None:
    try:
        return int(client.execute("KV", "REVISIONS", key)[0])
    except CommandError as error:
        if not _is_unavailable(error):
            raise
        return None


def _pages(client: Client[bytes], key: bytes, kind: str, count: int) -> Iterator[list[Any]]:
    position = 0
    if kind == "stream":
        yield from stream_pages(client, key, count)
    elif kind in ("list", "zset"):
        (name,), (_, _, *options) = _WHOLE[kind]
        while page := client.execute(name, key, position, position + count - 1, *options):
            yield page
            position += count
    elif kind == "hash" and count == 1:
        # HSCAN may return many more fields than it is asked for.
        for field in client.execute("HKEYS", key):
            yield _with_deadlines(client, key, [field, client.execute("HGET", key, field)])
    else:
        name = "HSCAN" if kind == "hash" else "SSCAN"
        while True:
            position, page = client.execute(name, key, position, "COUNT", count)
            yield _with_deadlines(client, key, page) if kind == "hash" and page else page
            if not int(position):
                return


def _with_deadlines(client: Client[bytes], key: bytes, page: list[bytes]) -> list[Any]:
    fields = page[::2]
    try:
        times = client.execute("HPEXPIRETIME", key, "FIELDS", len(fields), *fields)
    except CommandError as error:
        # An older server has no field deadlines.
        if "unknown command" not in str(error):
            raise
        times = [0] * len(fields)
    triples = zip(fields, page[1::2], times, strict=True)
    return [(field, value, max(ms, 0)) for field, value, ms in triples if ms != _GONE]
