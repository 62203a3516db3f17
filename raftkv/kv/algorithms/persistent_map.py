"""Persistent (immutable) maps with bytes keys, used by hashes, sets and sorted sets.

A map is either a leaf, which is a plain dict of up to 256 entries, or a `Branch` of sixteen smaller
maps. Each level selects its child by the next four bits of the key's CRC-32. An update copies one
leaf and the branches above it and shares the rest. It takes microseconds even with a million
entries, and snapshots, undo records and copies keep the old version at no cost.

Invariants:

* A leaf or branch is never mutated once it is visible.
* A node is a leaf exactly when it has at most `LEAF_MAX` entries or the hash bits are used up.

The iteration order therefore depends only on the keys and their insertion order, survives a
snapshot, and never depends on Python's own hash of bytes.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Any, Final, TypeAlias
from zlib import crc32

from raftkv.kv.algorithms.interruptible import dict_from_keys

LEAF_MAX: Final = 256
_FAN_BITS: Final = 4
_FAN: Final = 1 << _FAN_BITS
_FAN_MASK: Final = _FAN - 1
_TOP_SHIFT: Final = 32 - _FAN_BITS

Leaf: TypeAlias = dict[bytes, Any]


class Branch:
    """A node that has too many entries for one leaf.

    Attributes:
        children: Sixteen nodes, indexed by four bits of the hash.
        size: Total number of entries.
    """

    __slots__ = ("children", "size")

    def __init__(self, children: list[Node]) -> None:
        self.children = children
        self.size = sum(map(size_of, children))


Node: TypeAlias = "Leaf | Branch"


def size_of(node: Node) -> int:
    """Return the number of entries."""
    return node.size if type(node) is Branch else len(node)  # type: ignore[arg-type]


def leaf_of(node: Node, key: bytes) -> Leaf:
    """Return the leaf that holds `key`, or would hold it."""
    if type(node) is Branch:
        position = crc32(key)
        shift = _TOP_SHIFT
        while type(node) is Branch:
            node = node.children[position >> shift & _FAN_MASK]
            shift -= _FAN_BITS
    return node  # type: ignore[return-value]


def updated(node: Node, entries: Leaf) -> Node:
    """Return the map with entries added or replaced; new entries go at the end of their leaf."""
    return _updated(node, entries, _TOP_SHIFT)


def _updated(node: Node, entries: Leaf, shift: int) -> Node:
    if type(node) is Branch:
        children = node.children.copy()
        for number, share in _partition(entries, shift):
            children[number] = _updated(children[number], share, shift - _FAN_BITS)
        return Branch(children)
    if not node and len(entries) > LEAF_MAX and shift >= 0:
        return _split(entries, shift)
    leaf = node | entries  # type: ignore[operator]
    return leaf if len(leaf) <= LEAF_MAX or shift < 0 else _split(leaf, shift)


def grown(node: Node, entries: Leaf) -> Node:
    """Like `updated`, but mutates `node`, which must not be shared."""
    return _grown(node, entries, _TOP_SHIFT)


def _grown(node: Node, entries: Leaf, shift: int) -> Node:
    if type(node) is Branch:
        children = node.children
        for number, share in _partition(entries, shift):
            child = children[number]
            before = size_of(child)
            children[number] = child = _grown(child, share, shift - _FAN_BITS)
            node.size += size_of(child) - before
        return node
    leaf: Leaf = node  # type: ignore[assignment]
    leaf.update(entries)
    return leaf if len(leaf) <= LEAF_MAX or shift < 0 else _split(leaf, shift)


def _split(entries: Leaf, shift: int) -> Node:
    """Build a branch from entries that do not fit in one leaf."""
    children: list[Node] = [{} for _ in range(_FAN)]
    for number, share in _partition(entries, shift):
        is_leaf = len(share) <= LEAF_MAX or shift < _FAN_BITS
        children[number] = share if is_leaf else _split(share, shift - _FAN_BITS)
    return Branch(children)


def _partition(entries: Leaf, shift: int) -> Iterable[tuple[int, Leaf]]:
    """Group entries by the child that they belong to, keeping their order."""
    if len(entries) == 1:
        (key,) = entries
        return [(crc32(key) >> shift & _FAN_MASK, entries)]
    shares: defaultdict[int, Leaf] = defaultdict(dict)
    for key, value in entries.items():
        shares[crc32(key) >> shift & _FAN_MASK][key] = value
    return shares.items()


def without(node: Node, keys: Iterable[bytes]) -> Node:
    """Return the map without `keys`, all of which must be present."""
    return _without(node, dict_from_keys(keys), _TOP_SHIFT)


def _without(node: Node, keys: Leaf, shift: int) -> Node:
    if type(node) is Branch:
        children = node.children.copy()
        for number, share in _partition(keys, shift):
            children[number] = _without(children[number], share, shift - _FAN_BITS)
        branch = Branch(children)
        if branch.size > LEAF_MAX:
            return branch
        return {key: value for leaf in leaves(branch) for key, value in leaf.items()}
    leaf: Leaf = node.copy()  # type: ignore[union-attr]
    for key in keys:
        del leaf[key]
    return leaf


def leaves(node: Node) -> Iterator[Leaf]:
    """Yield the leaves in order, including empty ones."""
    if type(node) is Branch:
        for child in node.children:
            yield from leaves(child)
    else:
        yield node  # type: ignore[misc]


def items(node: Node) -> Iterator[tuple[bytes, Any]]:
    """Yield the entries in order."""
    for leaf in leaves(node):
        yield from leaf.items()


def keys(node: Node) -> list[bytes]:
    """Return the keys in order."""
    if type(node) is not Branch:
        return list(node)  # type: ignore[arg-type]
    return [key for leaf in leaves(node) for key in leaf]


def keys_at(node: Node, positions: list[int]) -> list[bytes]:
    """Return the keys at the given positions in iteration order."""
    if type(node) is not Branch or len(positions) * _FAN > node.size:
        ordered = keys(node)
        return [ordered[position] for position in positions]
    # Cache each visited leaf's key list, because there may be thousands of positions.
    seen: dict[int, list[bytes]] = {}
    found = []
    for position in positions:
        part: Node = node
        while type(part) is Branch:
            for child in part.children:
                size = size_of(child)
                if position < size:
                    part = child
                    break
                position -= size
        ordered = seen.get(id(part)) or seen.setdefault(id(part), list(part))  # type: ignore[arg-type]
        found.append(ordered[position])
    return found


def page(node: Node, cursor: int, count: int) -> tuple[int, list[bytes]]:
    """Return the next cursor (0 at the end) and one page of keys, for HSCAN and the like.

    A cursor is a position in the order of the keys' CRC-32, so it stays valid while keys are added
    and removed. A map that is a single leaf is always returned whole.

    Args:
        node: The map.
        cursor: 0 for the first page, then the cursor that the previous page returned.
        count: Minimum number of keys, if that many remain.
    """
    if type(node) is not Branch:
        return 0, list(node)  # type: ignore[arg-type]
    found: list[bytes] = []
    for leaf in _leaves_from(node, cursor, 0, _TOP_SHIFT):
        pairs = sorted((crc32(key), key) for key in leaf)
        first = bisect_left(pairs, (cursor,))
        end = min(first + max(count - len(found), 0), len(pairs))
        # Return keys with equal hashes together: a cursor cannot point between them.
        while first < end < len(pairs) and pairs[end][0] == pairs[end - 1][0]:
            end += 1
        found += [key for _, key in pairs[first:end]]
        if end < len(pairs):
            return pairs[end][0], found
    return 0, found


def _leaves_from(node: Node, cursor: int, lowest: int, shift: int) -> Iterator[Leaf]:
    """Yield the leaves that may hold keys with a hash of at least `cursor`."""
    if type(node) is Branch:
        for number, child in enumerate(node.children):
            low = lowest + (number << shift)
            if low + (1 << shift) > cursor:
                yield from _leaves_from(child, cursor, low, shift - _FAN_BITS)
    else:
        yield node  # type: ignore[misc]
