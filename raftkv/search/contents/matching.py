"""Finds the documents that a query matches, and their scores."""

from __future__ import annotations

import math
from collections.abc import Iterable
from functools import partial
from typing import Final, NamedTuple

import numpy as np

from raftkv.search.contents import distances
from raftkv.search.contents.arrays import Mask, Numbers
from raftkv.search.contents.index import Index
from raftkv.search.contents.ordering import by_number
from raftkv.search.contents.rows import RowColumn
from raftkv.search.contents.scoring import final_scores, term_scores
from raftkv.search.contents.terms import TermColumn, TextColumn
from raftkv.search.contents.wildcards import fitting
from raftkv.search.query import tree
from raftkv.search.query.tree import Condition
from raftkv.search.steps import Steps, chunks

# Fewer vectors are measured at once, without an estimate.
_ESTIMATED_MIN: Final = 512
# These cost less after others have narrowed the search.
_SCANS: Final = (tree.Between, tree.Circle, tree.Within, tree.Phrase)


class Matches(NamedTuple):
    """Documents, and a score for each ordinal, which means nothing outside `mask`; None for 0."""

    mask: Mask
    scores: Numbers | None = None


class Matcher:
    """Evaluates one query.

    Attributes:
        distances: Those that the query names, for each ordinal; NaN where there is none.
    """

    def __init__(self, index: Index, scorer: str) -> None:
        """Without a `scorer`, no scores are computed."""
        self.distances: dict[bytes, Numbers] = {}
        self._index = index
        self._scorer = scorer
        self._size = len(index.keys)

    def results(self, root: Condition) -> Steps[Matches]:
        """Return the documents that a whole query matches."""
        mask, sums = yield from self.match(root, self._index.documents())
        return Matches(mask, final_scores(self._index, self._scorer, mask, sums))

    def match(self, condition: Condition, within: Mask) -> Steps[Matches]:
        """Return the matches among `within`. Masks and scores are never changed in place."""
        yield 10 + self._size // 512
        match condition:
            case tree.And(parts):
                scores = None
                for part in sorted(parts, key=lambda part: isinstance(part, _SCANS)):
                    found = yield from self.match(part, within)
                    within, scores = found.mask, _added(scores, found)
                return Matches(within, scores)
            case tree.Or(parts):
                mask, scores = np.zeros_like(within), None
                for part in parts:
                    found = yield from self.match(part, within)
                    combine = np.maximum if self._scorer == "DISMAX" else np.add
                    mask, scores = mask | found.mask, _added(scores, found, combine)
                return Matches(mask, scores)
            case tree.Not(part):
                return Matches(within & ~(yield from self.match(part, within)).mask)
            case tree.Optional(part):
                return Matches(within, _added(None, (yield from self.match(part, within))))
            case tree.Weighted(part, weight):
                mask, scores = yield from self.match(part, within)
                # The bound keeps nested weights finite.
                return Matches(mask, None if scores is None else np.fmin(scores * weight, 1e200))
        return (yield from self._condition(condition, within))

    def _condition(self, condition: Condition, within: Mask) -> Steps[Matches]:
        match condition:
            case tree.Terms():
                return (yield from self._terms(condition, within))
            case tree.Phrase():
                return (yield from self._phrase(condition, within))
            case tree.Missing(field):
                return Matches(within & self._index.without(field))
            case tree.Between(field) | tree.Circle(field) if "NOINDEX" in field.flags:
                return Matches(np.zeros_like(within))
            case tree.Between(field, low, high):
                outside = yield from self._index.column(field, RowColumn).lowest(
                    lambda rows: ~((rows[:, 0] >= low) & (rows[:, 0] <= high)), within
                )
                return Matches(outside == 0)
            case tree.Circle(field, center, meters):
                measure = partial(distances.meters_from, center)
                found = yield from self._index.column(field, RowColumn).lowest(measure, within)
                return Matches(found <= meters)
            case tree.Within():
                found = yield from self._distances(condition, within)
                found[found > condition.radius] = np.nan
                return Matches(~np.isnan(found))
        assert isinstance(condition, tree.Nearest)
        among = yield from self.match(condition.among, within)
        found = yield from self._distances(condition, among.mask)
        ordinals, mask = np.flatnonzero(~np.isnan(found)), np.zeros_like(within)
        mask[
            (yield from by_number(self._index, ordinals, found[ordinals], range(condition.count)))
        ] = True
        return Matches(mask, among.scores)

    def _distances(self, condition: tree.Similar, within: Mask) -> Steps[Numbers]:
        """Return the distances of the documents that can be among the results; otherwise NaN."""
        vector = condition.field.vector
        assert vector is not None
        target = distances.vector_rows(vector, [condition.vector])[0]
        column = self._index.column(condition.field, RowColumn)
        square_max = yield from column.square_max()
        estimate, margin = distances.estimator(vector.metric, target, square_max)
        if margin < math.inf and np.count_nonzero(within) > _ESTIMATED_MIN:
            within = _candidates(condition, (yield from column.lowest(estimate, within)), margin)
        measure = partial(distances.vector_distances, vector.metric, target)
        found = yield from column.lowest(measure, within)
        if condition.name is not None:
            self.distances[condition.name] = found
        return found

    def _terms(self, condition: tree.Terms, within: Mask) -> Steps[Matches]:
        mask, frequencies = np.zeros_like(within), None
        for field in condition.fields:
            column = self._index.column(field, TermColumn)
            counts = np.zeros(self._size) if self._scorer and field.type == "TEXT" else None
            for ordinals, own in column.postings((yield from _expanded(condition, column))):
                mask[ordinals] = True
                if counts is not None:
                    np.add.at(counts, ordinals, own.astype(np.float64))
                yield 200 + len(ordinals) // 32
            if counts is not None:
                counts *= field.weight
                frequencies = counts if frequencies is None else frequencies + counts
            yield 5 + self._size // 512
        if frequencies is None:
            return Matches(mask & within)
        holders, mask = int(np.count_nonzero(mask)), mask & within
        ordinals = np.flatnonzero(mask)
        frequencies[ordinals] = yield from term_scores(
            self._index, self._scorer, frequencies[ordinals], holders, ordinals
        )
        return Matches(mask, frequencies)

    def _phrase(self, condition: tree.Phrase, within: Mask) -> Steps[Matches]:
        words = tree.And(
            [tree.Exact(condition.fields, [word]) for word in dict.fromkeys(condition.words)]
        )
        found, mask = (yield from self.match(words, within)), np.zeros_like(within)
        for field in condition.fields:
            column = self._index.column(field, TextColumn)
            mask[(yield from column.with_phrase(condition.words, np.flatnonzero(found.mask)))] = (
                True
            )
        return Matches(mask, found.scores)


