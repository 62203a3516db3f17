"""Rules that the consumer group commands share: lookups, consumer times and the read counter."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final

from raftkv.errors import CommandError
from raftkv.kv.algorithms import legacy_persistent_list, persistent_list
from raftkv.kv.algorithms.numbers import INT64_MAX
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.utf8 import quoted, quoted_key
from raftkv.kv.commands.streams.group_value import NEVER, Delivery, Group
from raftkv.kv.commands.streams.packing import LOWEST, Id, StreamEntry
from raftkv.kv.commands.streams.value import Edited, Stream, stream_of
from raftkv.kv.state.collection import change, charge
from raftkv.kv.state.keyspace import Keyspace

NO_GROUP: Final = "NOGROUP No such key '{key}' or consumer group '{group}'"
NO_GROUP_OF_KEY: Final = "NOGROUP No such consumer group '{group}' for key name '{key}'"

# Limit: a read or claim that finds nothing updates the consumer's seen time at most this often.
# Each update is a revision, so a polling consumer would otherwise flood the history.
_SEEN_INTERVAL_MS: Final = 50
_NO_GAP: Final[Id] = (-1, -1)


def no_group(text: str, keyspace: Keyspace, key: bytes, name: bytes) -> CommandError:
    """Return the error `text` for a missing group."""
    version = keyspace.cluster_version
    return CommandError(text.format(key=quoted_key(key, version), group=quoted(name, version)))


def unknown_option(arguments: list[bytes]) -> CommandError:
    """Return the error for an unknown option of a subcommand."""
    return CommandError(
        f"ERR unknown subcommand or wrong number of arguments for '{quoted(arguments[1])}'. "
        f"Try {quoted(arguments[0].upper())} HELP."
    )


def group_of(keyspace: Keyspace, key: bytes, name: bytes) -> tuple[Stream, Group]:
    """Return a stream and one of its groups, or raise NOGROUP."""
    stream = stream_of(keyspace.find(key))
    if stream is None or name not in stream.groups:
        raise no_group(NO_GROUP, keyspace, key, name)
    return stream, stream.groups[name]


def named_group(keyspace: Keyspace, stream: Stream, key: bytes, name: bytes) -> Group:
    """Return a group of an existing stream, or raise NOGROUP."""
    group = stream.groups.get(name)
    if group is None:
        raise no_group(NO_GROUP_OF_KEY, keyspace, key, name)
    return group


def store_group(keyspace: Keyspace, key: bytes, edited: Edited) -> None:
    """Store a stream in which a group has changed."""
    stream, edit = edited
    change(keyspace, key, keyspace.find_for_write(key), stream, edit=edit)


def updater(keyspace: Keyspace) -> persistent_list.Update:
    """Return the function that updates pending entry lists in the current cluster version."""
    return (
        legacy_persistent_list.updated_singly
        if follows_redis_7_0(keyspace)
        else persistent_list.updated
    )


def follows_redis_7_0(keyspace: Keyspace) -> bool:
    """Whether the cluster version is one in which groups follow Redis 7.0."""
    return keyspace.cluster_version < cluster_version.REDIS_7_2_STREAMS


def with_seen(keyspace: Keyspace, group: Group, consumer: bytes, *, is_active: bool) -> Group:
    """Return the group with a consumer's seen time, and active time if `is_active`, set to now."""
    now_ms = keyspace.log_time_ms
    if follows_redis_7_0(keyspace):
        return group.with_seen(consumer, now_ms, None)
    before = group.consumers.get(consumer)
    active_ms = NEVER if before is None else before.last_active_ms
    return group.with_seen(consumer, now_ms, now_ms if is_active else active_ms)


def with_attempt(keyspace: Keyspace, group: Group, consumer: bytes) -> Group:
    """Update a consumer's seen time after an empty read or claim; return `group` if unchanged."""
    before = group.consumers.get(consumer)
    is_recent = before is not None and keyspace.log_time_ms - before.seen_ms < _SEEN_INTERVAL_MS
    if is_recent or follows_redis_7_0(keyspace):
        return group
    return with_seen(keyspace, group, consumer, is_active=False)


def count_after(keyspace: Keyspace, times: int) -> int:
    """Return the delivery count that follows `times`."""
    if times >= INT64_MAX and keyspace.cluster_version >= cluster_version.CAPPED_DELIVERY_COUNTS:
        return INT64_MAX
    return times + 1


def last_gap(stream: Stream) -> Id:
    """Return the highest id at which XDEL may have left a gap, or else one below all ids."""
    removed = stream.removed
    if removed == LOWEST or not stream.length or removed < stream.first:
        return _NO_GAP
    return removed


def entries_until(stream: Stream, id_: Id) -> int | None:
    """Return the number of entries ever added up to `id_`, or None if unknown.

    Source: streamEstimateDistanceFromFirstEverEntry() of Redis 7.
    """
    if not stream.added:
        return 0
    if id_ == stream.last or (not stream.length and id_ < stream.last):
        return stream.added
    if id_ > stream.last or not stream.length:
        return None
    first = stream.first
    if (stream.removed == LOWEST or stream.removed < first) and id_ <= first:
        return stream.added - stream.length + (id_ == first)
    return None


def charge_each(keyspace: Keyspace, entries: Iterable[StreamEntry]) -> None:
    """Count entries against the result size limit one by one, so no single result exceeds it."""
    for entry in entries:
        charge(keyspace, 1, sum(map(len, entry[2])))


def pending_among(group: Group, ids: list[Id]) -> list[Delivery]:
    """Return the pending entries for `ids`, without duplicates, in request order."""
    if len(ids) == 1:
        found = persistent_list.first_from(group.pending, ids[0])
        return [found] if found and found[:2] == ids[0] else []
    held = group.deliveries(ids)
    return [held.pop(id_) for id_ in ids if id_ in held]


def pages(source: persistent_list.Node, first: int, wanted: int) -> Iterator[list[Any]]:
    """Yield the elements from position `first`, in pages of about `wanted` elements."""
    size, step = persistent_list.size_of(source), min(wanted + 1, persistent_list.LEAF_MAX)
    for index in range(first, size, step):
        yield persistent_list.part(source, index, min(index + step, size))


def _growing_pages(source: persistent_list.Node, end: int, wanted: int) -> Iterator[list[Any]]:
    """Yield the elements before position `end`, for a search that may pass over many of them."""
    first = 0
    while first < end:
        following = min(first + min(max(wanted, first), persistent_list.LEAF_MAX), end)
        yield persistent_list.part(source, first, following)
        first = following


def longest_idle(
    stream: Stream, group: Group, max_count: int, until_ms: int | None = None
) -> list[tuple[Delivery, StreamEntry]]:
    """Return pending entries in order of delivery time, then id, passing over deleted ones.

    Args:
        stream: The group's stream.
        group: The group.
        max_count: The most entries to return; 0 means all.
        until_ms: The latest delivery time to include. Released entries come first, with time 0.
    """
    if not stream.length or (until_ms is not None and until_ms < 0):
        return []
    index, lowest = group.by_time(), stream.first
    end = persistent_list.size_of(index)
    if until_ms is not None:
        end = persistent_list.rank_of(index, (until_ms + 1,))
    found: list[tuple[Delivery, StreamEntry]] = []
    count = max_count or end
    for page in _growing_pages(index, end, count):
        ids = [id_ for one in page if (id_ := one[1:]) >= lowest]
        entries = stream.entries(ids)
        held = group.deliveries(entries)
        found += [(held[id_], entries[id_]) for id_ in ids if id_ in entries]
        if len(found) >= count:
            break
    return found[:count]
