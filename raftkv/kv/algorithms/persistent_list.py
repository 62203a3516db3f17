"""Persistent (immutable) sequences, used by lists, sorted sets, streams and field deadlines.

A sequence is a counted B-tree: either a leaf, which is a plain list of up to 256 elements, or a
`Branch` over smaller sequences of equal height. An update at any position copies one leaf and the
branches above it and shares the rest, so keeping the old version costs nothing.

Invariants:

* A leaf or branch is never mutated once it is visible.
* No child of a branch is empty.
* `replaced` gives the same shape whether or not it takes its shortcut, `_spliced`.

The shape of the tree depends on its history, so no result may depend on the shape (but see
`old.legacy_persistent_list`).
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import accumulate, pairwise
from typing import Any, Final, cast, final

from raftkv.kv.algorithms.interruptible import in_order

LEAF_MAX: Final = 256
FAN_MAX: Final = 64

type Leaf = list[Any]


@final
class Branch:
    """A node that has too many elements for one leaf.

    Attributes:
        children: The child nodes, in order.
        size: The number of elements.
        starts: The position at which each child but the first starts, minus `shift`.
        shift: Lets versions that differ only in their first child share `starts`.
        separators: The first element of each child but the first.
    """

    __slots__ = ("children", "separators", "shift", "size", "starts")

    def __init__(self, children: list[Node]) -> None:
        self.children = children
        self.starts = list(accumulate(map(size_of, children)))
        self.size = self.starts.pop()
        self.shift = 0
        self.separators = list(map(_first_of, children[1:]))


_allocate: Final = Branch.__new__

type Node = "Leaf | Branch"
# `updated`, or one of its equivalents in `old.legacy_persistent_list`.
type Update = Callable[[Node, Sequence[Any], Sequence[Any]], Node]


def size_of(node: Node) -> int:
    """Return the number of elements."""
    return node.size if type(node) is Branch else len(node)


def _first_of(node: Node) -> Any:
    while type(node) is Branch:
        node = node.children[0]
    return node[0]


def _start_of(node: Branch, number: int) -> int:
    """Return the position at which a child starts."""
    return node.starts[number - 1] + node.shift if number else 0


def element_at(node: Node, position: int) -> Any:
    """Return the element at a zero-based position."""
    while type(node) is Branch:
        number = bisect_right(node.starts, position - node.shift)
        if number:
            position -= node.starts[number - 1] + node.shift
        node = node.children[number]
    return node[position]


def leaves(node: Node) -> Iterator[Leaf]:
    """Yield the leaves in order."""
    if type(node) is Branch:
        for child in node.children:
            yield from leaves(child)
    else:
        yield node


def leaves_backward(node: Node) -> Iterator[Leaf]:
    """Yield the leaves from the last to the first."""
    if type(node) is Branch:
        for child in reversed(node.children):
            yield from leaves_backward(child)
    else:
        yield node


def part(node: Node, first: int, end: int) -> list[Any]:
    """Return the elements from `first` to `end - 1`, which must be in range."""
    if type(node) is not Branch:
        return node[first:end]
    number = bisect_right(node.starts, first - node.shift)
    start = _start_of(node, number)
    found = part(node.children[number], first - start, end - start)
    while len(found) < end - first and (number := number + 1) < len(node.children):
        found += part(node.children[number], 0, end - first - len(found))
    return found


def replaced(node: Node, first: int, end: int, elements: list[Any]) -> Node:
    """Return the sequence with positions `first` to `end - 1` replaced by `elements`."""
    grown = len(elements) - (end - first)
    if type(node) is not Branch:
        if len(node) + grown <= LEAF_MAX:
            leaf = node.copy()
            leaf[first:end] = elements
            return leaf
    elif grown < LEAF_MAX and (root := _spliced(node, first, end, elements, grown)):
        return root
    return _root_of(_replaced(node, first, end, elements))


def _spliced(node: Branch, first: int, end: int, elements: list[Any], grown: int) -> Branch | None:
    """Replace a range within one leaf; None if it spans several, or the tree needs rebalancing."""
    number = bisect_right(node.starts, first - node.shift)
    if number:
        start = node.starts[number - 1] + node.shift
        first -= start
        end -= start
    child: Any = node.children[number]
    if type(child) is Branch:
        child = _spliced(child, first, end, elements, grown)
    elif end <= len(child):
        child = child.copy()
        child[first:end] = elements
    else:
        return None
    branch = _with_child(node, number, child, grown)
    if number and not first and branch:
        branch.separators = node.separators.copy()
        branch.separators[number - 1] = _first_of(child)
    return branch


def _with_child(node: Branch, number: int, child: Any, grown: int) -> Branch | None:
    """Return a branch with the same separators and a new child, which has `grown` more elements.

    Returns None if `child` is None, or if `_replaced` would split or merge it.
    """
    children: list[Any] = node.children
    if type(child) is list:
        least = LEAF_MAX // 4
        if not least <= len(child) <= LEAF_MAX or (number and len(children[number - 1]) < least):
            return None
    elif child is None:
        return None
    else:
        least = FAN_MAX // 4
        if len(child.children) < least or (number and len(children[number - 1].children) < least):
            return None
    branch = _allocate(Branch)
    branch.children = children = children.copy()
    children[number] = child
    branch.size = node.size + grown
    branch.separators = node.separators
    branch.shift = node.shift if number else node.shift + grown
    starts = node.starts
    branch.starts = _moved(starts, number, grown) if 0 < number < len(starts) else starts
    return branch


def _moved(starts: list[int], first: int, distance: int) -> list[int]:
    return starts[:first] + [start + distance for start in starts[first:]]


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
        return _cut(node[:first] + elements + node[end:])
    children = node.children
    left = bisect_right(node.starts, first - node.shift)
    right = max(left, bisect_left(node.starts, end - node.shift))
    start = _start_of(node, left)
    if left == right:
        parts = _replaced(children[left], first - start, end - start, elements)
    else:
        parts = _replaced(children[left], first - start, size_of(children[left]), elements)
        parts += _replaced(children[right], 0, end - _start_of(node, right), [])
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
    return len(node.children) < FAN_MAX // 4 if type(node) is Branch else len(node) < LEAF_MAX // 4


def _joined(first: Node, second: Node) -> list[Node]:
    """Merge two neighbors of equal height into one or two nodes."""
    if type(first) is Branch and type(second) is Branch:
        return _branches(first.children + second.children)
    return _cut(cast(Leaf, first) + cast(Leaf, second))


# --------------------------------------------------------------- sorted sequences


def rank_of(node: Node, bound: Any, key: Callable[[Any], Any] | None = None) -> int:
    """Return the number of elements below `bound` in an ascending sequence.

    If `key` is given, it is applied to the elements but not to `bound`, as in `bisect`.
    """
    rank = 0
    while type(node) is Branch:
        number = bisect_left(node.separators, bound, key=key)
        if number:
            rank += node.starts[number - 1] + node.shift
        node = node.children[number]
    return rank + bisect_left(node, bound, key=key)


def first_from(node: Node, bound: Any) -> Any:
    """Return the first element of an ascending sequence that is not below `bound`, or None."""
    following = None
    while type(node) is Branch:
        number = bisect_left(node.separators, bound)
        if number < len(node.separators):
            following = node.separators[number]
        node = node.children[number]
    position = bisect_left(node, bound)
    return node[position] if position < len(node) else following


def starting_with(node: Node, prefixes: Iterable[Sequence[Any]]) -> dict[Any, Any]:
    """Find the elements that start with given prefixes in a sorted tree, visiting each leaf once.

    Args:
        node: Ascending tuples or bytes, at most one of which starts with each prefix.
        prefixes: In any order; may repeat.

    Returns:
        The element for each prefix that has one, in ascending order.
    """
    found = {}
    leaf: Leaf = []
    position = 0
    for prefix in in_order(prefixes):
        position += 1
        # A run of neighbors, such as the ids of one XACK, needs no search.
        if position < len(leaf) and leaf[position][: len(prefix)] == prefix:
            found[prefix] = leaf[position]
            continue
        if not leaf or leaf[-1] < prefix:
            rank = rank_of(node, prefix)
            if rank == size_of(node):
                break
            leaf = _leaf_at(node, rank)
        position = bisect_left(leaf, prefix)
        if leaf[position][: len(prefix)] == prefix:
            found[prefix] = leaf[position]
    return found


def _leaf_at(node: Node, position: int) -> Leaf:
    while type(node) is Branch:
        number = bisect_right(node.starts, position - node.shift)
        position -= _start_of(node, number)
        node = node.children[number]
    return node


def inserted(node: Node, element: Any) -> Node:
    """Return an ascending sequence with one more element, which must be absent."""
    root = _inserted(node, element)
    if root is None:
        rank = rank_of(node, element)
        return replaced(node, rank, rank, [element])
    return root


def _inserted(node: Any, element: Any) -> Node | None:
    """Insert in one descent; None if the tree needs rebalancing."""
    if type(node) is Branch:
        number = bisect_left(node.separators, element)
        return _with_child(node, number, _inserted(node.children[number], element), 1)
    if len(node) >= LEAF_MAX:
        return None
    leaf: Leaf = node.copy()
    insort(leaf, element)
    return leaf


def removed(node: Node, bound: Any) -> Node:
    """Return an ascending sequence without the element `first_from` finds, which must exist."""
    root = _removed(node, bound)
    if root is None:
        rank = rank_of(node, bound)
        return replaced(node, rank, rank + 1, [])
    return root


def _removed(node: Any, bound: Any) -> Node | None:
    """Remove in one descent; None if the element is a separator or the tree needs rebalancing."""
    if type(node) is Branch:
        number = bisect_left(node.separators, bound)
        return _with_child(node, number, _removed(node.children[number], bound), -1)
    position = bisect_left(node, bound)
    if position == len(node):
        return None
    leaf: Leaf = node.copy()
    del leaf[position]
    return leaf


def updated(node: Node, gone: Sequence[Any], added: Sequence[Any]) -> Node:
    """Return an ascending sequence with some elements removed and others inserted.

    Copies each leaf and branch at most once, however many elements change.

    Args:
        node: An ascending sequence without duplicates.
        gone: Distinct elements to remove, in any order; all must be present.
        added: Distinct elements to insert, in any order; each is absent or in `gone`.
    """
    if len(gone) <= 1 and len(added) <= 1:
        if gone:
            node = removed(node, gone[0])
        return inserted(node, added[0]) if added else node
    gone, added = in_order(gone), in_order(added)
    # A run of neighbors, such as the deliveries of one read, takes a single splice.
    if not gone or not added:
        run = gone or added
        first, last = rank_of(node, run[0]), rank_of(node, run[-1])
        if last - first == max(len(gone) - 1, 0):
            return replaced(node, first, first + len(gone), added)
    return _root_of(_updated(node, gone, added))


def _updated(node: Node, gone: list[Any], added: list[Any]) -> list[Node]:
    """Apply removals and insertions to a subtree; return the resulting non-empty nodes.

    Consumes both lists, which must be sorted.
    """
    if type(node) is not Branch:
        return _cut(_updated_leaf(node, gone, added))
    children, separators = node.children, node.separators
    changes: dict[int, list[Node]] = {}
    number = gone_first = added_first = 0
    while gone_first < len(gone) or added_first < len(added):
        heads = gone[gone_first : gone_first + 1] + added[added_first : added_first + 1]
        number = bisect_right(separators, min(heads), number)
        gone_end, added_end = len(gone), len(added)
        if number < len(separators):
            gone_end = _end_below(gone, gone_first, separators[number])
            added_end = _end_below(added, added_first, separators[number])
        changes[number] = _updated(
            children[number], gone[gone_first:gone_end], added[added_first:added_end]
        )
        gone_first, added_first = gone_end, added_end
    if all(len(changed) == 1 and not _is_small(changed[0]) for changed in changes.values()):
        return [_with_children(node, changes)]
    parts: list[Node] = []
    passed = 0
    for number, changed in changes.items():
        parts = _rebalanced(_rebalanced(parts, [], children[passed:number]), changed, [])
        passed = number + 1
    return _branches(_rebalanced(parts, [], children[passed:]))


def _end_below(elements: list[Any], first: int, bound: Any) -> int:
    """Like `bisect_left`, but quick if the result is near `first`, as for scattered changes."""
    for position in range(first, min(first + 2, len(elements))):
        if not elements[position] < bound:
            return position
    return bisect_left(elements, bound, min(first + 2, len(elements)))


def _with_children(node: Branch, changes: dict[int, list[Node]]) -> Branch:
    """Replace some children by one node each, in ascending order, without visiting the others."""
    branch = _allocate(Branch)
    branch.children = children = node.children.copy()
    branch.separators = node.separators.copy()
    branch.shift = node.shift
    starts: list[int] = []
    grown = 0
    for number, (child,) in changes.items():
        starts += [start + grown for start in node.starts[len(starts) : number]]
        grown += size_of(child) - size_of(children[number])
        children[number] = child
        if number:
            branch.separators[number - 1] = _first_of(child)
    branch.starts = starts + [start + grown for start in node.starts[len(starts) :]]
    branch.size = node.size + grown
    return branch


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
