"""The ascending scores of a packed sorted set, as one bytes object of this machine's doubles."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from struct import Struct
from typing import Any, Final

from raftkv.kv.algorithms.packed_items import ITEMS_MAX

SCORE_BYTES: Final = 8
# By the number of scores.
_FORMATS: Final = [Struct(f"{count}d") for count in range(ITEMS_MAX + 1)]
_pack_one: Final = _FORMATS[1].pack
_unpack_one: Final = _FORMATS[1].unpack_from


def pack(scores: list[float]) -> bytes:
    return _FORMATS[len(scores)].pack(*scores)


def score_at(packed: bytes, rank: int) -> float:
    score: float = _unpack_one(packed, SCORE_BYTES * rank)[0]
    return score


def part(packed: bytes, first: int, end: int) -> tuple[float, ...]:
    """Return ranks `first` to `end - 1`."""
    return _FORMATS[end - first].unpack_from(packed, SCORE_BYTES * first)


def without_part(packed: bytes, first: int, end: int) -> bytes:
    """Return the scores without ranks `first` to `end - 1`."""
    return packed[: SCORE_BYTES * first] + packed[SCORE_BYTES * end :]


def count_below(packed: bytes, score: float) -> int:
    """Return the number of lower scores."""
    scores: Any = memoryview(packed).cast("d")
    return bisect_left(scores, score)


def ranks_of(packed: bytes, score: float) -> tuple[int, int]:
    """Return the number of lower scores, and of those that are not higher."""
    # Most scores are times, which grow.
    if not packed or _unpack_one(packed, -SCORE_BYTES)[0] < score:
        size = len(packed) // SCORE_BYTES
        return size, size
    scores: Any = memoryview(packed).cast("d")
    first = bisect_left(scores, score)
    return first, bisect_right(scores, score, first) if scores[first] == score else first


def inserted(packed: bytes, rank: int, score: float) -> bytes:
    """Return the scores with one more at a rank."""
    offset = SCORE_BYTES * rank
    return packed[:offset] + _pack_one(score) + packed[offset:]
