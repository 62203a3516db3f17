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
from collections.abc import Collection, Iterable, Iterator
from itertools import islice
from sys import getsizeof
from typing import Any, Final, final
from zlib import crc32

from raftkv.kv.algorithms.stored_keys import stored_key

LEAF_MAX: Final = 256
_LONG_KEY_BYTES: Final = 8192
_FAN_BITS: Final = 4
_FAN: Final = 1 << _FAN_BITS
_FAN_MASK: Final = _FAN - 1
_TOP_SHIFT: Final = 32 - _FAN_BITS

type Leaf = dict[bytes, Any]


class Irregularities:
    """Records whether this process has built a leaf that is costly to change.

    This is not replicated, so no result may depend on it.

    Attributes:
        exist: Some leaf had megabytes of keys, or more than `LEAF_MAX` keys with one hash.
        copied_bytes: What copying the largest leaf of the second kind takes.
    """

    def __init__(self) -> None:
        self.exist = False
        self.copied_bytes = 0

    def examine(self, leaf: Leaf) -> Leaf:
        """Note a leaf that may be irregular, and return it."""
        if len(leaf) > LEAF_MAX:
            self.exist = True
            self.copied_bytes = max(self.copied_bytes, getsizeof(leaf))
        elif not self.exist:
            self.exist = sum(map(len, leaf)) > LEAF_MAX * _LONG_KEY_BYTES
        return leaf


IRREGULAR: Final = Irregularities()


@final
class Branch:
    """A node that has too many entries for one leaf.

    Attributes:
        children: Sixteen nodes, indexed by four bits of the hash.
        size: Total number of entries.
    """

    __slots__ = ("children", "size")

    def __init__(self, children: list[Node], size: int) -> None:
        self.children = children
        self.size = size


type Node = "Leaf | Branch"


def size_of(node: Node) -> int:
    """Return the number of entries."""
    return node.size if type(node) is Branch else len(node)


def leaf_of(node: Node, key: bytes) -> Leaf:
    """Return the leaf that holds `key`, or would hold it."""
    if type(node) is Branch:
        position = crc32(key)
        shift = _TOP_SHIFT
        while type(node) is Branch:
            node = node.children[position >> shift & _FAN_MASK]
            shift -= _FAN_BITS
    return node


def own_key(node: Node, key: bytes) -> bytes:
    """Return the map's own object for a key, or `key` if it is missing; see `stored_keys`."""
    return stored_key(leaf_of(node, key), key)


def values_of(node: Node, keys: Iterable[bytes]) -> Leaf:
    """Map each of `keys` to its value, or to None if it is missing."""
    if type(node) is dict:
        return {key: node.get(key) for key in keys}
    return {key: leaf_of(node, key).get(key) for key in keys}


def with_entry(node: Node, key: bytes, value: Any) -> tuple[Node, Any]:
    """Like `updated` for one entry; also return the value that it replaces, or None."""
    path = []
    shift = _TOP_SHIFT
    if type(node) is Branch:
        position = crc32(key)
        while type(node) is Branch:
            number = position >> shift & _FAN_MASK
            path.append((node, number))
            node = node.children[number]
            shift -= _FAN_BITS
    leaf: Leaf = node.copy()
    before = leaf.get(key)
    added = 0 if key in leaf else 1
    leaf[key] = value
    is_plain = len(leaf) <= LEAF_MAX and len(key) <= _LONG_KEY_BYTES
    node = leaf if is_plain else _settled(leaf, (key,), shift)
    while path:
        parent, number = path.pop()
        children = parent.children.copy()
        children[number] = node
        node = Branch(children, parent.size + added)
    return node, before


def updated(node: Node, entries: Leaf) -> Node:
    """Return the map with entries added or replaced; new entries go at the end of their leaf."""
    return _updated(node, entries, _TOP_SHIFT)


def _updated(node: Node, entries: Leaf, shift: int) -> Node:
    if type(node) is Branch:
        children, size = node.children.copy(), node.size
        for number, share in _partition(entries, shift):
            child = children[number]
            children[number] = larger = _updated(child, share, shift - _FAN_BITS)
            size += size_of(larger) - size_of(child)
        return Branch(children, size)
    if not node and len(entries) > LEAF_MAX and shift >= 0:
        return _split(entries, shift)
    leaf = node | entries
    return _settled(leaf, entries, shift)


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
    leaf: Leaf = node
    leaf.update(entries)
    return _settled(leaf, entries, shift)


