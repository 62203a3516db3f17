"""A store with a small stream, for tests of consumer groups."""

from __future__ import annotations

from typing import Any

from raftkv.kv.catalog import cluster_version
from tests.support.kv.commands import parsed
from tests.support.kv.driver import apply, store_at

START_MS = 1_000_000


class Jobs:
    """The stream `s` has the ids 1 to 6. At `START_MS`, `c` of the group `g` has read 1 to 4."""

    def __init__(self, version: int = cluster_version.NEWEST) -> None:
        self.store = store_at(version)
        self.now_ms = START_MS
        self(*(f"XADD s {number} f v" for number in range(1, 7)))
        self("XGROUP CREATE s g 0", "XREADGROUP GROUP g c COUNT 4 STREAMS s >")

    def __call__(self, *lines: str) -> Any:
        """Apply requests, and return the last result."""
        return apply(self.store, [*map(parsed, lines)], at_ms=self.now_ms)[-1]

    def entries(self) -> list[int]:
        return numbers(self("XRANGE s - +"))

    def pending(self, group: str = "g") -> list[int]:
        return numbers(self(f"XPENDING s {group} - + 99"))


def numbers(rows: list[Any]) -> list[int]:
    """Return the first number of the id that each row starts with."""
    return [int(row[0].partition(b"-")[0]) for row in rows]
