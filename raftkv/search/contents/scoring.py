"""Turns the frequencies of words into scores, by the formula that the option SCORER names."""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Final

import numpy as np

from raftkv.search.contents.arrays import Mask, Numbers, picked
from raftkv.search.contents.index import Index
from raftkv.search.contents.terms import TextColumn
from raftkv.search.steps import Steps

# The usual parameters of BM25, and the divisor of BM25STD.TANH.
_K1: Final = 1.2
_B: Final = 0.75
_TANH_FACTOR: Final = 4


def term_scores(
    index: Index, scorer: str, frequencies: Numbers, holders: int, ordinals: Numbers
) -> Steps[Numbers]:
    """Return the scores in `ordinals` of one term, which `holders` documents have.

    `frequencies` says how often it occurs in each of these ordinals, times its field's weight.
    """
    if scorer == "DISMAX":
        return frequencies
    lengths, peaks, total = np.zeros(len(ordinals)), np.ones(len(ordinals)), 0
    for column in _text_columns(index):
        lengths += picked(column.lengths, ordinals)
        total += column.total_length
        if scorer == "TFIDF":
            peaks = np.maximum(peaks, picked(column.peaks, ordinals) * column.field.weight)
        yield 20 + len(ordinals) // 32
    if scorer.startswith("TFIDF"):
        rarity = math.floor(math.log2(1 + len(index) / (holders or 1)))
        divisors = peaks if scorer == "TFIDF" else np.maximum(lengths, 1)
        scores = index.schema.score * rarity * frequencies / divisors
    else:
        odds = math.log(1 + (len(index) - holders + 0.5) / (holders + 0.5))
        damping = _K1 * (1 - _B + _B * lengths * len(index) / (total or 1))
        scores = index.schema.score * odds * frequencies * (_K1 + 1) / (frequencies + damping)
    return np.asarray(scores)


def final_scores(index: Index, scorer: str, mask: Mask, sums: Numbers | None) -> Numbers | None:
    """Return the scores of a query's results from the sums of their terms; None stands for 0."""
    if scorer == "DOCSCORE":
        return np.full(len(mask), index.schema.score)
    scores: Numbers | None = sums
    if sums is not None and scorer == "BM25STD.TANH":
        scores = np.tanh(sums / _TANH_FACTOR)
    elif sums is not None and scorer == "BM25STD.NORM":
        scores = sums / (sums[mask].max(initial=0) or 1)
    return scores


def _text_columns(index: Index) -> Iterator[TextColumn]:
    return (index.column(one, TextColumn) for one in index.schema.fields if one.type == "TEXT")
