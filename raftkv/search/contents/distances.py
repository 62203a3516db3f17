"""Distances between vectors, between places, and between words.

Equal vectors must have equal distances, or ties would differ by node. BLAS may round a row
differently depending on its place in memory, so it only estimates distances; `einsum` decides.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any, Final

import numpy as np

from raftkv.kv.algorithms.geohash import EARTH_RADIUS, Point
from raftkv.kv.state.system.indexes import Vector
from raftkv.search.contents.arrays import Numbers

_TYPES: Final = {"FLOAT16": "<f2", "FLOAT32": "<f4", "FLOAT64": "<f8", "INT8": "i1", "UINT8": "u1"}
# Estimates neither overflow below this squared length, nor lose more than the other to underflow.
_SQUARE_MAX: Final = 1e36
_UNDERFLOW: Final = 1e-30


def row_type(vector: Vector) -> type[np.floating[Any]]:
    return np.float64 if vector.element_type == "FLOAT64" else np.float32


def vector_rows(vector: Vector, values: list[Any]) -> Numbers:
    """Convert vectors of the right size, all bytes or all numbers, to the compared form."""
    joined = b"".join(values) if isinstance(values[0], bytes) else values
    with np.errstate(all="ignore"):
        if vector.element_type == "BFLOAT16":
            rows = _bfloats(joined)
        elif isinstance(joined, bytes):
            rows = np.frombuffer(joined, _TYPES[vector.element_type])
        else:
            rows = np.array(joined, _TYPES[vector.element_type])
        rows = rows.reshape(len(values), -1)
        if vector.metric == "COSINE":
            rows = rows.astype(np.float64)
            lengths = np.sqrt(np.add.reduce(rows * rows, axis=1, keepdims=True))
            rows /= np.where(lengths, lengths, 1)
        return rows.astype(row_type(vector))


def stored_rows(vector: Vector, values: list[Any]) -> tuple[Numbers, float]:
    """Return vectors as a column holds them, and the highest squared length.

    For L2, each row ends with its squared length, which its estimate needs.
    """
    rows = vector_rows(vector, values)
    squares = _squared_lengths(rows)
    if vector.metric == "L2":
        rows = np.column_stack((rows, squares))
    return rows, float(squares.max())


def _squared_lengths(rows: Numbers) -> Numbers:
    """Return the squared length of each row, or infinity if it is extreme."""
    with np.errstate(all="ignore"):
        squares = np.einsum("ij,ij->i", rows, rows)
    squares[~(squares < _SQUARE_MAX)] = np.inf
    return np.asarray(squares)


def _bfloats(value: bytes | list[Any]) -> Numbers:
    """Read or round to the upper halves of 32-bit numbers."""
    bits: Numbers
    if isinstance(value, bytes):
        bits = np.frombuffer(value, "<u2")
    else:
        bits = np.array(value, np.float32).view(np.uint32)
        bits = (bits + 0x7FFF + (bits >> 16 & 1)) >> 16
    return (bits.astype(np.uint32) << 16).view(np.float32)


def vector_distances(metric: str, target: Numbers, rows: Numbers) -> Numbers:
    """Return Redis' distances: L2 is squared, and the others are one minus the product."""
    if metric == "L2":
        rows = rows[:, :-1] - target
        return np.asarray(np.einsum("ij,ij->i", rows, rows))
    distances: Numbers = 1 - np.einsum("ij,j->i", rows, target)
    return np.maximum(distances, 0) if metric == "COSINE" else distances


def estimator(
    metric: str, target: Numbers, square_max: float
) -> tuple[Callable[[Numbers], Numbers], float]:
    """Return a faster form of `vector_distances`, and by how much the two can differ at most.

    The rows must have at most the squared length `square_max`. With an infinite margin, the
    function must not be used.
    """
    square = float(_squared_lengths(target[None])[0])
    # Each of the two sums has a rounding error for each dimension, relative to this.
    scale = (math.sqrt(square) + math.sqrt(square_max)) ** 2 + (metric != "L2")
    margin = 2 * (len(target) + 8) * float(np.finfo(target.dtype).eps) * scale + _UNDERFLOW
    offset, factors = 1.0, -target
    if metric == "L2" and margin < math.inf:
        offset, factors = square, np.append(-2 * target, target.dtype.type(1))
    # One product for each row. For a whole matrix, OpenBLAS would map a buffer of 32 MiB, and end
    # the process if it could not.
    return lambda rows: (rows[:, None, :] @ factors)[:, 0] + offset, margin


def meters_from(center: Point, rows: Numbers) -> Numbers:
    """Return the great-circle distances to rows of longitude and latitude."""
    (longitude, latitude), (longitudes, latitudes) = np.radians(center), np.radians(rows).T
    across = np.cos(latitude) * np.cos(latitudes) * np.sin((longitudes - longitude) / 2) ** 2
    haversines = np.minimum(np.sin((latitudes - latitude) / 2) ** 2 + across, 1)
    return np.asarray(2 * EARTH_RADIUS * np.arcsin(np.sqrt(haversines)))


def near_words(word: str, others: list[str], limit: int) -> list[str]:
    """Return those of `others` whose Levenshtein distance from `word` is at most `limit`."""
    others = [one for one in others if one and abs(len(one) - len(word)) <= limit]
    if not others:
        return []
    letters = np.array(others).view(np.uint32).reshape(len(others), -1)
    columns = np.arange(letters.shape[1] + 1, dtype=np.int16)
    # One row of the usual table for all words at once.
    row = np.tile(columns, (len(others), 1))
    for letter in word:
        row[:, 1:] = np.minimum(row[:, 1:] + 1, row[:, :-1] + (letters != ord(letter)))
        row[:, 0] += 1
        row = np.minimum.accumulate(row - columns, axis=1) + columns
    distances = row[np.arange(len(others)), [*map(len, others)]]
    return [others[at] for at in np.flatnonzero(distances <= limit)]
