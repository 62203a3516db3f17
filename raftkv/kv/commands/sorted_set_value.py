"""The sorted set type. Its commands are in `sorted_sets`."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from itertools import pairwise
from math import isnan
from typing import Any, Final, cast

from raftkv.errors import CommandError
from raftkv.kv.algorithms import packed_items, packed_scores, persistent_list, persistent_map
from raftkv.kv.algorithms.interruptible import dict_from_pairs
from raftkv.kv.algorithms.packed_items import is_worth_unpacking
from raftkv.kv.state.collection import (
    LISTPACK_BYTES_MAX,
    LISTPACK_ENTRIES_MAX,
    WRONG_TYPE,
    Collection,
    Part,
)
from raftkv.kv.state.entries import VALUE, Entry, Shared
from raftkv.kv.state.history.edits import Edit
from raftkv.types import PairList

type Ranked = tuple[float, bytes]

# Inserting one member into the packed form costs about as much as repacking this many.
_REBUILD_RATIO: Final = 8


class SortedSet(Collection):
    """Members with scores; `root` maps each member to its score.

    In the packed form, `root` is `packed_items` and `order` is `packed_scores`, both by rank. It
    stands for two single leaves. Only a new value is packed, never one that shrinks: see
    `old.legacy_persistent_list` for results that depend on the shape of the tree.

    An edit is a pair: the members to remove, and the (score, member) pairs to restore.

    Attributes:
        order: Sequence of (score, member), ascending.
    """

    __slots__ = ("order", "size")

    type_name = "zset"
    type_code = 5
    width = 2
    overhead_bytes = 220

    def __init__(self, root: Any, order: Any, content_bytes: int, size: int) -> None:
        self.root = root
        self.order = order
        self.content_bytes = content_bytes
        self.size = size

    @classmethod
    def empty(cls) -> SortedSet:
        return cls(packed_items.EMPTY, b"", 0, 0)

    @classmethod
    def of(cls, scores: dict[bytes, float]) -> SortedSet:
        """Return a sorted set; negative zero becomes zero, as in Redis' small sorted sets."""
        scores = {member: score + 0.0 for member, score in scores.items()}
        return cls.empty().updated(scores, [], sum(map(len, scores)))

    @property
    def encoding(self) -> bytes:
        if self.size > LISTPACK_ENTRIES_MAX:
            return b"skiplist"
        longest = max(map(len, self.members(0, self.size)))
        return b"listpack" if longest <= LISTPACK_BYTES_MAX else b"skiplist"

    def elements(self) -> Iterator[Part]:
        """Yield members and scores in ascending order, the only order that clients can observe."""
        if type(self.root) is bytes:
            yield self.flattened(0, self.size)
            return
        for leaf in persistent_list.leaves(self.order):
            yield [item for score, member in leaf for item in (member, score)]

    def extended(self, part: Part) -> SortedSet:
        members, scores = part[::2], part[1::2]
        if not all(type(member) is bytes for member in members):
            raise TypeError("a stored sorted set has a member that is not bytes")
        if not all(type(score) is float and not isnan(score) for score in scores):
            raise TypeError("a stored sorted set has a score that is NaN or not a float")
        ranked = list(zip(scores, members, strict=True))
        size = self.size
        before = self.part(size - 1, size) if size else []
        every = before + ranked
        if any(first >= second for first, second in pairwise(every)):
            raise ValueError("sorted set members are out of order")
        root = persistent_map.grown(self.as_map() if size else {}, dict_from_pairs(members, scores))
        if persistent_map.size_of(root) != size + len(ranked):
            raise ValueError("duplicate member in a sorted set")
        content_bytes = self.content_bytes + sum(map(len, members))
        if not size and (packed := _packed(ranked, content_bytes)) is not None:
            return packed
        order = persistent_list.replaced(self.as_sequence(), size, size, ranked)
        return SortedSet(root, order, content_bytes, size + len(ranked))

    def reverted(self, edit: Edit) -> SortedSet:
        members, ranked = edit
        value = self.without(self.ranked(members))
        scores = {member: score for score, member in ranked}
        gone = value.ranked(scores)
        new_bytes = sum(map(len, scores)) - sum(len(member) for _, member in gone)
        return value.updated(scores, gone, new_bytes)

    def roots(self) -> tuple[object, ...]:
        return () if type(self.root) is bytes else (self.root, self.order)

    def as_map(self) -> persistent_map.Node:
        """Return the score of each member, as a persistent map."""
        root, size = self.root, self.size
        if type(root) is bytes:
            root = dict_from_pairs(self.members(0, size), packed_scores.part(self.order, 0, size))
        return cast("persistent_map.Node", root)

    def as_sequence(self) -> persistent_list.Node:
        """Return (score, member), ascending, as a persistent sequence."""
        return self.part(0, self.size) if type(self.root) is bytes else self.order

    def for_lookups(self, count: int) -> SortedSet:
        """Return the same sorted set, in the form in which `count` calls of `get` cost least."""
        if count > 1 and type(self.root) is bytes and is_worth_unpacking(self.size, count):
            ranked = self.part(0, self.size)
            scores = {member: score for score, member in ranked}
            return SortedSet(scores, ranked, self.content_bytes, self.size)
        return self

    def get(self, member: bytes) -> float | None:
        """Return the score of a member, or None if it does not exist."""
        root = self.root
        if type(root) is bytes:
            offset = packed_items.find(root, member)
            if offset < 0:
                return None
            return packed_scores.score_at(self.order, packed_items.position_at(root, offset))
        score: float | None = persistent_map.leaf_of(root, member).get(member)
        return score

    def rank_of(self, member: bytes) -> int | None:
        """Return the rank of a member, or None if it does not exist."""
        root = self.root
        if type(root) is bytes:
            offset = packed_items.find(root, member)
            return None if offset < 0 else packed_items.position_at(root, offset)
        score = self.get(member)
        return None if score is None else persistent_list.rank_of(self.order, (score, member))

    def count_below(self, score: float) -> int:
        """Return the number of members with a lower score."""
        if type(self.root) is bytes:
            return packed_scores.count_below(self.order, score)
        return persistent_list.rank_of(self.order, (score,))

    def part(self, first: int, end: int) -> list[Ranked]:
        """Return the scores and members at ranks `first` to `end - 1`."""
        if first >= end:
            return []
        if type(self.root) is bytes:
            members = packed_items.part(self.root, self.size, first, end)
            return list(zip(packed_scores.part(self.order, first, end), members))  # noqa: B905
        return persistent_list.part(self.order, first, end)

    def members(self, first: int, end: int) -> list[bytes]:
        """Return the members at ranks `first` to `end - 1`."""
        if type(self.root) is bytes:
            return packed_items.part(self.root, self.size, first, end)
        return [member for _, member in self.part(first, end)]

    def flattened(self, first: int, end: int, *, reverse: bool = False) -> Part:
        """Return member, score, member, score, ... of ranks `first` to `end - 1`."""
        step = -1 if reverse else 1
        if type(self.root) is not bytes:
            return couples(self.part(first, end)[::step])
        items: Part = [None] * (2 * (end - first))
        items[::2] = packed_items.part(self.root, self.size, first, end)[::step]
        items[1::2] = packed_scores.part(self.order, first, end)[::step]
        return items

    def ranked(self, members: Iterable[bytes]) -> list[Ranked]:
        """Return those of `members` that exist, with their scores."""
        found = []
        for member in members:
            score = self.get(member)
            if score is not None:
                found.append((score, member))
        return found

    def updated(
        self,
        scores: dict[bytes, Shared],
        gone: list[Ranked],
        new_bytes: int,
        update: persistent_list.Update = persistent_list.updated,
    ) -> SortedSet:
        """Return the sorted set with members added or their scores changed.

        Args:
            scores: The members and their new scores.
            gone: Those of them that exist, with their present scores.
            new_bytes: The total length of the others.
            update: Changes `order`.
        """
        root, order = self.root, self.order
        content_bytes, size = self.content_bytes + new_bytes, self.size + len(scores) - len(gone)
        if type(root) is bytes:
            if packed_items.fits(size, content_bytes):
                packed = self._updated_packed(scores, gone, content_bytes)
                if packed is not None:
                    return packed
            order = self.part(0, self.size)
            root = {member: score for score, member in order}
        if gone:
            scores = {persistent_map.own_key(root, one): score for one, score in scores.items()}
        if len(scores) == 1:
            ((member, score),) = scores.items()
            root, added = persistent_map.with_entry(root, member, score)[0], [(score, member)]
        else:
            root = persistent_map.updated(root, scores)
            added = [(score, member) for member, score in scores.items()]
        return SortedSet(root, update(order, gone, added), content_bytes, size)

    def _updated_packed(
        self, scores: dict[bytes, Shared], gone: list[Ranked], content_bytes: int
    ) -> SortedSet | None:
        """Like `updated`, within the limits of packing; None if a member cannot be packed."""
        root, order, size = self.root, self.order, self.size
        if len(scores) > 1 + size // _REBUILD_RATIO:
            ranked = [one for one in self.part(0, size) if one[1] not in scores]
            ranked += [(score, member) for member, score in scores.items()]
            return _packed(sorted(ranked), content_bytes)
        for _, member in gone:
            root, rank = packed_items.without_item(root, member)
            order = packed_scores.without_part(order, rank, rank + 1)
            size -= 1
        for member, score in scores.items():
            rank, end = packed_scores.ranks_of(order, score)
            if rank < end:
                rank += bisect_left(packed_items.part(root, size, rank, end), member)
            root = packed_items.inserted(root, size, rank, [member])
            if root is None:
                return None
            order = packed_scores.inserted(order, rank, score)
            size += 1
        return SortedSet(root, order, content_bytes, size)

    def without(
        self, gone: list[Ranked], update: persistent_list.Update = persistent_list.updated
    ) -> SortedSet:
        """Return the sorted set without `gone`, which must be distinct and present."""
        root, order, content_bytes = self.root, self.order, self.content_bytes
        if type(root) is not bytes:
            return self._without(gone, update(order, gone, ()))
        for _, member in gone:
            root, rank = packed_items.without_item(root, member)
            order = packed_scores.without_part(order, rank, rank + 1)
            content_bytes -= len(member)
        return SortedSet(root, order, content_bytes, self.size - len(gone))

    def without_ranks(self, first: int, end: int) -> tuple[SortedSet, list[Ranked]]:
        """Return the sorted set without ranks `first` to `end - 1`, and what they held."""
        root, order = self.root, self.order
        if type(root) is not bytes:
            gone = persistent_list.part(order, first, end)
            return self._without(gone, persistent_list.replaced(order, first, end, [])), gone
        root, members = packed_items.without_part(root, self.size, first, end)
        if len(members) == 1:
            gone, gone_bytes = [(packed_scores.score_at(order, first), members[0])], len(members[0])
        else:
            gone = list(zip(packed_scores.part(order, first, end), members))  # noqa: B905
            gone_bytes = sum(map(len, members))
        order = packed_scores.without_part(order, first, end)
        return SortedSet(root, order, self.content_bytes - gone_bytes, self.size - len(gone)), gone

    def _without(self, gone: list[Ranked], order: persistent_list.Node) -> SortedSet:
        """Complete a removal from the trees, given the new `order`."""
        size = self.size - len(gone)
        if len(gone) == 1:
            member = gone[0][1]
            root = persistent_map.without_key(self.root, member)
            return SortedSet(root, order, self.content_bytes - len(member), size)
        if size < len(gone):
            # The order of the map is never visible, so a new one will do.
            kept = {member: score for score, member in persistent_list.part(order, 0, size)}
            return SortedSet(persistent_map.updated({}, kept), order, sum(map(len, kept)), size)
        members = [member for _, member in gone]
        root = persistent_map.without(self.root, members)
        return SortedSet(root, order, self.content_bytes - sum(map(len, members)), size)


def _packed(ranked: list[Ranked], content_bytes: int) -> SortedSet | None:
    """Return the packed form of ascending scores and members, if there is one."""
    if not packed_items.fits(len(ranked), content_bytes):
        return None
    root = packed_items.pack([member for _, member in ranked])
    if root is None:
        return None
    order = packed_scores.pack([score for score, _ in ranked])
    return SortedSet(root, order, content_bytes, len(ranked))


_EMPTY: Final = SortedSet.empty()


def sorted_set_of(entry: Entry | None) -> SortedSet:
    """Return the sorted set in `entry`; an empty one for a missing key.

    Raises:
        CommandError: The key holds another type.
    """
    if entry is None:
        return _EMPTY
    value = entry[VALUE]
    if type(value) is not SortedSet:
        raise CommandError(WRONG_TYPE)
    return value


def couples(ranked: Iterable[Ranked]) -> PairList:
    """Return a result of alternating members and scores."""
    return PairList([item for score, member in ranked for item in (member, score)])
