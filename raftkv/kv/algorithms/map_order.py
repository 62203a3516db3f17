"""Notes on the order of a map's keys, from which the order before a change can be restored.

Only a map that is a single leaf is in insertion order, so only such a map gets a note. Two changes
lose that order: removing keys, and growing beyond one leaf. Notes are part of the snapshot format.
"""

from __future__ import annotations

from collections.abc import Collection
from operator import indexOf

from raftkv.kv.algorithms.persistent_map import Leaf, Node

# The position of each removed key; or, for each key, its rank among the sorted keys; or no note.
type Order = list[int] | bytes | None


def before_removing(node: Node, keys: Collection[bytes]) -> Order:
    """Return the note for removing `keys`, all of which must be present."""
    if type(node) is not dict:
        return None
    if len(keys) == 1:
        (key,) = keys
        return [indexOf(node, key)]
    positions = {key: position for position, key in enumerate(node)}
    return [positions[key] for key in keys]


def before_splitting(node: Node) -> Order:
    """Return the note for a single leaf that is about to grow beyond `LEAF_MAX` keys."""
    leaf: Leaf = node  # type: ignore[assignment]
    ranks = {key: rank for rank, key in enumerate(sorted(leaf))}
    return bytes(map(ranks.__getitem__, leaf))


def restored(node: Node, order: Order) -> Node:
    """Return the map in its noted order.

    Args:
        node: The map with its former keys; those that were removed come last, as they were noted.
        order: The note.
    """
    if order is None:
        return node
    leaf: Leaf = node  # type: ignore[assignment]
    if isinstance(order, bytes):
        keys = list(map(sorted(leaf).__getitem__, order))
    else:
        keys = list(leaf)
        removed = keys[-len(order) :]
        del keys[-len(order) :]
        for position, key in sorted(zip(order, removed, strict=True)):
            keys.insert(position, key)
    return {key: leaf[key] for key in keys}
