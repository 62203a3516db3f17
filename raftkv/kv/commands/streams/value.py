"""The stream type, including consumer groups, as in Redis 7.

Values are immutable. The entries and the pending entry lists of groups and consumers are persistent
sequences that share structure with earlier versions. An id is a pair of 64-bit numbers.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby, pairwise
from typing import Any, Final, NamedTuple, TypeAlias

from raftkv.errors import CommandError
from raftkv.kv.algorithms import persistent_list
from raftkv.kv.state.collection import WRONG_TYPE, Collection, Part
from raftkv.kv.state.entries import VALUE, Entry

Id: TypeAlias = tuple[int, int]
# Milliseconds, sequence number, and alternating fields and values.
StreamEntry: TypeAlias = tuple[int, int, tuple[bytes, ...]]

LOWEST: Final[Id] = (0, 0)
HIGHEST: Final[Id] = ((1 << 64) - 1, (1 << 64) - 1)

# The active time of a consumer that has not taken any entry.
NEVER: Final = -1

# Accounted memory overhead per entry, per field or value, per pending entry and per name.
_ENTRY_BYTES: Final = 160
_ITEM_BYTES: Final = 41
_PENDING_BYTES: Final = 60
_NAME_BYTES: Final = 300
_PART_ITEMS: Final = 256

# Tags of the items in a snapshot; part of its format. Entries have no tag: they start with a
# number.
_ENTRY: Final = ""
_HEAD: Final = "stream"
_GROUP: Final = "group"
_CONSUMER: Final = "consumer"
_PENDING: Final = "pending"


def _kind_of(item: Any) -> str:
    """Return the tag that identifies the kind of a stream item in a snapshot."""
    kind, *_ = item
    return _ENTRY if type(kind) is int else kind


def _bytes_of(fields: tuple[bytes, ...]) -> int:
    """Return the accounted memory of an entry's fields and values."""
    return sum(map(len, fields)) + _ITEM_BYTES * len(fields)


class Delivery(NamedTuple):
    """A pending entry: delivered to a consumer but not acknowledged."""

    ms: int
    number: int
    consumer: bytes
    since_ms: int
    times: int


def _ids_by_consumer(deliveries: Iterable[Delivery]) -> defaultdict[bytes, list[Id]]:
    ids: defaultdict[bytes, list[Id]] = defaultdict(list)
    for one in deliveries:
        ids[one.consumer].append(one[:2])
    return ids


class Consumer(NamedTuple):
    """A consumer in a group.

    Attributes:
        seen_ms: Log time of its last command.
        pending: Ids of its unacknowledged entries, ascending.
        active_ms: Log time at which it last took an entry, or `NEVER`. None if that was not
            recorded, as before cluster version 4.
    """

    seen_ms: int
    pending: persistent_list.Node
    active_ms: int | None = None

    @property
    def last_active_ms(self) -> int:
        """When the consumer last took an entry, or its seen time if that is unknown."""
        return self.seen_ms if self.active_ms is None else self.active_ms

    @property
    def times(self) -> tuple[int, ...]:
        """The consumer's seen and active times, as stored in a snapshot."""
        return (self.seen_ms,) if self.active_ms is None else (self.seen_ms, self.active_ms)


