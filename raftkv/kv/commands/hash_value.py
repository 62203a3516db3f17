"""The value types of hashes: `Hash`, and `ExpiringHash` while a field has a deadline.

Up to 256 fields are kept in insertion order; beyond that, the order follows from their CRC-32.
A small hash without deadlines may be packed, which no result, edit or snapshot may show.

A field is expired for every command once log time reaches its deadline. It stays in the value until
a log entry removes it (`Keyspace.expire_due`), because a million fields may expire at once. Readers
must therefore call `at` first.

The deadline in the key's entry is the time at which the key disappears, which may be when its last
field expires. The deadline that was set on the key itself is therefore stored in the value.

Whatever changes a hash returns the new hash and the edit that takes the change back. The commands
are in `hashes` and `hash_expire`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain
from typing import Any, Final, cast

from raftkv.kv.algorithms import map_order, packed_map, persistent_list, persistent_map
from raftkv.kv.algorithms.interruptible import dict_from_keys, dict_from_pairs, in_order
from raftkv.kv.algorithms.persistent_map import LEAF_MAX
from raftkv.kv.state.collection import (
    LISTPACK_BYTES_MAX,
    LISTPACK_ENTRIES_MAX,
    Collection,
    Part,
    change,
)
from raftkv.kv.state.entries import Entry, Shared, own_deadline
from raftkv.kv.state.history.edits import UNCHANGED, Edit, is_worth_an_edit
from raftkv.kv.state.keyspace import Keyspace

# Memory accounted per deadline, for its items in `times` and `order`.
_DEADLINE_BYTES: Final = 150
# Removing this many fields of a small hash costs as much as one key. Part of the log format.
_FIELDS_PER_KEY_COST: Final = 8
# Up to this many fields are set faster one by one, unless each would copy the same dict.
_FEW_FIELDS: Final = 8

# Kinds of edits; part of the snapshot format.
_VALUES: Final = 0  # then the previous value or None of each field, and a `map_order.Order`
_DEADLINES: Final = 1  # then the previous deadline or 0 of each field
_SEVERAL: Final = 2  # then edits, in the order of their changes

# A new hash and the edit that leads back to the old one; None if the old one is to be kept whole.
type Changed = "tuple[Hash, Edit | None]"


class Hash(Collection):
    """Fields and their values; `root` is a packed map or a persistent map of them."""

    __slots__ = ("size",)

    type_name = "hash"
    type_code = 2
    width = 2
    overhead_bytes = 170

    def __init__(self, root: bytes | persistent_map.Node, content_bytes: int, size: int) -> None:
        self.root = root
        self.content_bytes = content_bytes
        self.size = size

    @classmethod
    def empty(cls) -> Hash:
        return cls(b"", 0, 0)

    @staticmethod
    def of(node: persistent_map.Node, content_bytes: int) -> Hash:
        """Return the hash of a map's entries, packed if possible."""
        if isinstance(node, dict):
            return Hash(packed_map.pack(node, content_bytes), content_bytes, len(node))
        return Hash(node, content_bytes, node.size)

    # ------------------------------------------------------------ reading

    @property
    def encoding(self) -> bytes:
        if self.size > LISTPACK_ENTRIES_MAX:
            return b"hashtable"
        longest = max(map(len, self.flattened()))
        return b"listpack" if longest <= LISTPACK_BYTES_MAX else b"hashtable"

    def at(self, _now_ms: int) -> Hash:
        """Return a view of the hash at a log time, which hides expired fields."""
        return self

    def without_expired(self) -> Hash:
        """Return the hash without its expired fields, in time proportional to their number."""
        return self

    def deadline_of(self, _field: bytes) -> int:
        """Return the deadline of an existing field, 0 for none."""
        return 0

    def get(self, field: bytes) -> bytes | None:
        """Return the value of a field, or None if it does not exist."""
        root = self.root
        if type(root) is bytes:
            return packed_map.get(root, field)
        return (root if type(root) is dict else persistent_map.leaf_of(root, field)).get(field)

    def values_of(self, fields: Sequence[bytes]) -> list[bytes | None]:
        """Return what `get` returns for each field."""
        root = self.root
        if type(root) is bytes:
            if 2 * len(fields) <= self.size:
                return [packed_map.get(root, field) for field in fields]
            root = packed_map.unpack(root)
        if type(root) is dict:
            return list(map(root.get, fields))
        return [persistent_map.leaf_of(root, field).get(field) for field in fields]

    def as_map(self) -> persistent_map.Node:
        """Return the fields and values as a persistent map, including expired ones."""
        root = self.root
        return packed_map.unpack(root) if type(root) is bytes else root

    def flattened(self) -> list[bytes]:
        """Return field, value, field, value, ..., including expired ones."""
        if type(self.root) is bytes:
            return packed_map.flattened(self.root)
        items: list[bytes] = []
        for leaf in persistent_map.leaves(self.root):
            first = len(items)
            items += [b""] * (2 * len(leaf))
            items[first::2], items[first + 1 :: 2] = leaf, leaf.values()
        return items

    # ------------------------------------------------------------ changing

    def updated(self, fields: dict[bytes, bytes]) -> Changed:
        """Add or overwrite `fields`, and clear their deadlines."""
        root, size = self.root, self.size
        content_bytes = self.content_bytes + sum(map(len, fields.values()))
        if not size:
            content_bytes += sum(map(len, fields))
            return self._with_map(persistent_map.updated({}, fields), content_bytes), None
        if type(root) is not dict and len(fields) <= _FEW_FIELDS:
            replaced = {}
            for field, value in fields.items():
                maps = packed_map if type(root) is bytes else persistent_map
                root, replaced[field] = maps.with_entry(root, field, value)
        else:
            root = self.as_map()
            replaced = persistent_map.values_of(root, fields)
            root = persistent_map.updated(root, fields)
        for field, before in replaced.items():
            if before is None:
                content_bytes += len(field)
                size += 1
            else:
                content_bytes -= len(before)
        if type(root) is dict and type(self.root) is bytes:
            root = packed_map.pack(root, content_bytes)
        changed = Hash(root, content_bytes, size)
        if not is_worth_an_edit(len(fields), self.size):
            return changed, None
        order = map_order.before_splitting(self.as_map()) if self.size <= LEAF_MAX < size else None
        return changed, (_VALUES, replaced, order)

    def with_field(self, field: bytes, value: bytes) -> Changed:
        """Like `updated` for one field."""
        root, size, order = self.root, self.size, None
        maps = packed_map if type(root) is bytes else persistent_map
        larger, before = maps.with_entry(root, field, value)
        if before is None:
            changed = Hash(larger, self.content_bytes + len(field) + len(value), size + 1)
            if size == LEAF_MAX:
                order = map_order.before_splitting(root)
        else:
            changed = Hash(larger, self.content_bytes + len(value) - len(before), size)
        return changed, (_VALUES, {field: before}, order)

    # Like the two above, but the fields keep their deadlines.
    def updated_keeping_ttl(self, fields: dict[bytes, bytes]) -> Changed:
        return self.updated(fields)

    def with_field_keeping_ttl(self, field: bytes, value: bytes) -> Changed:
        return self.with_field(field, value)

    def without(self, fields: dict[bytes, bytes]) -> Changed:
        """Remove `fields`, which maps existing fields to their values."""
        root = self.root
        order: map_order.Order
        if len(fields) == 1:
            ((field, value),) = fields.items()
            if type(root) is bytes:
                root, position = packed_map.without_key(root, field)
                order = [position]
            else:
                order = map_order.before_removing(root, fields)
                root = persistent_map.without_key(root, field)
            content_bytes = self.content_bytes - len(field) - len(value)
            return Hash(root, content_bytes, self.size - 1), (_VALUES, fields, order)
        root = self.as_map()
        content_bytes = self.content_bytes - sum(map(len, fields)) - sum(map(len, fields.values()))
        changed = self._with_map(persistent_map.without(root, fields), content_bytes)
        if not is_worth_an_edit(len(fields), self.size):
            return changed, None
        return changed, (_VALUES, fields, map_order.before_removing(root, fields))

    def _with_map(self, node: persistent_map.Node, content_bytes: int) -> Hash:
        """Return the hash of a changed `as_map`, which is packed only if this one is."""
        if type(self.root) is bytes:
            return Hash.of(node, content_bytes)
        return Hash(node, content_bytes, persistent_map.size_of(node))

    def reverted(self, edit: Edit) -> Hash:
        kind, *operands = edit
        if kind == _SEVERAL:
            value = self
            for step in reversed(operands):
                value = value.reverted(step)
            return value
        if kind == _DEADLINES:
            return with_times(self, operands[0])[0]
        return self._with_values(*operands)

    def _with_values(self, values: dict[bytes, bytes | None], order: map_order.Order) -> Hash:
        """Take back a change of fields and values."""
        value = self
        if added := {field: self.get(field) or b"" for field in values if values[field] is None}:
            value, _ = value.without(added)
        if previous := {field: text for field, text in values.items() if text is not None}:
            value, _ = value.updated(previous)
        if order is None:
            return value
        return value._with_map(map_order.restored(value.as_map(), order), value.content_bytes)

    # ------------------------------------------------------------ in the store

    # Stores the hash that a command has produced.
    def change(
        self, keyspace: Keyspace, key: bytes, entry: Entry | None, value: Hash, *, edit: Edit | None
    ) -> None:
        change(keyspace, key, entry, value, None, edit)

    def elements(self) -> Iterator[Part]:
        if type(self.root) is bytes:
            yield packed_map.flattened(self.root)
            return
        for leaf in persistent_map.leaves(self.root):
            yield list(chain.from_iterable(leaf.items()))

    def extended(self, part: Part) -> Hash:
        if not all(type(item) is bytes for item in part):
            raise TypeError("a stored hash has a field or value that is not bytes")
        fields = dict_from_pairs(part[::2], part[1::2])
        root = persistent_map.grown(self.as_map(), fields)
        if 2 * (persistent_map.size_of(root) - self.size) != len(part):
            raise ValueError("duplicate field in a hash")
        return self._with_map(root, self.content_bytes + sum(map(len, part)))

    def roots(self) -> tuple[object, ...]:
        return () if type(self.root) is bytes else (self.root,)


