"""Long strings in pieces, so that an edit copies one piece instead of the whole value.

A stored string is `bytes` until it is edited while longer than `SHORT_BYTES_MAX`. From then on it
is a `LongString`: an immutable tree whose leaves are the pieces. Both forms support `len`, slicing
and `bytes`. Nodes may hold the same string in different forms, because a snapshot loads as `bytes`,
so nothing observable may depend on the form. See ADR 65.

Invariant: every piece but the last has `PIECE_BYTES` bytes, and every branch but the last of its
level has `_FANOUT` children. An offset therefore spells the path to its piece.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Sequence
from sys import getrefcount
from typing import Any, Final
from weakref import ref

from raftkv.kv.guard import uninterruptible

# Copying a string of this size takes about as long as editing a piece.
SHORT_BYTES_MAX: Final = 64 * 1024
PIECE_BYTES: Final = 4096

# A branch's "shift" is the binary logarithm of the bytes under each of its children.
_PIECE_SHIFT: Final = 12
_LEVEL_SHIFT: Final = 5
_FANOUT: Final = 1 << _LEVEL_SHIFT

# Limit: bytes of joined copies that are kept although nothing uses them.
IDLE_COPIES_BYTES_MAX: Final = 4 * 1024 * 1024
# What `getrefcount` returns for an object that only one attribute holds.
_REFERENCES_OF_AN_ATTRIBUTE: Final = 2

# A plain tuple of pieces, or a `_Branch`.
type _Node = tuple[Any, ...]


class _Branch(tuple[Any, ...]):
    """A node whose children are nodes; lazy free recognizes it by `children`."""

    __slots__ = ()

    @property
    def children(self) -> _Node:
        return self


class LongString:
    """An immutable string in pieces.

    It also has the attributes through which the keyspace accounts for a collection, expires it and
    frees it, with the values that make it count exactly like `bytes`.
    """

    __slots__ = ("__weakref__", "content_bytes", "joined", "root", "shift")

    type_name: Final = "string"
    encoding: Final = b"raw"
    overhead_bytes: Final = 0
    due_ms: Final = 0

    def __init__(self, root: _Node, shift: int, content_bytes: int) -> None:
        self.root = root
        self.shift = shift
        self.content_bytes = content_bytes
        self.joined: bytes | None = None

    def __len__(self) -> int:
        return self.content_bytes

    def __bytes__(self) -> bytes:
        """Return the whole string; all who use it at the same time share one copy."""
        joined = self.joined
        if joined is None:
            joined = _joined(self.root, self.shift, 0, self.content_bytes)
            COPIES.keep(self, joined)
        return joined

    def __getitem__(self, span: slice) -> bytes:
        start, end, _ = span.indices(self.content_bytes)
        if start >= end:
            return b""
        if start >> _PIECE_SHIFT == (end - 1) >> _PIECE_SHIFT:
            node: Any = self.root
            for shift in range(self.shift, _PIECE_SHIFT - 1, -_LEVEL_SHIFT):
                node = node[start >> shift & _FANOUT - 1]
            first = start & PIECE_BYTES - 1
            part: bytes = node[first : first + end - start]
            return part
        if end - start == self.content_bytes:
            return bytes(self)
        return _joined(self.root, self.shift, start, end)

    @property
    def size(self) -> int:
        """Number of full pieces."""
        return self.content_bytes >> _PIECE_SHIFT

    def roots(self) -> tuple[object, ...]:
        return (self.root,)

    def own_deadline(self, deadline_ms: int) -> int:
        return deadline_ms

    def with_deadline(self, deadline_ms: int) -> tuple[LongString, int]:
        return self, deadline_ms

    def reverted(self, edit: Sequence[Any]) -> String:
        return reverted(self, edit)


type String = bytes | LongString


class JoinedCopies:
    """A cache of the joined copies of long strings.

    A short request can ask for one value thousands of times, so a copy stays while a result still
    uses it. Of the others, only `IDLE_COPIES_BYTES_MAX` stay.

    Attributes:
        byte_count: Size of the copies, including those whose string has been freed since.
    """

    __slots__ = ("_queue", "byte_count")

    def __init__(self) -> None:
        self._queue: deque[tuple[ref[LongString], int]] = deque()
        self.byte_count = 0

    @uninterruptible
    def keep(self, value: LongString, joined: bytes) -> None:
        """Cache the copy of `value`, and release others with as much work as it took to join."""
        self.release(value.size)
        value.joined = joined
        self._queue.append((ref(value), len(joined)))
        self.byte_count += len(joined)

    def release(self, steps: int) -> None:
        """While the cache is too large, examine up to `steps` copies and drop the unused ones."""
        queue = self._queue
        for _ in range(min(steps, len(queue))):
            if self.byte_count <= IDLE_COPIES_BYTES_MAX:
                return
            reference, size = item = queue.popleft()
            value = reference()
            if value is not None:
                if getrefcount(value.joined) > _REFERENCES_OF_AN_ATTRIBUTE:
                    queue.append(item)
                    continue
                value.joined = None
            self.byte_count -= size


COPIES: Final = JoinedCopies()


# ---------------------------------------------------------------- editing


def overwritten(value: String, offset: int, data: bytes) -> String:
    """Return the string with `data` written at `offset`; a gap is filled with zero bytes."""
    length = len(value)
    if offset > length:
        offset, data = length, bytes(offset - length) + data
    end = offset + len(data)
    if isinstance(value, bytes):
        if max(length, end) <= SHORT_BYTES_MAX:
            return value[:offset] + data + value[end:]
        value = in_pieces(value)
    root, shift = value.root, value.shift
    if end > length:
        length = end
        while length > _FANOUT << shift:
            root, shift = _Branch((root,)), shift + _LEVEL_SHIFT
    return LongString(_patched(root, shift, offset, data), shift, length)


def inverse_edit(before: String, spans: Iterable[tuple[int, int]]) -> list[Any]:
    """Return the edit that `reverted` needs to restore `before` after writes to these spans.

    A span is an offset and an end, and may reach past the string.
    """
    length = len(before)
    edit: list[Any] = [length]
    for start, end in spans:
        if start < length:
            edit += (start, before[start:end])
    return edit


def reverted(value: String, edit: Sequence[Any]) -> String:
    """Take back a write.

    Args:
        value: The string after the write.
        edit: The length before it; then, for each part of the old string that it overwrote, the
            offset and the old bytes.
    """
    length = edit[0]
    if length < len(value):
        if length <= SHORT_BYTES_MAX:
            value = value[:length]
        else:
            value = in_pieces(value)
            value = LongString(_cut(value.root, value.shift, length), value.shift, length)
    for offset, data in zip(edit[1::2], edit[2::2], strict=True):
        value = overwritten(value, offset, data)
    return value


def is_equal(first: String, second: String) -> bool:
    """Whether two strings have the same bytes; quick if one is an edit of the other."""
    if len(first) != len(second):
        return False
    if type(first) is type(second) is LongString and first.shift == second.shift:
        # Tuples compare their items by identity first.
        return first.root == second.root
    return bytes(first) == bytes(second)


def in_pieces(value: String) -> LongString:
    if not isinstance(value, bytes):
        return value
    shift = _PIECE_SHIFT
    while len(value) > _FANOUT << shift:
        shift += _LEVEL_SHIFT
    return LongString(_built(value, shift), shift, len(value))


# ---------------------------------------------------------------- the tree


def _node(children: Iterable[Any], shift: int) -> _Node:
    return tuple(children) if shift == _PIECE_SHIFT else _Branch(children)


def _built(data: bytes, shift: int) -> _Node:
    """Return a node that holds `data`, which must fit."""
    nodes: list[Any] = [data[at : at + PIECE_BYTES] for at in range(0, len(data), PIECE_BYTES)]
    for level in range(_PIECE_SHIFT, shift, _LEVEL_SHIFT):
        nodes = [_node(nodes[at : at + _FANOUT], level) for at in range(0, len(nodes), _FANOUT)]
    return _node(nodes, shift)


def _patched(node: _Node, shift: int, offset: int, data: bytes) -> _Node:
    """Return a copy of `node` with `data` at `offset`, which is at most its length."""
    children = list(node)
    index, inner = offset >> shift, offset & (1 << shift) - 1
    done = 0
    while done < len(data):
        part = data[done : done + (1 << shift) - inner]
        if index == len(children):
            children.append(part if shift == _PIECE_SHIFT else _built(part, shift - _LEVEL_SHIFT))
        elif shift == _PIECE_SHIFT:
            piece = children[index]
            children[index] = piece[:inner] + part + piece[inner + len(part) :]
        else:
            children[index] = _patched(children[index], shift - _LEVEL_SHIFT, inner, part)
        done += len(part)
        index, inner = index + 1, 0
    return _node(children, shift)


def _cut(node: _Node, shift: int, length: int) -> _Node:
    """Return a node with the first `length` bytes of `node`, at least one."""
    index = (length - 1) >> shift
    last, rest = node[index], length - (index << shift)
    last = last[:rest] if shift == _PIECE_SHIFT else _cut(last, shift - _LEVEL_SHIFT, rest)
    return _node((*node[:index], last), shift)


def _joined(root: _Node, shift: int, start: int, end: int) -> bytes:
    """Return the bytes from `start` up to `end`; the range must be valid and not empty."""
    nodes: list[Any] = [root]
    for level in range(shift, _PIECE_SHIFT - 1, -_LEVEL_SHIFT):
        children: list[Any] = []
        for node in nodes:
            children += node
        first = start >> level & _FANOUT - 1
        nodes = children[first : first + ((end - 1) >> level) - (start >> level) + 1]
    nodes[-1] = nodes[-1][: ((end - 1) & PIECE_BYTES - 1) + 1]
    nodes[0] = nodes[0][start & PIECE_BYTES - 1 :]
    return b"".join(nodes)
