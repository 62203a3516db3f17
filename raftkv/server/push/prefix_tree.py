"""Finds the listeners of all prefixes of a key, in time that is at most linear in the key's length.

It is a radix tree: every node but the root has listeners, or at least two children.
"""

from __future__ import annotations

from collections.abc import Iterator


class _Node[T]:
    """The prefix of length `end`, whose last bytes are `edge`."""

    __slots__ = ("children", "edge", "end", "listeners")

    def __init__(self, edge: bytes, end: int) -> None:
        self.edge = edge
        self.end = end
        self.children: dict[int, _Node[T]] = {}  # by the first byte of their edge
        self.listeners: dict[T, None] = {}


class PrefixTree[T]:
    """Listeners by prefix, each group in the order in which it was added."""

    def __init__(self) -> None:
        self._root: _Node[T] = _Node(b"", 0)

    def __bool__(self) -> bool:
        return bool(self._root.children or self._root.listeners)

    def add(self, prefix: bytes, listener: T) -> None:
        node = self._root
        while (start := node.end) < len(prefix):
            child = node.children.get(prefix[start])
            if child is None:
                child = _Node(prefix[start:], len(prefix))
            elif not prefix.startswith(child.edge, start):
                shared = _shared_length(child.edge, prefix[start : child.end])
                below, child = child, _Node(child.edge[:shared], start + shared)
                below.edge = below.edge[shared:]
                child.children[below.edge[0]] = below
            node.children[prefix[start]] = child
            node = child
        node.listeners[listener] = None

    def remove(self, prefix: bytes, listener: T) -> None:
        """Undo `add`."""
        path = [self._root]
        while path[-1].end < len(prefix):
            path.append(path[-1].children[prefix[path[-1].end]])
        node = path.pop()
        del node.listeners[listener]
        while path and not node.listeners and len(node.children) < 2:
            parent = path.pop()
            if node.children:
                (child,) = node.children.values()
                child.edge = node.edge + child.edge
                parent.children[node.edge[0]] = child
            else:
                del parent.children[node.edge[0]]
            node = parent

    def matching(self, key: bytes, length_min: int = 0) -> list[dict[T, None]]:
        """Return the listeners of each prefix of a key, from the shortest prefix on."""
        found = []
        node, length = self._root, len(key)
        while True:
            end = node.end
            if node.listeners and end >= length_min:
                found.append(node.listeners)
            child = node.children.get(key[end]) if end < length else None
            if child is None or not key.startswith(child.edge, end):
                return found
            node = child

    def __iter__(self) -> Iterator[T]:
        nodes = [self._root]
        for node in nodes:
            yield from node.listeners
            nodes += node.children.values()


def _shared_length(first: bytes, second: bytes) -> int:
    """Return the length of the longest common prefix, without a loop over the bytes."""
    length = min(len(first), len(second))
    difference = int.from_bytes(first[:length]) ^ int.from_bytes(second[:length])
    return length - (difference.bit_length() + 7) // 8