def change_expiring(
    keyspace: Keyspace,
    key: bytes,
    entry: Entry | None,
    value: Collection,
    revision: int | None = None,
    edit: Edit | None = None,
) -> None:
    """Store a new version of a hash that has or had expiring fields; see `collection.change`."""
    if not value.size:
        change(keyspace, key, entry, value, revision)
        return
    if revision is None:
        revision = keyspace.revision + 1
    held, deadline_ms = value.with_deadline(0 if entry is None else own_deadline(entry))
    keyspace.put(key, held, deadline_ms, revision, shares=True, edit=edit)
    keyspace.revision = revision


class ExpiringHash(Hash):
    """A hash with field deadlines. `root` includes expired fields until the log removes them.

    It is never packed.

    Attributes:
        times: Maps each expiring field to its deadline.
        order: Sequence of (deadline, field), ascending; an unsorted list during snapshot loading.
        key_deadline_ms: The deadline set on the key itself, 0 for none.
        now_ms: Log time at which the hash is viewed; 0 for the stored value.
    """

    __slots__ = ("due_ms", "key_deadline_ms", "now_ms", "order", "times")

    type_code = 7
    width = 3

    def __init__(
        self,
        root: persistent_map.Node,
        content_bytes: int,
        times: persistent_map.Node,
        order: persistent_list.Node,
        key_deadline_ms: int = 0,
        now_ms: int = 0,
    ) -> None:
        expired = persistent_list.rank_of(order, (now_ms + 1,)) if now_ms else 0
        super().__init__(root, content_bytes, persistent_map.size_of(root) - expired)
        self.times = times
        self.order = order
        self.key_deadline_ms = key_deadline_ms
        self.now_ms = now_ms
        self.due_ms = persistent_list.element_at(order, 0)[0] if order else 0

    def change(
        self, keyspace: Keyspace, key: bytes, entry: Entry | None, value: Hash, *, edit: Edit | None
    ) -> None:
        change_expiring(keyspace, key, entry, value, None, edit)

    @classmethod
    def empty(cls) -> ExpiringHash:
        return cls({}, 0, {}, [])

    # ------------------------------------------------------------ reading

    @property
    def encoding(self) -> bytes:
        encoding = super().encoding
        return b"listpackex" if encoding == b"listpack" else encoding

    def at(self, now_ms: int) -> ExpiringHash:
        if now_ms < self.due_ms:
            return self
        return ExpiringHash(
            self.root, self.content_bytes, self.times, self.order, self.key_deadline_ms, now_ms
        )

    def without_expired(self) -> Hash:
        return self.without_first(persistent_map.size_of(self.root) - self.size)[0]

    def deadline_of(self, field: bytes) -> int:
        return int(persistent_map.leaf_of(self.times, field).get(field, 0))

    def get(self, field: bytes) -> bytes | None:
        if self.now_ms and 0 < self.deadline_of(field) <= self.now_ms:
            return None
        return super().get(field)

    def values_of(self, fields: Sequence[bytes]) -> list[bytes | None]:
        return [self.get(field) for field in fields]

    # ------------------------------------------------------------ changing

    def _values(self) -> Hash:
        """Return all fields and values, as a hash that knows nothing of their deadlines."""
        return Hash(self.root, self.content_bytes, persistent_map.size_of(self.root))

    def _with(self, changed: Hash) -> ExpiringHash:
        """Return a hash with the fields and values of `changed` and the deadlines of this one."""
        return ExpiringHash(
            changed.root,
            changed.content_bytes,
            self.times,
            self.order,
            self.key_deadline_ms,
            self.now_ms,
        )

    def _clearing(self, changed: Changed, fields: Iterable[bytes]) -> Changed:
        """Complete a change of `_values` by removing the deadlines of `fields`."""
        value, last = with_times(self._with(changed[0]), dict_from_keys(fields, 0))
        return value, joined(changed[1], last)

    def updated(self, fields: dict[bytes, bytes]) -> Changed:
        return self._clearing(self._values().updated(fields), fields)

    def updated_keeping_ttl(self, fields: dict[bytes, bytes]) -> Changed:
        """Set values and keep their deadlines; an expired field is treated as new."""
        new = [field for field in fields if self.get(field) is None]
        return self._clearing(self._values().updated(fields), new)

    def with_field(self, field: bytes, value: bytes) -> Changed:
        return self.updated({field: value})

    def with_field_keeping_ttl(self, field: bytes, value: bytes) -> Changed:
        return self.updated_keeping_ttl({field: value})

    def without(self, fields: dict[bytes, bytes]) -> Changed:
        return self._clearing(self._values().without(fields), fields)

    def without_first(self, count: int) -> Changed:
        """Remove the `count` fields that have the earliest deadlines."""
        if not count:
            return self, UNCHANGED
        names = [field for _, field in persistent_list.part(self.order, 0, count)]
        return self.without(persistent_map.values_of(self.root, names))

    def _with_values(self, values: dict[bytes, bytes | None], order: map_order.Order) -> Hash:
        return self._with(self._values()._with_values(values, order))

    def expired(self, now_ms: int, keys_max: int) -> tuple[Hash, Edit | None, int]:
        """Remove expired fields, earliest first.

        Args:
            now_ms: Log time.
            keys_max: Work budget, measured in key removals.

        Returns:
            The new hash, its edit, and the part of the budget that was used.
        """
        # Fields in a single leaf are removed together, which is cheaper.
        fields_per_key = (
            _FIELDS_PER_KEY_COST if persistent_map.size_of(self.root) <= LEAF_MAX else 1
        )
        count = min(keys_max * fields_per_key, persistent_list.rank_of(self.order, (now_ms + 1,)))
        return *self.without_first(count), -(-count // fields_per_key)

    # ------------------------------------------------------------ in the store

    def own_deadline(self, _deadline_ms: int) -> int:
        return self.key_deadline_ms

    def with_deadline(self, deadline_ms: int) -> tuple[ExpiringHash, int]:
        order = self.order
        if not self.due_ms:
            order = persistent_list.replaced([], 0, 0, in_order(cast(list[Any], order)))
            if not order:
                raise ValueError("a hash stored with field deadlines has no field with a deadline")
        held = ExpiringHash(self.root, self.content_bytes, self.times, order, deadline_ms)
        count = persistent_list.size_of(order)
        if count < persistent_map.size_of(self.root):
            return held, deadline_ms
        last_ms: int = persistent_list.element_at(order, count - 1)[0]
        return held, min(deadline_ms, last_ms) if deadline_ms else last_ms

    def elements(self) -> Iterator[Part]:
        """Yield field, value and deadline (0 for none) of each field."""
        for leaf in persistent_map.leaves(self.root):
            yield [
                item
                for field, value in leaf.items()
                for item in (field, value, self.deadline_of(field))
            ]

    def extended(self, part: Part) -> ExpiringHash:
        """Add fields loaded from a snapshot. Call `with_deadline` after the last of them."""
        names, deadlines = part[::3], part[2::3]
        if not all(type(one) is int and one >= 0 for one in deadlines):
            raise TypeError("a stored hash field's deadline is not a non-negative integer")
        pairs = [item for pair in zip(names, part[1::3], strict=True) for item in pair]
        whole = self._values().extended(pairs)
        times = {name: ms for name, ms in zip(names, deadlines, strict=True) if ms}
        content_bytes = whole.content_bytes + _DEADLINE_BYTES * len(times)
        longer = ExpiringHash(
            whole.root, content_bytes, persistent_map.grown(self.times, times), []
        )
        cast(list[Any], self.order).extend([(ms, name) for name, ms in times.items()])
        longer.order = self.order
        return longer

    def roots(self) -> tuple[object, ...]:
        return (self.root, self.times, self.order)


def with_times(value: Hash, deadlines: Mapping[bytes, Shared]) -> Changed:
    """Give some fields new deadlines; 0 removes a deadline.

    Every field that gets a deadline must exist in `value`.
    """
    times: persistent_map.Node = {}
    order: persistent_list.Node = []
    key_deadline_ms = now_ms = 0
    if isinstance(value, ExpiringHash):
        times, order = value.times, value.order
        key_deadline_ms, now_ms = value.key_deadline_ms, value.now_ms
    before: dict[bytes, Any] = {}
    for field in deadlines:
        leaf = persistent_map.leaf_of(times, field)
        if field in leaf:
            before[field] = leaf[field]
    if not before and not any(deadlines.values()):
        return value, UNCHANGED
    root = value.as_map()
    after = {persistent_map.own_key(root, field): ms for field, ms in deadlines.items() if ms}
    count = persistent_list.size_of(order)
    times = persistent_map.updated(
        persistent_map.without(times, [field for field in before if field not in after]), after
    )
    order = persistent_list.updated(
        order,
        [(ms, field) for field, ms in before.items()],
        [(ms, field) for field, ms in after.items()],
    )
    content_bytes = value.content_bytes + _DEADLINE_BYTES * (persistent_list.size_of(order) - count)
    previous = dict_from_keys(after, 0)
    previous.update(before)
    edit = (_DEADLINES, previous) if is_worth_an_edit(len(previous), value.size) else None
    if not order:
        return Hash.of(root, content_bytes), edit
    return ExpiringHash(root, content_bytes, times, order, key_deadline_ms, now_ms), edit


def joined(first: Edit | None, second: Edit | None) -> Edit | None:
    """Return the edit of two changes that follow each other."""
    if first is None or second is None:
        return None
    return (_SEVERAL, first, second) if first and second else first or second


def edited_fields(edit: Edit) -> Iterable[bytes]:
    """Return the fields whose values or deadlines an edit changes."""
    if edit and edit[0] == _SEVERAL:
        return chain.from_iterable(map(edited_fields, edit[1:]))
    return edit[1] if edit else ()
