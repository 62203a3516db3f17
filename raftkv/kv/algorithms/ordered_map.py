"""A persistent map that remembers the order in which its keys were added."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from raftkv.kv.algorithms import persistent_dict


class OrderedMap[Value](Mapping[bytes, Value]):
    """Immutable. A change takes logarithmic time, and an iteration sorts."""

    __slots__ = ("_added", "_numbered")

    def __init__(
        self, numbered: Mapping[bytes, tuple[int, Value]] | None = None, added: int = 0
    ) -> None:
        self._numbered = numbered or {}
        self._added = added

    def __getitem__(self, key: bytes) -> Value:
        return self._numbered[key][1]

    def __iter__(self) -> Iterator[bytes]:
        numbered = self._numbered
        return iter(sorted(numbered, key=lambda key: numbered[key][0]))

    def __len__(self) -> int:
        return len(self._numbered)

    def with_last(self, key: bytes, value: Value) -> OrderedMap[Value]:
        """Return the map with an entry at its end, in place of any other with that key."""
        numbered = persistent_dict.updated(self._numbered, {key: (self._added, value)})
        return OrderedMap(numbered, self._added + 1)

    def without(self, key: bytes) -> OrderedMap[Value]:
        """Return the map without a key, which must be present."""
        return OrderedMap(persistent_dict.without(self._numbered, key), self._added)