class Group(NamedTuple):
    """A consumer group.

    Attributes:
        last: Id of the last entry delivered to any consumer.
        read: Entries delivered, counted from the stream's first entry ever; None if unknown.
        pending: A `Delivery` for each unacknowledged entry, ascending.
        consumers: Consumers by name; never mutated once the group is visible.
        name_bytes: Total length of the consumer names.
    """

    last: Id
    read: int | None
    pending: persistent_list.Node
    consumers: dict[bytes, Consumer]
    name_bytes: int = 0

    @property
    def size(self) -> int:
        """Number of items that this group occupies in a snapshot."""
        return 1 + len(self.consumers) + persistent_list.size_of(self.pending)

    @property
    def weight(self) -> int:
        """Accounted memory in bytes."""
        names = _NAME_BYTES * (1 + len(self.consumers)) + self.name_bytes
        return names + _PENDING_BYTES * persistent_list.size_of(self.pending)

    def deliveries(self, ids: Iterable[Id]) -> dict[Id, Delivery]:
        """Return the pending entries among `ids`, keyed by id."""
        return persistent_list.starting_with(self.pending, ids)

    def with_seen(self, name: bytes, now_ms: int, active_ms: int | None) -> Group:
        """Return the group with a consumer's times set, creating the consumer if needed."""
        before = self.consumers.get(name)
        seen = Consumer(now_ms, [] if before is None else before.pending, active_ms)
        return self._replace(
            consumers={**self.consumers, name: seen},
            name_bytes=self.name_bytes + (len(name) if before is None else 0),
        )

    def without_consumer(self, name: bytes, update: persistent_list.Update) -> Group:
        """Return the group without a consumer and its pending entries."""
        others = self.consumers.copy()
        owned = others.pop(name).pending
        gone = self.deliveries(id_ for leaf in persistent_list.leaves(owned) for id_ in leaf)
        return self._replace(
            pending=update(self.pending, list(gone.values()), ()),
            consumers=others,
            name_bytes=self.name_bytes - len(name),
        )

    def updated(
        self, gone: Sequence[Delivery], added: Sequence[Delivery], update: persistent_list.Update
    ) -> Group:
        """Return the group with pending entries removed and added.

        Args:
            gone: Distinct pending entries to remove.
            added: Entries to add, for existing consumers. Each is in `gone` or not pending.
            update: Updates a sequence; called once for the group and once per consumer.
        """
        if not gone and not added:
            return self
        lost, got = _ids_by_consumer(gone), _ids_by_consumer(added)
        consumers = self.consumers.copy()
        for name in lost.keys() | got.keys():
            seen_ms, owned, active_ms = consumers[name]
            consumers[name] = Consumer(seen_ms, update(owned, lost[name], got[name]), active_ms)
        return self._replace(pending=update(self.pending, gone, added), consumers=consumers)

    def with_loaded_consumers(self, seen: list[tuple[bytes, Consumer]]) -> Group:
        """Return the group with consumers from a snapshot added. Invalidates `self`.

        Raises:
            ValueError: A consumer is a duplicate.
        """
        before = len(self.consumers)
        self.consumers.update(seen)
        if len(self.consumers) != before + len(seen):
            raise ValueError("duplicate consumer in a group")
        return self._replace(name_bytes=self.name_bytes + sum(len(name) for name, _ in seen))

    def with_loaded_deliveries(self, deliveries: list[Delivery]) -> Group:
        """Return the group with pending entries from a snapshot added. Invalidates `self`.

        Raises:
            ValueError: The entries are out of order, or name an unknown consumer.
        """
        consumers, pending = self.consumers, persistent_list.size_of(self.pending)
        last = persistent_list.part(self.pending, pending - 1, pending) if pending else []
        if any(one[:2] >= other[:2] for one, other in pairwise(last + deliveries)):
            raise ValueError("the pending entries of a group are out of order")
        owned = _ids_by_consumer(deliveries)
        if not consumers.keys() >= owned.keys():
            raise ValueError("a pending entry belongs to an unknown consumer")
        for name, ids in owned.items():
            held = consumers[name].pending
            end = persistent_list.size_of(held)
            consumers[name] = consumers[name]._replace(
                pending=persistent_list.replaced(held, end, end, ids)
            )
        return self._replace(
            pending=persistent_list.replaced(self.pending, pending, pending, deliveries)
        )


