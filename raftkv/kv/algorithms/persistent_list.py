"""Persistent (immutable) sequences, used by lists, sorted sets, streams and field deadlines.

A sequence is a counted B-tree: either a leaf, which is a plain list of up to 256 elements, or a
`Branch` over smaller sequences of equal height. An update at any position copies one leaf and the
branches above it and shares the rest, so keeping the old version costs nothing.

Invariants:

* A leaf or branch is never mutated once it is visible.
* No child of a branch is empty.

The shape of the tree depends on its history, so no result may depend on the shape (but see
`legacy_persistent_list`).
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import accumulate, pairwise
from typing import Any, Final, TypeAlias

from raftkv.kv.algorithms.interruptible import in_order

LEAF_MAX: Final = 256
FAN_MAX: Final = 64

Leaf: TypeAlias = list[Any]


class Branch:
    """A node that has too many elements for one leaf.

    Attributes:
        children: The child nodes, in order.
        ends: The cumulative number of elements at the end of each child.
    """

    __slots__ = ("children", "ends")

    def __init__(self, children: list[Node]) -> None:
        self.children = children
        self.ends = list(accumulate(map(size_of, children)))


Node: TypeAlias = "Leaf | Branch"
# `updated`, or one of its equivalents in `legacy_persistent_list`.
Update: TypeAlias = Callable[[Node, Sequence[Any], Sequence[Any]], Node]


def size_of(node: Node) -> int:
    """Return the number of elements."""
    return len(node) if type(node) is list else node.ends[-1]  # type: ignore[union-attr]


def element_at(node: Node, position: int) -> Any:
    """Return the element at a zero-based position."""
    while type(node) is Branch:
        number = bisect_right(node.ends, position)
        if number:
            position -= node.ends[number - 1]
        node = node.children[number]
    return node[position]  # type: ignore[index]


def leaves(node: Node) -> Iterator[Leaf]:
    """Yield the leaves in order."""
    if type(node) is Branch:
        for child in node.children:
            yield from leaves(child)
    else:
        yield node  # type: ignore[misc]


def part(node: Node, first: int, end: int) -> list[Any]:
    """Return the elements from `first` to `end - 1`, which must be in range."""
    found: list[Any] = []
    _collect(node, first, end, found)
    return found


def _collect(node: Node, first: int, end: int, found: list[Any]) -> None:
    if type(node) is not Branch:
        found += node[first:end]  # type: ignore[index]
        return
    start = 0
    for number in range(bisect_right(node.ends, first), len(node.children)):
        start = node.ends[number - 1] if number else 0
        if start >= end:
            break
        _collect(node.children[number], max(first - start, 0), end - start, found)


def replaced(node: Node, first: int, end: int, elements: list[Any]) -> Node:
    """Return the sequence with positions `first` to `end - 1` replaced by `elements`."""
    return _root_of(_replaced(node, first, end, elements))


def _root_of(parts: list[Node]) -> Node:
    """Build one tree from nodes of equal height."""
    while len(parts) > 1:
        parts = _branches(parts)
    if not parts:
        return []
    root = parts[0]
    while type(root) is Branch and len(root.children) == 1:
        root = root.children[0]
    return root


def _replaced(node: Node, first: int, end: int, elements: list[Any]) -> list[Node]:
    """Replace a range in a subtree; return the resulting non-empty nodes, of the same height."""
    if type(node) is not Branch:
        return _cut(node[:first] + elements + node[end:])  # type: ignore[index]
    ends, children = node.ends, node.children
    left = min(bisect_right(ends, first), len(children) - 1)
    right = max(left, min(bisect_left(ends, end), len(children) - 1))
    start = ends[left - 1] if left else 0
    if left == right:
        parts = _replaced(children[left], first - start, end - start, elements)
    else:
        parts = _replaced(children[left], first - start, ends[left] - start, elements)
        parts += _replaced(children[right], 0, end - ends[right - 1], [])
    return _branches(_rebalanced(children[:left], parts, children[right + 1 :]))


def _cut(elements: Leaf) -> list[Node]:
    """Split a list into leaves of at most `LEAF_MAX` elements."""
    size = len(elements)
    if size <= LEAF_MAX:
        return [elements] if elements else []
    count = -(-size // LEAF_MAX)
    bounds = [size * number // count for number in range(count + 1)]
    return [elements[first:end] for first, end in pairwise(bounds)]


def _branches(parts: list[Node]) -> list[Node]:
    """Group nodes of equal height under branches of at most `FAN_MAX` children."""
    size = len(parts)
    if not size:
        return []
    count = -(-size // FAN_MAX)
    bounds = [size * number // count for number in range(count + 1)]
    return [Branch(parts[first:end]) for first, end in pairwise(bounds)]


def _rebalanced(left: list[Node], parts: list[Node], right: list[Node]) -> list[Node]:
    """Concatenate nodes of equal height, merging small ones in `parts` with a neighbor."""
    for one in parts:
        if left and (_is_small(one) or _is_small(left[-1])):
            left[-1:] = _joined(left[-1], one)
        else:
            left.append(one)
    if right and left and _is_small(left[-1]):
        right[:1] = _joined(left.pop(), right[0])
    return left + right


def _is_small(node: Node) -> bool:
    return len(node.children) < FAN_MAX // 4 if type(node) is Branch else len(node) < LEAF_MAX // 4  # type: ignore[arg-type]


def _joined(first: Node, second: Node) -> list[Node]:
    """Merge two neighbors of equal height into one or two nodes."""
    if type(first) is Branch and type(second) is Branch:
        return _branches(first.children + second.children)
    return _cut(first + second)  # type: ignore[operator]


# --------------------------------------------------------------- sorted sequences


def _first_of(node: Node) -> Any:
    while type(node) is Branch:
        node = node.children[0]
    return node[0]  # type: ignore[index]


def rank_of(node: Node, bound: Any, key: Callable[[Any], Any] | None = None) -> int:
    """Return the number of elements below `bound` in an ascending sequence.

    If `key` is given, it is applied to the elements but not to `bound`, as in `bisect`.
    """

    def first_key(child: Node) -> Any:
        first = _first_of(child)
        return first if key is None else key(first)

    rank = 0
    while type(node) is Branch:
        number = max(bisect_left(node.children, bound, key=first_key) - 1, 0)
        if number:
            rank += node.ends[number - 1]
        node = node.children[number]
    return rank + bisect_left(node, bound, key=key)  # type: ignore[arg-type]


def starting_with(node: Node, prefixes: Iterable[tuple[Any, ...]]) -> dict[Any, Any]:
    """Find the tuples that start with given prefixes in a sorted tree, visiting each leaf once.

    Args:
        node: Ascending tuples, at most one of which starts with each prefix.
        prefixes: In any order; may repeat.

    Returns:
        The element for each prefix that has one, in ascending order.
    """
    found = {}
    leaf: Leaf = []
    for prefix in in_order(prefixes):
        if not leaf or leaf[-1] < prefix:
            rank = rank_of(node, prefix)
            if rank == size_of(node):
                break
            leaf = _leaf_at(node, rank)
        element = leaf[bisect_left(leaf, prefix)]
        if element[: len(prefix)] == prefix:
            found[prefix] = element
    return found


def _leaf_at(node: Node, position: int) -> Leaf:
    while type(node) is Branch:
        number = bisect_right(node.ends, position)
        if number:
            position -= node.ends[number - 1]
        node = node.children[number]
    return node  # type: ignore[return-value]


def updated(node: Node, gone: Sequence[Any], added: Sequence[Any]) -> Node:
    """Return an ascending sequence with some elements removed and others inserted.

    Copies each leaf and branch at most once, however many elements change.

    Args:
        node: An ascending sequence without duplicates.
        gone: Distinct elements to remove, in any order; all must be present.
        added: Distinct elements to insert, in any order; each is absent or in `gone`.
    """
    if not gone and not added:
        return node
    if len(gone) + len(added) == 1:
        # Fast path for the usual case.
        rank = rank_of(node, (gone or added)[0])
        return replaced(node, rank, rank + len(gone), list(added))
    return _root_of(_updated(node, in_order(gone), in_order(added)))


def _updated(node: Node, gone: list[Any], added: list[Any]) -> list[Node]:
    """Apply removals and insertions to a subtree; return the resulting non-empty nodes.

    Consumes both lists, which must be sorted.
    """
    if type(node) is not Branch:
        return _cut(_updated_leaf(node, gone, added))  # type: ignore[arg-type]
    children = node.children
    parts: list[Node] = []
    passed = gone_first = added_first = 0
    while heads := gone[gone_first : gone_first + 1] + added[added_first : added_first + 1]:
        following = bisect_right(children, min(heads), passed + 1, key=_first_of)
        gone_end, added_end = len(gone), len(added)
        if following < len(children):
            bound = _first_of(children[following])
            gone_end = bisect_left(gone, bound, gone_first)
            added_end = bisect_left(added, bound, added_first)
        changed = _updated(
            children[following - 1], gone[gone_first:gone_end], added[added_first:added_end]
        )
        parts = _rebalanced(_rebalanced(parts, [], children[passed : following - 1]), changed, [])
        passed, gone_first, added_first = following, gone_end, added_end
    return _branches(_rebalanced(parts, [], children[passed:]))


def _updated_leaf(leaf: Leaf, gone: list[Any], added: list[Any]) -> Leaf:
    if len(gone) == len(leaf):
        return added
    kept = leaf.copy()
    for one in gone:
        del kept[bisect_left(kept, one)]
    few, many = (added, kept) if len(added) < len(kept) else (kept, added)
    for one in few:
        insort(many, one)
    return many
