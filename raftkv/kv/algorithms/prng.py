"""Deterministic random choices, for commands such as SPOP, SRANDMEMBER and RANDOMKEY.

Every node makes the same choice because the seed is in the log: a write uses the seed of its batch,
and a read carries its own.
"""

from __future__ import annotations

from typing import Final

_MASK_64: Final = 2**64 - 1


def next_random(state: int) -> tuple[int, int]:
    """Advance the SplitMix64 generator (Steele, Lea and Flood, 2014).

    Returns:
        The next state, and 64 random bits.
    """
    state = (state + 0x9E3779B97F4A7C15) & _MASK_64
    mixed = ((state ^ state >> 30) * 0xBF58476D1CE4E5B9) & _MASK_64
    mixed = ((mixed ^ mixed >> 27) * 0x94D049BB133111EB) & _MASK_64
    return state, mixed ^ mixed >> 31


def random_positions(seed: int, size: int, count: int) -> list[int]:
    """Choose random positions below `size`, in no particular order.

    Returns:
        Up to `count` distinct positions or, if `count` is negative, exactly `-count` positions that
        may repeat.

    Source: R. W. Floyd's algorithm (Bentley, "Programming Pearls: A Sample of Brilliance").
    """
    if count < 0:
        positions = []
        for _ in range(-count):
            seed, number = next_random(seed)
            positions.append(number % size)
        return positions
    if count >= size:
        return list(range(size))
    if count == 1:
        return [next_random(seed)[1] % size]
    chosen: dict[int, None] = {}
    for top in range(size - count, size):
        seed, number = next_random(seed)
        position = number % (top + 1)
        chosen[top if position in chosen else position] = None
    return list(chosen)
