"""Streams: the value, with its groups of consumers, as Redis 7 has them.

Nothing in it changes: entries, what is pending in a group and what of that a consumer has are
sequences that share their parts with what was there before. An id is a pair of numbers of 64 bits.

The commands are in `stream_commands` and `stream_groups`; `image_loader` makes the values of an
image.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby, pairwise
from typing import Any, Final, NamedTuple, TypeAlias

from raftkv.errors import CommandError
from raftkv.kv.algorithms import persistent_list
from raftkv.kv.state.collection import WRONG_TYPE, Collection, Part
from raftkv.kv.state.keyspace import Entry

Id: TypeAlias = tuple[int, int]
# Milliseconds, number, and field and value in turn.
StreamEntry: TypeAlias = tuple[int, int, tuple[bytes, ...]]

LOWEST: Final[Id] = (0, 0)
HIGHEST: Final[Id] = ((1 << 64) - 1, (1 << 64) - 1)

# What an entry counts for, and each word of it besides its bytes; what a pending one adds.
_ENTRY_BYTES: Final = 160
_WORD_BYTES: Final = 41
_PENDING_BYTES: Final = 60
_NAME_BYTES: Final = 300
_PART_ITEMS: Final = 256

# First field of the items in an image that are no entries; part of its format. An entry
# begins with a number.
_ENTRY: Final = ""
_HEAD: Final = "stream"
_GROUP: Final = "group"
_CONSUMER: Final = "consumer"
_PENDING: Final = "pending"


def _kind_of(item: Any) -> str:
    """Return what an item of an image is."""
    kind, *_ = item
    return _ENTRY if type(kind) is int else kind


def _bytes_of(fields: tuple[bytes, ...]) -> int:
    """Return what fields and values count for."""
    return sum(map(len, fields)) + _WORD_BYTES * len(fields)


class Delivery(NamedTuple):
    """An entry that a consumer got and has not acknowledged."""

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
    """One reader of a group.

    Attributes:
        seen_ms: Log time of its last command.
        pending: Ids of what it has not acknowledged, ascending.
    """

    seen_ms: int
    pending: persistent_list.Node


class Group(NamedTuple):
    """Consumers that share the entries of a stream.

    Attributes:
        last: Id of the last entry that any of them got.
        read: How many entries they got, counted from the first ever; None if unknown.
        pending: A `Delivery` for each entry that is not acknowledged, ascending.
        consumers: By name; never changed once it can be seen.
        name_bytes: Of the names of all consumers.
    """

    last: Id
    read: int | None
    pending: persistent_list.Node
    consumers: dict[bytes, Consumer]
    name_bytes: int = 0

    @property
    def size(self) -> int:
        """Number of items that it has in an image."""
        return 1 + len(self.consumers) + persistent_list.size_of(self.pending)

    @property
    def weight(self) -> int:
        """What it counts for."""
        names = _NAME_BYTES * (1 + len(self.consumers)) + self.name_bytes
        return names + _PENDING_BYTES * persistent_list.size_of(self.pending)

    def deliveries(self, ids: Iterable[Id]) -> dict[Id, Delivery]:
        """Return those of some entries that are pending, by id."""
        return persistent_list.starting_with(self.pending, ids)

    def with_seen(self, name: bytes, now_ms: int) -> Group:
        """Return the group with a consumer that has just been heard of."""
        before = self.consumers.get(name)
        seen = Consumer(now_ms, [] if before is None else before.pending)
        return self._replace(
            consumers={**self.consumers, name: seen},
            name_bytes=self.name_bytes + (len(name) if before is None else 0),
        )

    def without_consumer(self, name: bytes, update: persistent_list.Update) -> Group:
        """Return the group after a consumer has left, with what it had not acknowledged."""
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
        """Return the group with other pending entries.

        Args:
            gone: Different pending entries.
            added: Entries that are not pending, or are gone, for consumers that the group has.
            update: Changes a sequence; called once for the group and once for each consumer.
        """
        if not gone and not added:
            return self
        lost, got = _ids_by_consumer(gone), _ids_by_consumer(added)
        consumers = self.consumers.copy()
        for name in lost.keys() | got.keys():
            seen_ms, owned = consumers[name]
            consumers[name] = Consumer(seen_ms, update(owned, lost[name], got[name]))
        return self._replace(pending=update(self.pending, gone, added), consumers=consumers)

    def with_loaded_consumers(self, seen: list[tuple[bytes, int]]) -> Group:
        """Return the group with consumers of an image; uses it up.

        Raises:
            ValueError: One of them is there already.
        """
        before = len(self.consumers)
        self.consumers.update((name, Consumer(seen_ms, [])) for name, seen_ms in seen)
        if len(self.consumers) != before + len(seen):
            raise ValueError("a consumer is twice in a group")
        return self._replace(name_bytes=self.name_bytes + sum(len(name) for name, _ in seen))

    def with_loaded_deliveries(self, deliveries: list[Delivery]) -> Group:
        """Return the group with what is pending in an image; uses it up.

        Raises:
            ValueError: It is out of order, or its consumer is not there.
        """
        consumers, pending = self.consumers, persistent_list.size_of(self.pending)
        last = persistent_list.part(self.pending, pending - 1, pending) if pending else []
        if any(one[:2] >= other[:2] for one, other in pairwise(last + deliveries)):
            raise ValueError("what is pending in a group is not in order")
        owned = _ids_by_consumer(deliveries)
        if not consumers.keys() >= owned.keys():
            raise ValueError("an entry is pending for a consumer that is not there")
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
    """Entries in the order of their ids; `root` is a sequence of them.

    Attributes:
        last: Id of the last entry ever added, or what XSETID said.
        added: How many entries were ever added.
        removed: Highest id of an entry that XDEL removed.
        groups: By name; never changed once it can be seen.
        group_items: Number of items that all groups have in an image.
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
        """See `Collection`."""
        return cls([], 0)

    @property
    def length(self) -> int:
        """Number of entries."""
        return persistent_list.size_of(self.root)

    @property
    def first(self) -> Id:
        """Id of the first entry, which has to exist."""
        ms, number, _ = persistent_list.element_at(self.root, 0)
        return ms, number

    @property
    def size(self) -> int:
        """See `Collection`; what `elements` yields, of which the first is always there."""
        return 1 + self.length + self.group_items

    @property
    def encoding(self) -> bytes:
        """See `Collection`."""
        return b"stream"

    def changed(self, **fields: Any) -> Stream:
        """Return the stream with some fields changed, by the names of its attributes."""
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
        """Return the stream with a group, or without it."""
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
        """Return the stream with an entry behind all others."""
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
        """Return the stream without some different entries that it has."""
        return self.changed(
            root=persistent_list.updated(self.root, entries, ()),
            content_bytes=self.content_bytes - sum(_bytes_of(entry[2]) for entry in entries),
            removed=max(self.removed, *(entry[:2] for entry in entries)),
        )

    def rank_of(self, id_: Id) -> int:
        """Return how many entries are before an id."""
        return persistent_list.rank_of(self.root, id_)

    def part(self, first: int, end: int) -> list[StreamEntry]:
        """Return the entries from `first` to `end - 1`."""
        return persistent_list.part(self.root, first, end) if first < end else []

    def entries(self, ids: Iterable[Id]) -> dict[Id, StreamEntry]:
        """Return those of some entries that it has, by id."""
        return persistent_list.starting_with(self.root, ids)

    def roots(self) -> tuple[object, ...]:
        """See `Collection`."""
        owned = (one.pending for group in self.groups.values() for one in group.consumers.values())
        return (self.root, *(group.pending for group in self.groups.values()), *owned)

    # ------------------------------------------------------------ images

    def elements(self) -> Iterator[Part]:
        """See `Collection`; entries as they are, and other items, which begin with their kind."""
        yield [(_HEAD, *self.last, self.added, *self.removed)]
        yield from persistent_list.leaves(self.root)
        for name, group in sorted(self.groups.items()):
            yield [(_GROUP, name, *group.last, group.read)]
            names = sorted(group.consumers)
            for start in range(0, len(names), _PART_ITEMS):
                yield [
                    (_CONSUMER, one, group.consumers[one].seen_ms)
                    for one in names[start : start + _PART_ITEMS]
                ]
            for leaf in persistent_list.leaves(group.pending):
                yield [(_PENDING, *one) for one in leaf]

    @staticmethod
    def bytes_in(element: Part) -> int:
        """See `Collection`."""
        (item,) = element
        return sum(map(len, item[2])) if type(item[0]) is int else 0

    def extended(self, part: Part) -> Stream:
        """See `Collection`; changes the stream itself, which may have any number of groups."""
        for kind, run in groupby(part, _kind_of):
            items = list(run)
            if kind == _ENTRY:
                self._add_entries([(ms, number, tuple(words)) for ms, number, words in items])
            elif kind == _HEAD:
                ((_, last_ms, last_number, self.added, removed_ms, removed_number),) = items
                self.last, self.removed = (last_ms, last_number), (removed_ms, removed_number)
            elif kind == _GROUP:
                for _, name, last_ms, last_number, read in items:
                    if name in self.groups:
                        raise ValueError("a group is twice in a stream")
                    self._add_group(name, Group((last_ms, last_number), read, [], {}))
            elif kind in (_CONSUMER, _PENDING) and self.groups:
                # They belong to the group that came last.
                name, group = self.groups.popitem()
                self.content_bytes -= len(name) + group.weight
                self.group_items -= group.size
                if kind == _CONSUMER:
                    group = group.with_loaded_consumers([(one, seen) for _, one, seen in items])
                else:
                    group = group.with_loaded_deliveries([Delivery(*one) for _, *one in items])
                self._add_group(name, group)
            else:
                raise ValueError("an item of a stream that is of no kind, or misplaced")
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
    """Return the value of a stream's entry; None where there is no key.

    Raises:
        CommandError: The key holds another type.
    """
    if entry is None:
        return None
    value = entry[0]
    if type(value) is not Stream:
        raise CommandError(WRONG_TYPE)
    return value
