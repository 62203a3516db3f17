"""A number for the contents of each database, by which a returned pop finds its place.

A flush gives a database a number that was never used, and SWAPDB exchanges two numbers. So an
element follows its list through a swap, and does not come back after a flush.
"""

from __future__ import annotations

from typing import Final

from raftkv.kv.catalog.databases import DATABASES

# By database.
type Generations = tuple[int, ...]

FIRST_GENERATIONS: Final[Generations] = tuple(range(DATABASES))


def after_flush(generations: Generations, flushed: int | None) -> Generations:
    """Return the numbers after a flush of one database, or with None of all."""
    unused = max(generations) + 1
    return tuple(
        unused + database if flushed in (None, database) else number
        for database, number in enumerate(generations)
    )


def after_swap(generations: Generations, first: int, second: int) -> Generations:
    numbers = list(generations)
    numbers[first], numbers[second] = numbers[second], numbers[first]
    return tuple(numbers)


def checked_generations(generations: Generations) -> Generations:
    """Return the numbers of a snapshot.

    Raises:
        ValueError: They are invalid.
    """
    if not len(generations) == len(set(generations)) == DATABASES:
        raise ValueError("the databases do not have one generation each")
    return generations
