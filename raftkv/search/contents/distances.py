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
from raftkv.kv.state.indexes import Vector
from raftkv.search.contents.arrays import Numbers

_TYPES: Final = {"FLOAT16": "<f2", "FLOAT32": "<f4", "FLOAT64": "<f8", "INT8": "i1", "UINT8": "u1"}
# Estimates neither overflow below this squared length, nor lose more than the other to underflow.
_SQUARE_MAX: Final = 1e36
_UNDERFLOW: Final = 1e-30


def row_type(vector: Vector) -> type[np.floating[Any]]:
    return np.float64 if vector.element_type == "FLOAT64" else np.float32


def vector_row(vector: Vector, value: bytes | list[float]) -> Numbers:
    """Convert a vector of the right size to the form in which it is compared."""
    with np.errstate(all="ignore"):
        if vector.element_type == "BFLOAT16":
            row = _bfloats(value)
        elif isinstance(value, bytes):
            row = np.frombuffer(value, _TYPES[vector.element_type])
        else:
            row = np.array(value, _TYPES[vector.element_type])
        if vector.metric == "COSINE":
            row = row.astype(np.float64)
            row /= math.sqrt(np.add.reduce(row * row)) or 1
        return row.astype(row_type(vector))


def stored_row(vector: Vector, value: bytes | list[float]) -> tuple[Numbers, float]:
    """Return a vector as a column holds it, and its squared length; infinity if it is extreme.

    For L2, the row ends with that squared length, which its estimate needs.
    """
    row = vector_row(vector, value)
    square = _squared_length(row)
    if vector.metric == "L2":
        row = np.concatenate((row, (square,)), dtype=row.dtype)
    return row, square


def _squared_length(row: Numbers) -> float:
    square = float(np.vdot(row, row))
    return square if square < _SQUARE_MAX else math.inf


def _bfloats(value: bytes | list[float]) -> Numbers:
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
    square = _squared_length(target)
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
