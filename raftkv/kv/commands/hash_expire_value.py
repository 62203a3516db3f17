"""The value type of a hash in which some fields have a deadline.

A field is expired for every command once log time reaches its deadline. It stays in the value until
a log entry removes it (`Keyspace.expire_due`), because a million fields may expire at once. Readers
must therefore call `at` first. A hash has this type only while a field has a deadline.

The deadline in the key's entry is the time at which the key disappears, which may be when its last
field expires. The deadline that was set on the key itself is therefore stored here.

The commands are in `hashes` and `hash_expire`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

from raftkv.kv.algorithms import persistent_list, persistent_map
from raftkv.kv.algorithms.interruptible import dict_from_keys, in_order
from raftkv.kv.commands.hashes import Hash
from raftkv.kv.state.collection import Collection, Part, change
from raftkv.kv.state.entries import Entry, own_deadline
from raftkv.kv.state.keyspace import Keyspace

# Memory accounted per deadline, for its items in `times` and `order`.
_DEADLINE_BYTES: Final = 150
# Removing this many fields of a small hash costs as much as one key. Part of the log format.
_FIELDS_PER_KEY_COST: Final = 8


def change_expiring(
    keyspace: Keyspace,
    key: bytes,
    entry: Entry | None,
    value: Collection,
    revision: int | None = None,
) -> None:
    """Store a new version of a hash that has or had expiring fields; see `collection.change`."""
    if not value.size:
        change(keyspace, key, entry, value, revision)
        return
    if revision is None:
        revision = keyspace.revision + 1
    held, deadline_ms = value.with_deadline(0 if entry is None else own_deadline(entry))
    keyspace.put(key, held, deadline_ms, revision, shares=True)
    keyspace.revision = revision


class ExpiringHash(Hash):
    """A hash with field deadlines. `root` includes expired fields until the log removes them.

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
        super().__init__(root, content_bytes)
        self.times = times
        self.order = order
        self.key_deadline_ms = key_deadline_ms
        self.now_ms = now_ms
        self.due_ms = persistent_list.element_at(order, 0)[0] if order else 0

    change = staticmethod(change_expiring)

    @classmethod
    def empty(cls) -> ExpiringHash:
        return cls({}, 0, {}, [])

    # ------------------------------------------------------------ reading

    @property
    def size(self) -> int:
        return persistent_map.size_of(self.root) - self._expired_count()

    def _expired_count(self) -> int:
        """Return the number of expired fields."""
        return persistent_list.rank_of(self.order, (self.now_ms + 1,)) if self.now_ms else 0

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
        return self.without_first(self._expired_count())

    def deadline_of(self, field: bytes) -> int:
        return int(persistent_map.leaf_of(self.times, field).get(field, 0))

    def get(self, field: bytes) -> bytes | None:
        if self.now_ms and 0 < self.deadline_of(field) <= self.now_ms:
            return None
        return super().get(field)

    # ------------------------------------------------------------ changing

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

    def updated(self, fields: dict[bytes, bytes]) -> Hash:
        return with_times(self._with(super().updated(fields)), dict_from_keys(fields, 0))

    def updated_keeping_ttl(self, fields: dict[bytes, bytes]) -> Hash:
        """Set values and keep their deadlines; an expired field is treated as new."""
        new = {field: 0 for field in fields if self.get(field) is None}
        return with_times(self._with(super().updated(fields)), new)

    def without(self, fields: dict[bytes, bytes]) -> Hash:
        return with_times(self._with(super().without(fields)), dict_from_keys(fields, 0))

    def without_first(self, count: int) -> Hash:
        """Return the hash without the `count` fields that have the earliest deadlines."""
        if not count:
            return self
        names = [field for _, field in persistent_list.part(self.order, 0, count)]
        return self.without({name: persistent_map.leaf_of(self.root, name)[name] for name in names})

    def expired(self, now_ms: int, keys_max: int) -> tuple[Hash, int]:
        """Remove expired fields, earliest first.

        Args:
            now_ms: Log time.
            keys_max: Work budget, measured in key removals.

        Returns:
            The new hash and the part of the budget that was used.
        """
        # Fields in a single leaf are removed together, which is cheaper.
        fields_per_key = (
            _FIELDS_PER_KEY_COST
            if persistent_map.size_of(self.root) <= persistent_map.LEAF_MAX
            else 1
        )
        count = min(keys_max * fields_per_key, persistent_list.rank_of(self.order, (now_ms + 1,)))
        return self.without_first(count), -(-count // fields_per_key)

    # ------------------------------------------------------------ in the store

    def own_deadline(self, _deadline_ms: int) -> int:
        return self.key_deadline_ms

    def with_deadline(self, deadline_ms: int) -> tuple[ExpiringHash, int]:
        order = self.order
        if not self.due_ms:
            order = persistent_list.replaced([], 0, 0, in_order(order))  # type: ignore[arg-type]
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
        whole = Hash(self.root, self.content_bytes).extended(pairs)
        times = {name: ms for name, ms in zip(names, deadlines, strict=True) if ms}
        content_bytes = whole.content_bytes + _DEADLINE_BYTES * len(times)
        longer = ExpiringHash(
            whole.root, content_bytes, persistent_map.grown(self.times, times), []
        )
        self.order += [(ms, name) for name, ms in times.items()]  # type: ignore[operator]
        longer.order = self.order
        return longer

    def roots(self) -> tuple[object, ...]:
        return (self.root, self.times, self.order)


def with_times(value: Hash, deadlines: Mapping[bytes, int]) -> Hash:
    """Return `value` with new deadlines for some fields; 0 removes a deadline.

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
    after = {field: ms for field, ms in deadlines.items() if ms}
    if not before and not after:
        return value
    count = persistent_list.size_of(order)
    times = persistent_map.updated(
        persistent_map.without(times, (field for field in before if field not in after)), after
    )
    order = persistent_list.updated(
        order,
        [(ms, field) for field, ms in before.items()],
        [(ms, field) for field, ms in after.items()],
    )
    grown = _DEADLINE_BYTES * (persistent_list.size_of(order) - count)
    if not order:
        return Hash(value.root, value.content_bytes + grown)
    return ExpiringHash(
        value.root, value.content_bytes + grown, times, order, key_deadline_ms, now_ms
    )
