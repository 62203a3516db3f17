"""Compares the numbered messages of one publisher with what one subscriber received."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from itertools import pairwise


def by_publisher(lines: Iterable[str]) -> dict[str, list[int]]:
    """Group lines of the form `publisher:number`."""
    numbers = defaultdict(list)
    for line in lines:
        publisher, _, number = line.partition(":")
        numbers[publisher].append(int(number))
    return numbers


def flaws(
    acknowledged: Sequence[int], received: Sequence[int], resent: Sequence[int] = ()
) -> dict[str, list[int]]:
    """Return the numbers that were lost, repeated, reordered or unacknowledged, if any.

    Each entry of `resent` excuses one more copy of its message, at any later place.
    """
    first_copies = list(dict.fromkeys(received))
    found = {
        "lost": sorted(set(acknowledged) - set(received)),
        "repeated": list((Counter(received) - Counter(first_copies) - Counter(resent)).elements()),
        "reordered": [late for early, late in pairwise(first_copies) if late < early],
        "unacknowledged": sorted(set(received) - set(acknowledged)),
    }
    return {kind: numbers for kind, numbers in found.items() if numbers}
