"""Hashes of which some fields have a deadline: the value.

A field is over for every command from its deadline on, in log time. It stays in the value until
the log removes it (`Keyspace.expire_due`), because a million fields may be over at once: whoever
looks at a hash asks `at` first. A hash has this type only while one of its fields is mortal.

The entry of a key says when it is dead, which is also when the last field of a hash is over. So
what the key itself was given is kept here.

The commands are in `hashes` and `field_times`; `image_loader` makes the values of an image. Tests:
tests/unit/kv/commands/test_hash_expire.py.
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

# What a deadline counts for besides the field: its places in `times` and `order`.
_DEADLINE_BYTES: Final = 150
# So many fields of a small hash cost as much to remove as a key. Part of the log format.
_FIELDS_LIKE_A_KEY: Final = 8


def change_mortal(
    keyspace: Keyspace,
    key: bytes,
    entry: Entry | None,
    value: Collection,
    revision: int | None = None,
) -> None:
    """Do what `values.change` does, where the hash has mortal fields or had them."""
    if not value.size:
        change(keyspace, key, entry, value, revision)
        return
    if revision is None:
        revision = keyspace.revision + 1
    held, deadline_ms = value.with_deadline(0 if entry is None else own_deadline(entry))
    keyspace.put(key, held, deadline_ms, revision, shares=True)
    keyspace.revision = revision


class MortalHash(Hash):
    """Fields and their values; `root` has those that are over, too, until the log removes them.

    Attributes:
        times: Maps each mortal field to its deadline.
        order: Sequence of (deadline, field), ascending; a list in no order while an image is
            being loaded.
        key_deadline_ms: What the key was given, 0 for none.
        now_ms: Log time as of which this is looked at; 0 in the store.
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

    change = staticmethod(change_mortal)

    @classmethod
    def empty(cls) -> MortalHash:
        """See `Collection`."""
        return cls({}, 0, {}, [])

    # ------------------------------------------------------------ reading

    @property
    def size(self) -> int:
        """See `Collection`."""
        return persistent_map.size_of(self.root) - self._over()

    def _over(self) -> int:
        """Return how many of the fields are over."""
        return persistent_list.rank_of(self.order, (self.now_ms + 1,)) if self.now_ms else 0

    @property
    def encoding(self) -> bytes:
        """See `Collection`."""
        encoding = super().encoding
        return b"listpackex" if encoding == b"listpack" else encoding

    def at(self, now_ms: int) -> MortalHash:
        """See `Hash`."""
        if now_ms < self.due_ms:
            return self
        return MortalHash(
            self.root, self.content_bytes, self.times, self.order, self.key_deadline_ms, now_ms
        )

    def living(self) -> Hash:
        """See `Hash`."""
        return self.without_first(self._over())

    def deadline_of(self, field: bytes) -> int:
        """See `Hash`."""
        return int(persistent_map.leaf_of(self.times, field).get(field, 0))

    def get(self, field: bytes) -> bytes | None:
        """See `Hash`."""
        if self.now_ms and 0 < self.deadline_of(field) <= self.now_ms:
            return None
        return super().get(field)

    # ------------------------------------------------------------ changing

    def _with(self, changed: Hash) -> MortalHash:
        """Return the hash with other fields or values, and the same deadlines."""
        return MortalHash(
            changed.root,
            changed.content_bytes,
            self.times,
            self.order,
            self.key_deadline_ms,
            self.now_ms,
        )

    def updated(self, fields: dict[bytes, bytes]) -> Hash:
        """See `Hash`."""
        return with_times(self._with(super().updated(fields)), dict_from_keys(fields, 0))

    def revalued(self, fields: dict[bytes, bytes]) -> Hash:
        """See `Hash`; one that was over is a new one."""
        new = {field: 0 for field in fields if self.get(field) is None}
        return with_times(self._with(super().updated(fields)), new)

    def without(self, fields: dict[bytes, bytes]) -> Hash:
        """See `Hash`."""
        return with_times(self._with(super().without(fields)), dict_from_keys(fields, 0))

    def without_first(self, count: int) -> Hash:
        """Return the hash without the fields whose deadlines are the first."""
        if not count:
            return self
        names = [field for _, field in persistent_list.part(self.order, 0, count)]
        return self.without({name: persistent_map.leaf_of(self.root, name)[name] for name in names})

    def expired(self, now_ms: int, keys_max: int) -> tuple[Hash, int]:
        """Return the hash without fields that are over, the first ones.

        Args:
            now_ms: Log time.
            keys_max: To removing how many keys it may come.

        Returns:
            The hash, and to how many it came.
        """
        # What is in one dict goes together.
        like_a_key = (
            _FIELDS_LIKE_A_KEY
            if persistent_map.size_of(self.root) <= persistent_map.LEAF_MAX
            else 1
        )
        count = min(keys_max * like_a_key, persistent_list.rank_of(self.order, (now_ms + 1,)))
        return self.without_first(count), -(-count // like_a_key)

    # ------------------------------------------------------------ in the store

    def own_deadline(self, _deadline_ms: int) -> int:
        """See `Collection`."""
        return self.key_deadline_ms

    def with_deadline(self, deadline_ms: int) -> tuple[MortalHash, int]:
        """See `Collection`."""
        order = self.order
        if not self.due_ms:
            order = persistent_list.replaced([], 0, 0, in_order(order))  # type: ignore[arg-type]
            if not order:
                raise ValueError("no field of a mortal hash has a deadline")
        held = MortalHash(self.root, self.content_bytes, self.times, order, deadline_ms)
        count = persistent_list.size_of(order)
        if count < persistent_map.size_of(self.root):
            return held, deadline_ms
        last_ms: int = persistent_list.element_at(order, count - 1)[0]
        return held, min(deadline_ms, last_ms) if deadline_ms else last_ms

    def elements(self) -> Iterator[Part]:
        """See `Collection`; fields, values and deadlines, 0 for none."""
        for leaf in persistent_map.leaves(self.root):
            yield [
                item
                for field, value in leaf.items()
                for item in (field, value, self.deadline_of(field))
            ]

    def extended(self, part: Part) -> MortalHash:
        """See `Collection`; `with_deadline` ends it."""
        names, deadlines = part[::3], part[2::3]
        if not all(type(one) is int and one >= 0 for one in deadlines):
            raise TypeError("a deadline of a field is no time")
        pairs = [item for pair in zip(names, part[1::3], strict=True) for item in pair]
        whole = Hash(self.root, self.content_bytes).extended(pairs)
        times = {name: ms for name, ms in zip(names, deadlines, strict=True) if ms}
        content_bytes = whole.content_bytes + _DEADLINE_BYTES * len(times)
        longer = MortalHash(whole.root, content_bytes, persistent_map.grown(self.times, times), [])
        self.order += [(ms, name) for name, ms in times.items()]  # type: ignore[operator]
        longer.order = self.order
        return longer

    def roots(self) -> tuple[object, ...]:
        """See `Collection`."""
        return (self.root, self.times, self.order)


def with_times(value: Hash, deadlines: Mapping[bytes, int]) -> Hash:
    """Return a hash with other deadlines of some fields, 0 for none.

    Args:
        value: Has each field that gets a deadline.
        deadlines: By field.
    """
    times: persistent_map.Node = {}
    order: persistent_list.Node = []
    key_deadline_ms = now_ms = 0
    if isinstance(value, MortalHash):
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
    return MortalHash(
        value.root, value.content_bytes + grown, times, order, key_deadline_ms, now_ms
    )