def _settled(leaf: Leaf, added: Iterable[bytes], shift: int) -> Node:
    """Return the node for a leaf that has just received keys."""
    if len(leaf) > LEAF_MAX:
        return _split(leaf, shift) if shift >= 0 else IRREGULAR.examine(leaf)
    for key in added:
        if len(key) > _LONG_KEY_BYTES:
            return IRREGULAR.examine(leaf)
    return leaf


def _split(entries: Leaf, shift: int) -> Node:
    """Build a branch from entries that do not fit in one leaf."""
    children: list[Node] = [{} for _ in range(_FAN)]
    for number, share in _partition(entries, shift):
        children[number] = _settled(share, share, shift - _FAN_BITS)
    return Branch(children, len(entries))


def _partition(entries: Leaf, shift: int) -> Iterable[tuple[int, Leaf]]:
    """Group entries by the child that they belong to, keeping their order."""
    if len(entries) == 1:
        (key,) = entries
        return [(crc32(key) >> shift & _FAN_MASK, entries)]
    shares: defaultdict[int, Leaf] = defaultdict(dict)
    for key, value in entries.items():
        shares[crc32(key) >> shift & _FAN_MASK][key] = value
    return shares.items()


def without_key(node: Node, key: bytes) -> Node:
    """Like `without` for one key, which must be present."""
    path = []
    if type(node) is Branch:
        position = crc32(key)
        shift = _TOP_SHIFT
        while type(node) is Branch:
            if node.size == LEAF_MAX + 1:
                node = _merged(node)
                break
            number = position >> shift & _FAN_MASK
            path.append((node, number))
            node = node.children[number]
            shift -= _FAN_BITS
    leaf: Leaf = node.copy()
    del leaf[key]
    node = leaf
    while path:
        parent, number = path.pop()
        children = parent.children.copy()
        children[number] = node
        node = Branch(children, parent.size - 1)
    return node


def without(node: Node, keys: Collection[bytes]) -> Node:
    """Return the map without `keys`, which must be distinct and present."""
    return _without(node, keys, _TOP_SHIFT)


def _without(node: Node, keys: Collection[bytes], shift: int) -> Node:
    if len(keys) == size_of(node):
        return {}
    if type(node) is Branch:
        children = node.children.copy()
        shares: defaultdict[int, list[bytes]] = defaultdict(list)
        for key in keys:
            shares[crc32(key) >> shift & _FAN_MASK].append(key)
        for number, share in shares.items():
            children[number] = _without(children[number], share, shift - _FAN_BITS)
        branch = Branch(children, node.size - len(keys))
        return branch if branch.size > LEAF_MAX else _merged(branch)
    leaf: Leaf = node.copy()
    for key in keys:
        del leaf[key]
    return leaf


def _merged(branch: Branch) -> Leaf:
    """Return the entries of a branch as one leaf."""
    merged: Leaf = {}
    for leaf in leaves(branch):
        merged.update(leaf)
    return IRREGULAR.examine(merged)


def leaves(node: Node) -> Iterator[Leaf]:
    """Yield the leaves in order, including empty ones."""
    if type(node) is Branch:
        for child in node.children:
            yield from leaves(child)
    else:
        yield node


def items(node: Node) -> Iterator[tuple[bytes, Any]]:
    """Yield the entries in order."""
    for leaf in leaves(node):
        yield from leaf.items()


def keys(node: Node) -> list[bytes]:
    """Return the keys in order."""
    if type(node) is not Branch:
        return list(node)
    return [key for leaf in leaves(node) for key in leaf]


def key_at(node: Node, position: int) -> bytes:
    """Return the key at a position in iteration order."""
    leaf, position = _leaf_at(node, position)
    return next(islice(leaf, position, None))


def keys_at(node: Node, positions: list[int]) -> list[bytes]:
    """Return the keys at the given positions in iteration order."""
    if len(positions) == 1:
        return [key_at(node, positions[0])]
    if type(node) is not Branch or len(positions) * _FAN > node.size:
        ordered = keys(node)
        return [ordered[position] for position in positions]
    # Cache each visited leaf's key list, because there may be thousands of positions.
    seen: dict[int, list[bytes]] = {}
    found = []
    for position in positions:
        leaf, place = _leaf_at(node, position)
        ordered = seen.get(id(leaf)) or seen.setdefault(id(leaf), list(leaf))
        found.append(ordered[place])
    return found


def _leaf_at(node: Node, position: int) -> tuple[Leaf, int]:
    """Return the leaf that holds a position, and the position within that leaf."""
    while type(node) is Branch:
        for child in node.children:
            size = child.size if type(child) is Branch else len(child)
            if position < size:
                break
            position -= size
        node = child
    return node, position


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
        return 0, list(node)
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
        yield node