def _candidates(condition: tree.Similar, estimates: Numbers, margin: float) -> Mask:
    """Return the ordinals that may match, if no estimate is wrong by more than `margin`."""
    if isinstance(condition, tree.Within):
        return estimates <= condition.radius + margin
    assert isinstance(condition, tree.Nearest)
    # NaN sorts last.
    rank = min(condition.count, len(estimates) - 1)
    last = float(np.partition(estimates, rank)[rank])
    return estimates <= (math.inf if math.isnan(last) else last + 2 * margin)


def _added(scores: Numbers | None, found: Matches, combine: np.ufunc = np.add) -> Numbers | None:
    if found.scores is None:
        return scores
    own: Numbers = found.scores * found.mask
    return own if scores is None else combine(scores, own)


def _expanded(condition: tree.Terms, column: TermColumn) -> Steps[list[str]]:
    """Return the terms that a condition stands for."""
    if isinstance(condition, tree.Exact):
        return condition.texts
    if isinstance(condition, tree.Stemmed):
        assert isinstance(column, TextColumn)
        yield 30 + len(condition.text)
        return column.forms_of(condition.text)
    if isinstance(condition, tree.Affix) and not condition.is_open_before:
        return (yield from _similar(condition, column.starting_with(condition.text)))
    found = yield from _similar(condition, column.terms)
    has_trie = not isinstance(condition, tree.Fuzzy) and "WITHSUFFIXTRIE" in column.field.flags
    if isinstance(column, TextColumn) and not has_trie:
        # Redis keeps stems among its terms, each after a plus sign: `*run` finds "running".
        for stem in (yield from _similar(condition, map("+".__add__, column.stems))):
            found += column.stems[stem[1:]]
            yield 2
    return found


def _similar(condition: tree.Terms, candidates: Iterable[str]) -> Steps[list[str]]:
    found: list[str] = []
    match condition:
        case tree.Affix(_, text, _, is_open_after):
            test = str.__contains__ if is_open_after else str.endswith
            for terms in chunks(candidates):
                found += [term for term in terms if test(term, text)]
                yield len(terms) // 2 + sum(map(len, terms)) // 256
        case tree.Wildcard(_, pattern):
            found = yield from fitting(pattern, candidates)
        case tree.Fuzzy(_, text, distance):
            for terms in chunks(candidates, 8192 // (len(text) + 4)):
                found += distances.near_words(text, terms, distance)
                yield 20 * len(text) + len(terms) * (1 + len(text) ** 2 // 128)
    return found
