"""Rules that the consumer group commands share: lookups, consumer times and the read counter."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from raftkv.errors import CommandError
from raftkv.kv.algorithms import persistent_list
from raftkv.kv.algorithms.numbers import INT64_MAX
from raftkv.kv.catalog.databases import client_name
from raftkv.kv.catalog.utf8 import quoted
from raftkv.kv.commands.streams.group_value import NEVER, Consumer, Delivery, Group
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
    shown, bytes_max = client_name(key), keyspace.rules.quoted_bytes_max
    return CommandError(text.format(key=quoted(shown, bytes_max), group=quoted(name, bytes_max)))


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


class GroupRules:
    """How a group accounts for its consumers and deliveries, as in Redis 7.4."""

    def update(
        self, node: persistent_list.Node, gone: Sequence[Any], added: Sequence[Any]
    ) -> persistent_list.Node:
        """Update a list of pending entries."""
        return persistent_list.updated(node, gone, added)

    def with_seen(self, group: Group, consumer: bytes, now_ms: int, *, is_active: bool) -> Group:
        """Set a consumer's seen time, and its active time if `is_active`."""
        before = group.consumers.get(consumer)
        active_ms = NEVER if before is None else before.last_active_ms
        return group.with_seen(consumer, now_ms, now_ms if is_active else active_ms)

    def with_attempt(self, group: Group, consumer: bytes, now_ms: int) -> Group:
        """Update the seen time after an empty read or claim; return `group` if it is unchanged."""
        before = group.consumers.get(consumer)
        if before is not None and now_ms - before.seen_ms < _SEEN_INTERVAL_MS:
            return group
        return self.with_seen(group, consumer, now_ms, is_active=False)

    def with_claims(
        self,
        group: Group,
        consumer: bytes,
        now_ms: int,
        gone: list[Delivery],
        added: list[Delivery],
    ) -> Group:
        """Return the group after an XCLAIM that replaces the pending entries `gone`."""
        if added:
            group = self.with_seen(group, consumer, now_ms, is_active=True)
        else:
            group = self.with_attempt(group, consumer, now_ms)
        return group if gone == added else group.updated(gone, added, self.update)

    def count_after(self, times: int) -> int:
        """Return the delivery count that follows `times`."""
        return times + 1 if times < INT64_MAX else INT64_MAX

    def advanced(
        self, stream: Stream, group: Group, entries: list[StreamEntry], *, may_have_missed: bool
    ) -> Group:
        """Move the group past `entries`, before which others may have been trimmed unread."""
        last, read, gap = group.last, group.read, last_gap(stream)
        for position, entry in enumerate(entries):
            if read is not None and not may_have_missed and last > gap:
                # Ids ascend, so no gap follows.
                return group.moved(entries[-1][:2], read + len(entries) - position)
            last, may_have_missed = entry[:2], False
            if stream.added:
                read = entries_until(stream, last)
        return group.moved(last, read)

    def lag(self, stream: Stream, group: Group) -> int | None:
        """Return the number of entries not yet delivered to the group, or None if unknown."""
        if stream.added and (not stream.length or max(group.last, stream.removed) < stream.first):
            # Entries that were trimmed away will never be delivered.
            return stream.length
        return counted_lag(stream, group)

    def active_ms(self, consumer: Consumer) -> int | None:
        """Return the active time that XINFO reports, or None to leave it out."""
        return consumer.last_active_ms


GROUP_RULES: Final = GroupRules()


def counted_lag(stream: Stream, group: Group) -> int | None:
    """Return the number of entries ever added that the group has not read, or None if unknown."""
    if not stream.added:
        return 0
    read = group.read
    if read is None or group.last <= last_gap(stream):
        read = entries_until(stream, group.last)
    return None if read is None else stream.added - read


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