class Stream(Collection):
    """A Redis stream; `root` is a sequence of entries in id order.

    Attributes:
        last: Id of the last entry ever added, or the id set by XSETID.
        added: Number of entries ever added.
        removed: Highest id that XDEL has removed.
        groups: Consumer groups by name; never mutated once the stream is visible.
        group_items: Total number of snapshot items of the groups.
    """

    __slots__ = ("added", "group_items", "groups", "last", "removed")

    type_name = "stream"
    type_code = 6
    width = 1
    overhead_bytes = _ENTRY_BYTES

    def __init__(
        self,
        root: persistent_list.Node,
        content_bytes: int,
        last: Id = LOWEST,
        added: int = 0,
        removed: Id = LOWEST,
        groups: dict[bytes, Group] | None = None,
        group_items: int = 0,
    ) -> None:
        super().__init__(root, content_bytes)
        self.last = last
        self.added = added
        self.removed = removed
        self.groups = groups or {}
        self.group_items = group_items

    @classmethod
    def empty(cls) -> Stream:
        return cls([], 0)

    @property
    def length(self) -> int:
        """Number of entries."""
        return persistent_list.size_of(self.root)

    @property
    def first(self) -> Id:
        """Id of the first entry. The stream must not be empty."""
        ms, number, _ = persistent_list.element_at(self.root, 0)
        return ms, number

    @property
    def size(self) -> int:
        """Number of items that the stream occupies in a snapshot; at least 1, for the header."""
        return 1 + self.length + self.group_items

    @property
    def encoding(self) -> bytes:
        return b"stream"

    def changed(self, **fields: Any) -> Stream:
        """Return a copy with the given attributes replaced."""
        return Stream(
            fields.get("root", self.root),
            fields.get("content_bytes", self.content_bytes),
            fields.get("last", self.last),
            fields.get("added", self.added),
            fields.get("removed", self.removed),
            fields.get("groups", self.groups),
            fields.get("group_items", self.group_items),
        )

    def with_group(self, name: bytes, group: Group | None) -> Stream:
        """Return the stream with group `name` set, or removed if `group` is None."""
        groups = self.groups.copy()
        before = groups.pop(name, None)
        content, items = self.content_bytes, self.group_items
        if before is not None:
            content -= len(name) + before.weight
            items -= before.size
        if group is not None:
            groups[name] = group
            content += len(name) + group.weight
            items += group.size
        return self.changed(groups=groups, content_bytes=content, group_items=items)

    def with_entry(self, id_: Id, fields: tuple[bytes, ...]) -> Stream:
        """Return the stream with an entry appended."""
        length = self.length
        root = persistent_list.replaced(self.root, length, length, [(*id_, fields)])
        content = self.content_bytes + _bytes_of(fields)
        return self.changed(root=root, content_bytes=content, last=id_, added=self.added + 1)

    def without_ranks(self, first: int, end: int) -> Stream:
        """Return the stream without the entries from `first` to `end - 1`."""
        gone = sum(_bytes_of(entry[2]) for entry in self.part(first, end))
        root = persistent_list.replaced(self.root, first, end, [])
        return self.changed(root=root, content_bytes=self.content_bytes - gone)

    def without(self, entries: list[StreamEntry]) -> Stream:
        """Return the stream without `entries`, which must be distinct and present."""
        return self.changed(
            root=persistent_list.updated(self.root, entries, ()),
            content_bytes=self.content_bytes - sum(_bytes_of(entry[2]) for entry in entries),
            removed=max(self.removed, *(entry[:2] for entry in entries)),
        )

    def rank_of(self, id_: Id) -> int:
        """Return the number of entries before `id_`."""
        return persistent_list.rank_of(self.root, id_)

    def part(self, first: int, end: int) -> list[StreamEntry]:
        """Return the entries from `first` to `end - 1`."""
        return persistent_list.part(self.root, first, end) if first < end else []

    def entries(self, ids: Iterable[Id]) -> dict[Id, StreamEntry]:
        """Return the existing stream entries among `ids`, keyed by id."""
        return persistent_list.starting_with(self.root, ids)

    def roots(self) -> tuple[object, ...]:
        owned = (one.pending for group in self.groups.values() for one in group.consumers.values())
        return (self.root, *(group.pending for group in self.groups.values()), *owned)

    # --------------------------------------------------------- snapshots

    def elements(self) -> Iterator[Part]:
        """Yield the header, the entries and the groups.

        Items other than entries start with a tag.
        """
        yield [(_HEAD, *self.last, self.added, *self.removed)]
        yield from persistent_list.leaves(self.root)
        for name, group in sorted(self.groups.items()):
            yield [(_GROUP, name, *group.last, group.read)]
            names = sorted(group.consumers)
            for start in range(0, len(names), _PART_ITEMS):
                yield [
                    (_CONSUMER, one, *group.consumers[one].times)
                    for one in names[start : start + _PART_ITEMS]
                ]
            for leaf in persistent_list.leaves(group.pending):
                yield [(_PENDING, *one) for one in leaf]

    @staticmethod
    def bytes_in(element: Part) -> int:
        (item,) = element
        return sum(map(len, item[2])) if type(item[0]) is int else 0

    def extended(self, part: Part) -> Stream:
        """Add items loaded from a snapshot in place, to avoid copying a large number of groups."""
        for kind, run in groupby(part, _kind_of):
            items = list(run)
            if kind == _ENTRY:
                self._add_entries([(ms, number, tuple(fields)) for ms, number, fields in items])
            elif kind == _HEAD:
                ((_, last_ms, last_number, self.added, removed_ms, removed_number),) = items
                self.last, self.removed = (last_ms, last_number), (removed_ms, removed_number)
            elif kind == _GROUP:
                for _, name, last_ms, last_number, read in items:
                    if name in self.groups:
                        raise ValueError("duplicate consumer group in a stream")
                    self._add_group(name, Group((last_ms, last_number), read, [], {}))
            elif kind in (_CONSUMER, _PENDING) and self.groups:
                # These items belong to the most recently loaded group.
                name, group = self.groups.popitem()
                self.content_bytes -= len(name) + group.weight
                self.group_items -= group.size
                if kind == _CONSUMER:
                    group = group.with_loaded_consumers(
                        [(one, Consumer(seen, [], *active)) for _, one, seen, *active in items]
                    )
                else:
                    group = group.with_loaded_deliveries([Delivery(*one) for _, *one in items])
                self._add_group(name, group)
            else:
                raise ValueError("unknown or misplaced item in a stream")
        return self

    def _add_entries(self, entries: list[StreamEntry]) -> None:
        length = self.length
        self.root = persistent_list.replaced(self.root, length, length, entries)
        self.content_bytes += sum(_bytes_of(entry[2]) for entry in entries)

    def _add_group(self, name: bytes, group: Group) -> None:
        self.groups[name] = group
        self.content_bytes += len(name) + group.weight
        self.group_items += group.size


def stream_of(entry: Entry | None) -> Stream | None:
    """Return the stream in `entry`, or None if the key does not exist.

    Raises:
        CommandError: The key holds another type.
    """
    if entry is None:
        return None
    value = entry[VALUE]
    if type(value) is not Stream:
        raise CommandError(WRONG_TYPE)
    return value
