"""A persistent map that reads like a dict, for the groups of a stream and their consumers.

A small one is a plain dict, so the usual case pays for no wrapper.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import chain
from typing import Any

from raftkv.kv.algorithms import persistent_map
from raftkv.kv.algorithms.persistent_map import Branch


class _Trie(Mapping[bytes, Any]):  # noqa: PLW1641
    """A read-only view of a map with several leaves."""

    __slots__ = ("root",)

    def __init__(self, root: Branch) -> None:
        self.root = root

    def __getitem__(self, key: bytes) -> Any:
        return persistent_map.leaf_of(self.root, key)[key]

    def __iter__(self) -> Iterator[bytes]:
        return chain.from_iterable(persistent_map.leaves(self.root))

    def __len__(self) -> int:
        return self.root.size

    def __eq__(self, other: object) -> bool:
        """Compare by leaves, skipping shared ones; equal maps have the same shape."""
        if type(other) is not _Trie:
            return super().__eq__(other)
        return [*persistent_map.leaves(self.root)] == [*persistent_map.leaves(other.root)]


def updated[Value](
    mapping: Mapping[bytes, Value], entries: dict[bytes, Value]
) -> Mapping[bytes, Value]:
    """Return the map with entries added or replaced."""
    if type(mapping) is dict and len(mapping) + len(entries) <= persistent_map.LEAF_MAX:
        return mapping | entries
    return _wrap(persistent_map.updated(_root_of(mapping), entries))


def grown[Value](
    mapping: Mapping[bytes, Value], entries: dict[bytes, Value]
) -> Mapping[bytes, Value]:
    """Like `updated`, but mutates `mapping`, which must not be shared."""
    return _wrap(persistent_map.grown(_root_of(mapping), entries))


def without[Value](mapping: Mapping[bytes, Value], key: bytes) -> Mapping[bytes, Value]:
    """Return the map without a key, which must be present."""
    return _wrap(persistent_map.without_key(_root_of(mapping), key))


def own_key[Value](mapping: Mapping[bytes, Value], key: bytes) -> bytes:
    """Return the map's own object for a key, or `key` if it is missing."""
    return persistent_map.own_key(_root_of(mapping), key)


def values[Value](mapping: Mapping[bytes, Value]) -> Iterator[Value]:
    """Like `mapping.values()`, but without a lookup per key."""
    return chain.from_iterable(map(dict.values, persistent_map.leaves(_root_of(mapping))))


def _root_of(mapping: Mapping[bytes, Any]) -> Any:
    return mapping.root if type(mapping) is _Trie else mapping


def _wrap(root: persistent_map.Node) -> Mapping[bytes, Any]:
    return _Trie(root) if isinstance(root, Branch) else root
