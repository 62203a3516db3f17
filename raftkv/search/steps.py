"""Long work as generators, which `engine` interleaves with the node's other work.

A generator yields the cost of what it has just done, in estimated microseconds. Estimates need no
clock, so the simulator can replay them. No step should cost more than a few milliseconds.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator
from itertools import islice
from typing import Final

type Steps[T] = Generator[int, None, T]

CHUNK_ITEMS: Final = 512


def chunks[T](items: Iterable[T], size: int = CHUNK_ITEMS) -> Iterator[list[T]]:
    iterator = iter(items)
    while chunk := list(islice(iterator, size)):
        yield chunk


def release(tables: Iterable[object]) -> Steps[None]:
    """Empty the lists and dictionaries among `tables`, so that freeing them takes no long call."""
    for table in tables:
        while isinstance(table, list) and table:
            del table[-CHUNK_ITEMS:]
            yield CHUNK_ITEMS // 4
        while isinstance(table, dict) and table:
            for _ in range(min(len(table), CHUNK_ITEMS)):
                table.popitem()
            yield CHUNK_ITEMS // 2
