"""A consumer group with its consumers and pending entries, and the edits that revert its changes.

Groups are immutable. The consumers and all pending entry lists are persistent: they share
structure with earlier versions.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from itertools import pairwise
from operator import itemgetter
from typing import Any, Final, NamedTuple

from msgspec import Struct
from msgspec.structs import force_setattr, replace

from raftkv.kv.algorithms import persistent_dict, persistent_list
from raftkv.kv.algorithms.interruptible import in_order
from raftkv.kv.commands.streams.packing import Id

# The active time of a consumer that has not taken any entry.
NEVER: Final = -1
# The `since_ms` of the first released entry; part of the snapshot format. It lies so far back that
# a released entry passes any minimum idle time.
FIRST_RELEASED: Final = -(1 << 63)

# Accounted memory overhead per pending entry and per name.
_PENDING_BYTES: Final = 60
_NAME_BYTES: Final = 300

_id_of: Final = itemgetter(0, 1)
_time_and_id_of: Final = itemgetter(3, 0, 1)


class Delivery(NamedTuple):
    """A pending entry: delivered to a consumer but not acknowledged.

    An entry that XNACK has released belongs to no consumer. Its `consumer` is empty, and its
    `since_ms` counts up from `FIRST_RELEASED` in the order of release.
    """

    ms: int
    number: int
    consumer: bytes
    since_ms: int
    times: int

    @property
    def is_released(self) -> bool:
        return self.since_ms < 0

    @property
    def delivered_ms(self) -> int:
        """The delivery time as Redis reports and stores it: 0 for a released entry."""
        return max(self.since_ms, 0)


def _ids_by_consumer(deliveries: Iterable[Delivery]) -> dict[bytes, list[Id]]:
    ids: dict[bytes, list[Id]] = {}
    for ms, number, name, since_ms, _ in deliveries:
        if since_ms < 0:
            continue  # released
        if name in ids:
            ids[name].append((ms, number))
        else:
            ids[name] = [(ms, number)]
    return ids


class Consumer(Struct, frozen=True):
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


class Group(Struct, frozen=True):
    """A consumer group.

    Attributes:
        last: Id of the last entry delivered to any consumer.
        read: Entries delivered, counted from the stream's first entry ever; None if unknown.
        pending: A `Delivery` for each unacknowledged entry, ascending.
        consumers: Consumers by name; never mutated once the group is visible.
        size: Number of items that the group occupies in a snapshot.
        weight: Accounted memory in bytes.
        time_index: Caches `by_time`, and is kept up to date from its first call on. It is not
            stored, and no result depends on whether it exists.
    """

    last: Id
    read: int | None
    pending: persistent_list.Node
    consumers: Mapping[bytes, Consumer]
    size: int
    weight: int
    time_index: persistent_list.Node | None = None

    @classmethod
    def of(
        cls,
        last: Id,
        read: int | None,
        pending: persistent_list.Node,
        consumers: dict[bytes, Consumer],
    ) -> Group:
        """Return a group with its size and weight counted."""
        names, count = 1 + len(consumers), persistent_list.size_of(pending)
        weight = _NAME_BYTES * names + sum(map(len, consumers)) + _PENDING_BYTES * count
        return cls(
            last, read, pending, persistent_dict.updated({}, consumers), names + count, weight
        )

    def deliveries(self, ids: Iterable[Id]) -> dict[Id, Delivery]:
        """Return the pending entries among `ids`, keyed by id."""
        return persistent_list.starting_with(self.pending, ids)

    def own_name(self, name: bytes) -> bytes:
        """Return the object for a consumer's name that all its pending entries share."""
        return persistent_dict.own_key(self.consumers, name)

    def deliveries_of(self, name: bytes) -> list[Delivery]:
        """Return the pending entries of a consumer."""
        owned = persistent_list.leaves(self.consumers[name].pending)
        return list(self.deliveries(id_ for leaf in owned for id_ in leaf).values())

    def by_time(self) -> persistent_list.Node:
        """Return `(since_ms, ms, number)` for each pending entry, ascending."""
        index = self.time_index
        if index is None:
            leaves = persistent_list.leaves(self.pending)
            ordered = in_order([_time_and_id_of(one) for leaf in leaves for one in leaf])
            index = persistent_list.replaced([], 0, 0, ordered)
            force_setattr(self, "time_index", index)
        return index

    def count_released(self) -> int:
        """Return the number of released entries."""
        consumers = persistent_dict.values(self.consumers)
        owned = sum(persistent_list.size_of(one.pending) for one in consumers)
        return persistent_list.size_of(self.pending) - owned

    def released(self) -> list[Delivery]:
        """Return the released entries, in the order of release."""
        count = self.count_released()
        ids = [one[1:] for one in persistent_list.part(self.by_time(), 0, count)] if count else []
        held = self.deliveries(ids)
        return [held[id_] for id_ in ids]

    def next_release(self) -> int:
        """Return the `since_ms` that puts an entry after all released ones."""
        index = self.by_time()
        count = persistent_list.rank_of(index, (0,))
        return int(persistent_list.element_at(index, count - 1)[0]) + 1 if count else FIRST_RELEASED

    def moved(self, last: Id, read: int | None) -> Group:
        """Return the group at another position in its stream."""
        return Group(
            last, read, self.pending, self.consumers, self.size, self.weight, self.time_index
        )

    def with_seen(self, name: bytes, now_ms: int, active_ms: int | None) -> Group:
        """Return the group with a consumer's times set, creating the consumer if needed."""
        before, size, weight = self.consumers.get(name), self.size, self.weight
        if before is None:
            size, weight = size + 1, weight + _NAME_BYTES + len(name)
        after = Consumer(now_ms, [] if before is None else before.pending, active_ms)
        consumers = persistent_dict.updated(self.consumers, {name: after})
        return Group(self.last, self.read, self.pending, consumers, size, weight, self.time_index)

    def without_consumer(
        self, name: bytes, owned: Sequence[Delivery], update: persistent_list.Update
    ) -> Group:
        """Return the group without a consumer and its pending entries, which are `owned`."""
        others = persistent_dict.without(self.consumers, name)
        pending = update(self.pending, owned, ())
        count = persistent_list.size_of(pending)
        lost = self.size - 1 - len(self.consumers) - count
        weight = self.weight - _NAME_BYTES - len(name) - _PENDING_BYTES * lost
        index = self._time_index_after(owned, ())
        return Group(self.last, self.read, pending, others, 1 + len(others) + count, weight, index)

    def updated(
        self, gone: Sequence[Delivery], added: Sequence[Delivery], update: persistent_list.Update
    ) -> Group:
        """Return the group with pending entries removed and added.

        Args:
            gone: Distinct pending entries to remove.
            added: Entries to add, released or of existing consumers. Each is in `gone` or not
                pending.
            update: Updates a sequence; called once for the group and once per consumer.
        """
        if not gone and not added:
            return self
        consumers, changed = self.consumers, {}
        got = _ids_by_consumer(added) if added else {}
        if gone:
            for name, lost in _ids_by_consumer(gone).items():
                one = consumers[name]
                owned = update(one.pending, lost, got.pop(name, ()))
                changed[name] = Consumer(one.seen_ms, owned, one.active_ms)
        for name, ids in got.items():
            one = consumers[name]
            changed[name] = Consumer(one.seen_ms, update(one.pending, (), ids), one.active_ms)
        consumers = persistent_dict.updated(consumers, changed)
        grown = len(added) - len(gone)
        size, weight = self.size + grown, self.weight + _PENDING_BYTES * grown
        pending = update(self.pending, gone, added)
        index = self._time_index_after(gone, added)
        return Group(self.last, self.read, pending, consumers, size, weight, index)

    def _time_index_after(
        self, gone: Sequence[Delivery], added: Sequence[Delivery]
    ) -> persistent_list.Node | None:
        if self.time_index is None:
            return None
        return persistent_list.updated(
            self.time_index, [*map(_time_and_id_of, gone)], [*map(_time_and_id_of, added)]
        )

    # --------------------------------------------------------- edits

    def edit(
        self, names: Iterable[bytes], gone: Iterable[Delivery], added: Iterable[Delivery]
    ) -> tuple[Any, ...]:
        """Return the operands with which `reverted` restores this group after a change.

        Args:
            names: The consumers that the change may create, remove, or set the times of.
            gone: The pending entries that it removes or replaces.
            added: The pending entries that it adds.
        """
        seen: list[tuple[Any, ...]] = []
        for name in names:
            one = self.consumers.get(name)
            seen.append((name,) if one is None else (name, one.seen_ms, one.active_ms))
        # By consumer, so that a long name is not repeated for each entry.
        restored: dict[bytes, list[tuple[int, int, int, int]]] = {}
        for ms, number, name, since_ms, times in gone:
            restored.setdefault(name, []).append((ms, number, since_ms, times))
        return (self.last, self.read, seen, [*map(_id_of, added)], restored)

    def reverted(self, operands: Sequence[Any]) -> Group:
        """Return the group as it was before a change; `operands` are from `edit`."""
        (last_ms, last_number), read, seen, added, restored = operands
        group, update = self.moved((last_ms, last_number), read), persistent_list.updated
        for name, *times in seen:
            if times:
                group = group.with_seen(name, *times)
        group = group.updated(
            list(self.deliveries(map(tuple, added)).values()),
            [
                Delivery(ms, number, name, since_ms, count)
                for name, held in restored.items()
                for ms, number, since_ms, count in held
            ],
            update,
        )
        for name, *times in seen:
            if not times and name in group.consumers:
                group = group.without_consumer(name, (), update)
        return group

    # --------------------------------------------------------- snapshots

    def with_loaded_consumers(self, seen: list[tuple[bytes, Consumer]]) -> Group:
        """Return the group with consumers from a snapshot added. Invalidates `self`.

        Raises:
            ValueError: A consumer is a duplicate.
        """
        before = len(self.consumers)
        consumers = persistent_dict.grown(self.consumers, dict(seen))
        if len(consumers) != before + len(seen):
            raise ValueError("duplicate consumer in a group")
        weight = sum(_NAME_BYTES + len(name) for name, _ in seen)
        return replace(
            self, consumers=consumers, size=self.size + len(seen), weight=self.weight + weight
        )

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
        changed = {}
        for name, ids in owned.items():
            held = consumers[name].pending
            end = persistent_list.size_of(held)
            changed[name] = replace(
                consumers[name], pending=persistent_list.replaced(held, end, end, ids)
            )
        return replace(
            self,
            consumers=persistent_dict.grown(consumers, changed),
            pending=persistent_list.replaced(self.pending, pending, pending, deliveries),
            size=self.size + len(deliveries),
            weight=self.weight + _PENDING_BYTES * len(deliveries),
        )
