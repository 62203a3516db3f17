"""Updates of sorted sequences as they were done before cluster version 4.

In those versions, two results depend on the shape of the tree: a lexicographic range in a sorted
set whose scores differ, and whether an XCLAIM that changes nothing creates a revision. Old log
entries replay identically only with exactly the same shape, which these slower functions produce.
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
    """Like `persistent_list.updated`, but keep the legacy tree shape of pending entry lists."""
    for one in gone:
        rank = rank_of(node, one)
        node = replaced(node, rank, rank + 1, [])
    for one in added:
        rank = rank_of(node, one)
        node = replaced(node, rank, rank, [one])
    return node


def updated_in_runs(node: Node, gone: Sequence[Any], added: Sequence[Any]) -> Node:
    """Like `persistent_list.updated`, but keep the legacy tree shape of sorted sets."""
    if len(gone) + len(added) > size_of(node) // 8:
        # With this many changes, rebuilding the sequence is cheaper.
        lost = dict_from_keys(gone)
        kept = [one for leaf in leaves(node) for one in leaf if one not in lost]
        return replaced([], 0, 0, in_order([*kept, *added]))
    return _with(_without(node, in_order(gone)), in_order(added))


def _without(node: Node, gone: list[Any]) -> Node:
    """Remove the sorted elements in `gone`, with one tree update per group of adjacent elements."""
    position = 0
    while position < len(gone):
        rank = rank_of(node, gone[position])
        most = min(len(gone) - position, size_of(node) - rank)
        count = 1
        # A run is contiguous exactly if its ends are equally far apart in `gone` and in `node`.
        while (
            2 * count <= most
            and element_at(node, rank + 2 * count - 1) == gone[position + 2 * count - 1]
        ):
            count *= 2
        node = replaced(node, rank, rank + count, [])
        position += count
    return node


def _with(node: Node, added: list[Any]) -> Node:
    """Insert sorted elements, with one update per group that has the same insertion point."""
    position = 0
    while position < len(added):
        rank = rank_of(node, added[position])
        end = len(added)
        if end - position > 1 and rank < size_of(node):
            end = bisect_left(added, element_at(node, rank), position + 1)
        node = replaced(node, rank, rank, added[position:end])
        position = end
    return node
