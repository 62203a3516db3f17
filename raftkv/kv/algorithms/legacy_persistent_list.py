"""How ascending sequences are changed before cluster version 4.

In those versions two results depend on where a sequence is cut into parts: a range by name in a
sorted set whose scores differ, and whether an XCLAIM that changes nothing makes a revision. So
their entries replay alike only with the very same cuts, which these slower functions give.

Pure functions. Users: `sorted_sets`, `stream_groups`.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from typing import Any

from raftkv.kv.algorithms.interruptible import dict_from_keys, in_order
from raftkv.kv.algorithms.persistent_list import (
    Node,
    element_at,
    leaves,
    rank_of,
    replaced,
    size_of,
)


def updated_singly(node: Node, gone: Sequence[Any], added: Sequence[Any]) -> Node:
    """Do what `sequences.updated` does, with the cuts that pending entries of streams had."""
    for one in gone:
        rank = rank_of(node, one)
        node = replaced(node, rank, rank + 1, [])
    for one in added:
        rank = rank_of(node, one)
        node = replaced(node, rank, rank, [one])
    return node


def updated_in_runs(node: Node, gone: Sequence[Any], added: Sequence[Any]) -> Node:
    """Do what `sequences.updated` does, with the cuts that sorted sets had."""
    if len(gone) + len(added) > size_of(node) // 8:
        # So much is new that merging all of it is cheaper.
        lost = dict_from_keys(gone)
        kept = [one for leaf in leaves(node) for one in leaf if one not in lost]
        return replaced([], 0, 0, in_order([*kept, *added]))
    return _with(_without(node, in_order(gone)), in_order(added))


def _without(node: Node, gone: list[Any]) -> Node:
    """Remove elements in ascending order, neighbours together."""
    position = 0
    while position < len(gone):
        rank = rank_of(node, gone[position])
        most = min(len(gone) - position, size_of(node) - rank)
        count = 1
        # All between two of them are among them exactly when they are as far apart in both.
        while (
            2 * count <= most
            and element_at(node, rank + 2 * count - 1) == gone[position + 2 * count - 1]
        ):
            count *= 2
        node = replaced(node, rank, rank + count, [])
        position += count
    return node


def _with(node: Node, added: list[Any]) -> Node:
    """Insert elements in ascending order, together where no other is between them."""
    position = 0
    while position < len(added):
        rank = rank_of(node, added[position])
        end = len(added)
        if end - position > 1 and rank < size_of(node):
            end = bisect_left(added, element_at(node, rank), position + 1)
        node = replaced(node, rank, rank, added[position:end])
        position = end
    return node
