"""The sorted set type. Its commands are in `sorted_sets`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import pairwise
from math import isnan
from typing import Any, Final, TypeAlias

from raftkv.errors import CommandError
from raftkv.kv.algorithms import persistent_list, persistent_map
from raftkv.kv.algorithms.interruptible import dict_from_pairs
from raftkv.kv.state.collection import (
    LISTPACK_BYTES_MAX,
    LISTPACK_ENTRIES_MAX,
    WRONG_TYPE,
    Collection,
    Part,
)
from raftkv.kv.state.edits import Edit
from raftkv.kv.state.entries import VALUE, Entry, Shared
from raftkv.types import PairList

Ranked: TypeAlias = tuple[float, bytes]


class SortedSet(Collection):
    """Members with scores; `root` maps each member to its score.

    An edit is a pair: the members to remove, and the (score, member) pairs to restore.

    Attributes:
        order: Sequence of (score, member), ascending.
    """

    __slots__ = ("order", "size")

    type_name = "zset"
    type_code = 5
    width = 2
    overhead_bytes = 220

    def __init__(self, root: Any, order: persistent_list.Node, content_bytes: int) -> None:
        self.root = root
        self.order = order
        self.content_bytes = content_bytes
        self.size = len(order) if isinstance(order, list) else order.size

    @classmethod
    def empty(cls) -> SortedSet:
        return cls({}, [], 0)

    @classmethod
    def of(cls, scores: dict[bytes, float]) -> SortedSet:
        """Return a sorted set; negative zero becomes zero, as in Redis' small sorted sets."""
        scores = {member: score + 0.0 for member, score in scores.items()}
        return cls.empty().updated(scores, [], sum(map(len, scores)))

    @property
    def encoding(self) -> bytes:
        if self.size > LISTPACK_ENTRIES_MAX:
            return b"skiplist"
        longest = max(map(len, persistent_map.keys(self.root)))
        return b"listpack" if longest <= LISTPACK_BYTES_MAX else b"skiplist"

    def elements(self) -> Iterator[Part]:
        """Yield members and scores in ascending order, the only order that clients can observe."""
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
        root = persistent_map.grown(self.root, dict_from_pairs(members, scores))
        if persistent_map.size_of(root) != size + len(ranked):
            raise ValueError("duplicate member in a sorted set")
        order = persistent_list.replaced(self.order, size, size, ranked)
        return SortedSet(root, order, self.content_bytes + sum(map(len, members)))

    def reverted(self, edit: Edit) -> SortedSet:
        members, ranked = edit
        value = self.without(self.ranked(members))
        scores = {member: score for score, member in ranked}
        gone = value.ranked(scores)
        new_bytes = sum(map(len, scores)) - sum(len(member) for _, member in gone)
        return value.updated(scores, gone, new_bytes)

    def roots(self) -> tuple[object, ...]:
        return (self.root, self.order)

    def get(self, member: bytes) -> float | None:
        """Return the score of a member, or None if it does not exist."""
        score: float | None = persistent_map.leaf_of(self.root, member).get(member)
        return score

    def part(self, first: int, end: int) -> list[Ranked]:
        """Return the scores and members at ranks `first` to `end - 1`."""
        return persistent_list.part(self.order, first, end) if first < end else []

    def ranked(self, members: Iterable[bytes]) -> list[Ranked]:
        """Return those of `members` that exist, with their scores."""
        found = []
        for member in members:
            score = persistent_map.leaf_of(self.root, member).get(member)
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
        if len(scores) == 1:
            ((member, score),) = scores.items()
            root, added = persistent_map.with_entry(self.root, member, score)[0], [(score, member)]
        else:
            root = persistent_map.updated(self.root, scores)
            added = [(score, member) for member, score in scores.items()]
        return SortedSet(root, update(self.order, gone, added), self.content_bytes + new_bytes)

    def without(
        self, gone: list[Ranked], update: persistent_list.Update = persistent_list.updated
    ) -> SortedSet:
        """Return the sorted set without `gone`, which must be distinct and present."""
        return self._without(gone, update(self.order, gone, ()))

    def without_ranks(self, first: int, end: int) -> tuple[SortedSet, list[Ranked]]:
        """Return the sorted set without ranks `first` to `end - 1`, and what they held."""
        gone = persistent_list.part(self.order, first, end)
        return self._without(gone, persistent_list.replaced(self.order, first, end, [])), gone

    def _without(self, gone: list[Ranked], order: persistent_list.Node) -> SortedSet:
        if len(gone) == 1:
            member = gone[0][1]
            root, gone_bytes = persistent_map.without_key(self.root, member), len(member)
        else:
            members = [member for _, member in gone]
            root, gone_bytes = persistent_map.without(self.root, members), sum(map(len, members))
        return SortedSet(root, order, self.content_bytes - gone_bytes)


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
