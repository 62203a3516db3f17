"""Finds the object that a dict holds as its key.

Each command brings its own copy of a name, while a dict keeps the first. An index that kept the
command's copy would hold the name twice, though it is accounted once.
"""

from __future__ import annotations

from collections.abc import Container


class _Probe:
    """Stands for a key in a lookup, and takes the equal key that it is compared with."""

    __slots__ = ("key",)

    key: bytes

    def __hash__(self) -> int:
        return hash(self.key)

    def __eq__(self, other: object) -> bool:
        if type(other) is not bytes or other != self.key:
            return False
        self.key = other
        return True


def stored_key(keys: Container[object], key: bytes) -> bytes:
    """Return the key of a dict that equals `key`, or else `key`, in constant time."""
    probe = _Probe()
    probe.key = key
    return probe.key if probe in keys else key
