"""The stream type, and the edits that revert its changes.

Values are immutable. The entries are a persistent sequence that shares structure with earlier
versions. Each method that serves a command returns the new stream together with its edit, which is
None if the history should keep the previous stream whole.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import groupby
from typing import Any, Final

from raftkv.errors import CommandError
from raftkv.kv.algorithms import persistent_dict, persistent_list
from raftkv.kv.commands.streams.group_value import Consumer, Delivery, Group
from raftkv.kv.commands.streams.packing import (
    LOWEST,
    Id,
    Packed,
    StreamEntry,
    bound_after,
    bytes_of,
    pack,
    prefix_of,
    unpack,
    unpack_all,
)
from raftkv.kv.state.collection import WRONG_TYPE, Collection, Part
from raftkv.kv.state.entries import VALUE, Entry
from raftkv.kv.state.history.edits import Edit, is_worth_an_edit

type Edited = "tuple[Stream, Edit | None]"

# Accounted memory overhead per entry.
_ENTRY_BYTES: Final = 160
_PART_ITEMS: Final = 256

# Tags of the items in a snapshot; part of its format. Entries have no tag: they start with a
# number.
_ENTRY: Final = ""
_HEAD: Final = "stream"
_GROUP: Final = "group"
_CONSUMER: Final = "consumer"
_PENDING: Final = "pending"

# Kinds of edit, named after the change that they revert; part of the snapshot format.
_ADDED: Final = 0
_REMOVED: Final = 1
_HEAD_SET: Final = 2
_GROUP_CREATED: Final = 3
_GROUP_CHANGED: Final = 4
_SEVERAL: Final = 5


def _kind_of(item: Any) -> str:
    """Return the tag that identifies the kind of a stream item in a snapshot."""
    kind, *_ = item
    return _ENTRY if type(kind) is int else kind


def _pack_all(items: Iterable[Sequence[Any]]) -> tuple[list[Packed], list[int]]:
    """Pack entries from a snapshot or an edit; also return the accounted sizes of their fields."""
    packed, sizes = [], []
    for ms, number, fields in items:
        size = bytes_of(fields)
        packed.append(pack((ms, number, tuple(fields)), size))
        sizes.append(size)
    return packed, sizes


def _deliveries_of(items: list[Any]) -> list[Delivery]:
    """Convert pending entries from a snapshot; those of one consumer share its name."""
    names: dict[bytes, bytes] = {}
    return [
        Delivery(ms, number, names.setdefault(name, name), since_ms, times)
        for _, ms, number, name, since_ms, times in items
    ]


class Stream(Collection):
    """A Redis stream; `root` is a sequence of packed entries in id order.

    Attributes:
        last: Id of the last entry ever added, or the id set by XSETID.
        added: Number of entries ever added.
        removed: Highest id that XDEL has removed.
        groups: Consumer groups by name; never mutated once the stream is visible.
        length: Number of entries.
        size: Number of items in a snapshot: the header, the entries and those of the groups.
        widest: No entry's fields have a larger accounted size. It is not stored, and no result
            depends on it.
    """

    __slots__ = ("_loaded_group", "added", "groups", "last", "length", "removed", "size", "widest")

    type_name = "stream"
    type_code = 6
    width = 1
    overhead_bytes = _ENTRY_BYTES
    # Name of the group that `extended` added last.
    _loaded_group: bytes

    def __init__(
        self,
        root: persistent_list.Node,
        content_bytes: int,
        length: int,
        size: int,
        last: Id,
        added: int,
        removed: Id,
        groups: Mapping[bytes, Group],
        widest: int,
    ) -> None:
        self.root = root
        self.content_bytes = content_bytes
        self.length = length
        self.size = size
        self.last = last
        self.added = added
        self.removed = removed
        self.groups = groups
        self.widest = widest

    @classmethod
    def empty(cls) -> Stream:
        return cls.of(LOWEST, 0, LOWEST, {})

    @classmethod
    def of(cls, last: Id, added: int, removed: Id, groups: dict[bytes, Group]) -> Stream:
        """Return a stream without entries."""
        content = sum(len(name) + group.weight for name, group in groups.items())
        size = 1 + sum(group.size for group in groups.values())
        by_name = persistent_dict.updated({}, groups)
        return cls([], content, 0, size, last, added, removed, by_name, 0)

    @property
    def encoding(self) -> bytes:
        return b"stream"

    def bytes_of_any(self, count: int) -> int:
        return min(self.content_bytes, count * self.widest)

    def roots(self) -> tuple[object, ...]:
        roots = [self.root]
        for group in persistent_dict.values(self.groups):
            roots.append(group.pending)
            if group.time_index is not None:
                roots.append(group.time_index)
            roots += [one.pending for one in persistent_dict.values(group.consumers)]
        return tuple(roots)

    # --------------------------------------------------------- reading

    @property
    def first(self) -> Id:
        """Id of the first entry. The stream must not be empty."""
        return unpack(persistent_list.element_at(self.root, 0))[:2]

    def has_released(self) -> bool:
        """Whether any group has a released entry."""
        return any(group.count_released() for group in persistent_dict.values(self.groups))

    def rank_of(self, id_: Id) -> int:
        """Return the number of entries before `id_`."""
        return persistent_list.rank_of(self.root, prefix_of(id_))

    def rank_after(self, id_: Id) -> int:
        """Return the number of entries up to and including `id_`."""
        return persistent_list.rank_of(self.root, bound_after(id_))

    def part(self, first: int, end: int) -> list[StreamEntry]:
        """Return the entries from `first` to `end - 1`."""
        return unpack_all(persistent_list.part(self.root, first, end)) if first < end else []

    def page(self, first: int, max_count: int) -> list[StreamEntry]:
        """Return up to `max_count` entries from position `first`; 0 means all."""
        return self.part(first, min(first + max_count, self.length) if max_count else self.length)

    def find(self, ids: Sequence[Id]) -> list[Packed]:
        """Return the existing entries among `ids`, ascending and still packed."""
        if len(ids) == 1:
            prefix = prefix_of(ids[0])
            found = persistent_list.first_from(self.root, prefix)
            return [found] if found and found.startswith(prefix) else []
        return list(persistent_list.starting_with(self.root, map(prefix_of, ids)).values())

    def entries(self, ids: Sequence[Id]) -> dict[Id, StreamEntry]:
        """Return the existing entries among `ids`, keyed by id."""
        return {entry[:2]: entry for entry in unpack_all(self.find(ids))}

    # --------------------------------------------------------- changing entries

    def with_entry(self, id_: Id, fields: tuple[bytes, ...]) -> Edited:
        """Append an entry."""
        length, size = self.length, bytes_of(fields)
        entry = pack((id_[0], id_[1], fields), size)
        root = persistent_list.replaced(self.root, length, length, [entry])
        longer = Stream(
            root, self.content_bytes + size, length + 1, self.size + 1,
            id_, self.added + 1, self.removed, self.groups, max(self.widest, size),
        )  # fmt: skip
        return longer, (_ADDED, self.last)

    def without_first(self, count: int) -> Edited:
        """Remove the oldest entries."""
        root = persistent_list.replaced(self.root, 0, count, [])
        return self._without(persistent_list.part(self.root, 0, count), root, self.removed)

    def without(self, gone: list[Packed]) -> Edited:
        """Remove the entries that `find` returned, at least one."""
        root = persistent_list.updated(self.root, gone, ())
        return self._without(gone, root, max(self.removed, unpack(gone[-1])[:2]))

    def without_trimmed(self, gone: list[Packed]) -> Edited:
        """Like `without`, but the highest deleted id stays, as after any trimming."""
        return self._without(gone, persistent_list.updated(self.root, gone, ()), self.removed)

    def _without(self, gone: list[Packed], root: persistent_list.Node, removed: Id) -> Edited:
        count, size = len(gone), 0
        kept = unpack_all(gone) if is_worth_an_edit(count, self.size) else None
        for _, _, fields in kept or map(unpack, gone):
            size += bytes_of(fields)
        shorter = Stream(
            root, self.content_bytes - size, self.length - count, self.size - count,
            self.last, self.added, removed, self.groups, self.widest,
        )  # fmt: skip
        return shorter, (_REMOVED, self.removed, kept) if kept else None

    def with_head(self, last: Id, added: int, removed: Id) -> Edited:
        """Set the attributes of these names."""
        changed = Stream(
            self.root, self.content_bytes, self.length, self.size,
            last, added, removed, self.groups, self.widest,
        )  # fmt: skip
        return changed, (_HEAD_SET, self.last, self.added, self.removed)

    # --------------------------------------------------------- changing groups

    def with_new_group(self, name: bytes, group: Group) -> Edited:
        """Add a group."""
        return self._with_group(name, group), (_GROUP_CREATED, name)

    def with_group(
        self,
        name: bytes,
        group: Group | None,
        consumers: Sequence[bytes],
        gone: Sequence[Delivery],
        added: Sequence[Delivery],
    ) -> Edited:
        """Replace an existing group. The last three arguments are those of `Group.edit`."""
        changed = self._with_group(name, group)
        count = len(consumers) + max(len(gone), len(added))
        if not is_worth_an_edit(count, max(self.size, changed.size)):
            return changed, None
        return changed, (_GROUP_CHANGED, name, self.groups[name].edit(consumers, gone, added))

    def with_equal_groups(self, groups: dict[bytes, Group]) -> Stream:
        """Replace all groups by others with the same names, sizes and weights."""
        return Stream(
            self.root, self.content_bytes, self.length, self.size, self.last, self.added,
            self.removed, persistent_dict.updated({}, groups), self.widest,
        )  # fmt: skip

    def without_group(self, name: bytes) -> Edited:
        """Remove a group."""
        group = self.groups[name]
        if not is_worth_an_edit(group.size, self.size):
            return self._with_group(name, None), None
        pending = persistent_list.part(group.pending, 0, persistent_list.size_of(group.pending))
        return self.with_group(name, None, sorted(group.consumers), pending, ())

    def without_pending(self, pending: Mapping[bytes, Sequence[Delivery]]) -> Edited:
        """Remove pending entries, which are listed by group."""
        stream, edits = self, []
        for name, gone in pending.items():
            group = stream.groups[name].updated(gone, (), persistent_list.updated)
            stream, edit = stream.with_group(name, group, (), gone, ())
            edits.append(edit)
        count = sum(map(len, pending.values()))
        return stream, joined(edits) if is_worth_an_edit(count, self.size) else None

    def _with_group(self, name: bytes, group: Group | None) -> Stream:
        """Return the stream with group `name` set, or removed if `group` is None."""
        groups, content, size = self.groups, self.content_bytes, self.size
        before = groups.get(name)
        if before is not None:
            content -= len(name) + before.weight
            size -= before.size
        if group is None:
            groups = groups if before is None else persistent_dict.without(groups, name)
        else:
            groups = persistent_dict.updated(groups, {name: group})
            content += len(name) + group.weight
            size += group.size
        return Stream(
            self.root, content, self.length, size,
            self.last, self.added, self.removed, groups, self.widest,
        )  # fmt: skip

    # --------------------------------------------------------- edits

    def reverted(self, edit: Edit) -> Stream:
        kind, *operands = edit
        if kind == _ADDED:
            # If XADD also trimmed the stream, that edit follows.
            last, *trimming = operands
            longer = self.reverted(trimming) if trimming else self
            shorter, _ = longer.without(longer.find([self.last]))
            return shorter.with_head(tuple(last), self.added - 1, self.removed)[0]
        if kind == _REMOVED:
            removed, entries = operands
            packed, sizes = _pack_all(entries)
            return Stream(
                persistent_list.updated(self.root, (), packed), self.content_bytes + sum(sizes),
                self.length + len(packed), self.size + len(packed),
                self.last, self.added, tuple(removed), self.groups, max([self.widest, *sizes]),
            )  # fmt: skip
        if kind == _HEAD_SET:
            last, added, removed = operands
            return self.with_head(tuple(last), added, tuple(removed))[0]
        if kind == _GROUP_CREATED:
            return self._with_group(operands[0], None)
        if kind == _SEVERAL:
            earlier = self
            for one in reversed(operands):
                earlier = earlier.reverted(one)
            return earlier
        name, group_edit = operands
        group = self.groups.get(name) or Group.of(LOWEST, None, [], {})
        return self._with_group(name, group.reverted(group_edit))

    # --------------------------------------------------------- snapshots

    def elements(self) -> Iterator[Part]:
        """Yield the header, the entries and the groups.

        Items other than entries start with a tag.
        """
        yield [(_HEAD, *self.last, self.added, *self.removed)]
        yield from map(unpack_all, persistent_list.leaves(self.root))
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
    def bytes_in(items: Part) -> int:
        return sum([len(one) for item in items if type(item[0]) is int for one in item[2]])

    def extended(self, part: Part) -> Stream:
        """Add items loaded from a snapshot in place, to avoid copying a large number of groups."""
        for kind, run in groupby(part, _kind_of):
            items = list(run)
            if kind == _ENTRY:
                self._add_entries(*_pack_all(items))
            elif kind == _HEAD:
                ((_, last_ms, last_number, self.added, removed_ms, removed_number),) = items
                self.last, self.removed = (last_ms, last_number), (removed_ms, removed_number)
            elif kind == _GROUP:
                for _, name, last_ms, last_number, read in items:
                    if name in self.groups:
                        raise ValueError("duplicate consumer group in a stream")
                    self._add_group(name, Group.of((last_ms, last_number), read, [], {}))
            elif kind in (_CONSUMER, _PENDING) and self.groups:
                # These items belong to the most recently loaded group.
                name = self._loaded_group
                group = self.groups[name]
                self.content_bytes -= len(name) + group.weight
                self.size -= group.size
                if kind == _CONSUMER:
                    group = group.with_loaded_consumers(
                        [(one, Consumer(seen, [], *active)) for _, one, seen, *active in items]
                    )
                else:
                    group = group.with_loaded_deliveries(_deliveries_of(items))
                self._add_group(name, group)
            else:
                raise ValueError("unknown or misplaced item in a stream")
        return self

    def _add_entries(self, entries: list[Packed], sizes: list[int]) -> None:
        self.root = persistent_list.replaced(self.root, self.length, self.length, entries)
        self.content_bytes += sum(sizes)
        self.widest = max([self.widest, *sizes])
        self.length += len(entries)
        self.size += len(entries)

    def _add_group(self, name: bytes, group: Group) -> None:
        self.groups = persistent_dict.grown(self.groups, {name: group})
        self._loaded_group = name
        self.content_bytes += len(name) + group.weight
        self.size += group.size


def joined(edits: Sequence[Edit | None]) -> Edit | None:
    """Return one edit for successive changes of a stream; None if any of them has none."""
    if None in edits:
        return None
    return edits[0] if len(edits) == 1 else (_SEVERAL, *edits)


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
