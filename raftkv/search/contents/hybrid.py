"""Executes FT.HYBRID: combines the best results of a text search and of a vector search."""

from __future__ import annotations

from typing import Final

import numpy as np

from raftkv.errors import CommandError
from raftkv.kv.catalog.option_reader import shown
from raftkv.search.aggregation.pipeline import KEY, SCORE, Pipeline
from raftkv.search.aggregation.values import Stream
from raftkv.search.contents.aggregate import Loader
from raftkv.search.contents.arrays import Numbers
from raftkv.search.contents.index import Index
from raftkv.search.contents.matching import Matcher
from raftkv.search.contents.ordering import by_number
from raftkv.search.query import tree
from raftkv.search.query.conditions import check_vector
from raftkv.search.query.hybrid_options import HybridOptions
from raftkv.search.query.parser import parse_query
from raftkv.search.reply import Allowance
from raftkv.search.steps import Steps

# No query can name a distance like this.
_DISTANCE: Final = b"\0"


def combined(
    index: Index, query: bytes, options: HybridOptions, pipeline: Pipeline, memory: Allowance
) -> Steps[tuple[int, Stream]]:
    """Return the number of combined results, and their rows, best first."""
    by_text, text_scores = yield from _text_search(index, query, options)
    by_vector, similarities = yield from _vector_search(index, options)
    fused, is_found = np.zeros(len(index.keys)), np.zeros(len(index.keys), np.bool_)
    for best, scores, weight in (
        (by_text, text_scores, options.alpha),
        (by_vector, similarities, options.beta),
    ):
        is_found[best] = True
        if options.method == "RRF":
            fused[best] += 1 / (options.constant + np.arange(1, len(best) + 1))
        else:
            fused[best] += weight * scores[best]
        yield 20 + len(best) // 8
    ordinals = np.flatnonzero(is_found)
    order = yield from by_number(index, ordinals, -fused[ordinals], range(len(ordinals)))

    kinds = {"SEARCH": text_scores, "VSIM": similarities, "COMBINE": fused}
    numbers = {name: kinds[kind] for kind, name in options.score_names.items()}
    if not (options.loaded or options.loads_all):
        options.loaded = {KEY: KEY} | ({} if "COMBINE" in options.score_names else {SCORE: SCORE})
    yield from pipeline.prepare(numbers, available=(SCORE,))
    loader = Loader(index.schema, options, pipeline.implied, numbers, memory, {SCORE: fused})
    return len(order), pipeline.run((yield from loader.rows_of(index, order)))


def _text_search(
    index: Index, query: bytes, options: HybridOptions
) -> Steps[tuple[list[int], Numbers]]:
    """Return the best ordinals in order, and their scores; those of other ordinals are NaN."""
    root = yield from _parsed(query, index, options)
    mask, scores = yield from Matcher(index, options.scorer).results(root)
    scores = np.zeros(len(mask)) if scores is None else scores
    ordinals = np.flatnonzero(mask)
    best = yield from by_number(index, ordinals, -scores[ordinals], range(options.window))
    return best, _only(best, scores)


def _vector_search(index: Index, options: HybridOptions) -> Steps[tuple[list[int], Numbers]]:
    """Like `_text_search`. The score of a vector is 1 at the distance 0, and falls from there."""
    field = next((one for one in index.schema.fields if one.name == options.vector_field), None)
    if field is None or field.vector is None:
        raise CommandError(f"ERR VSIM needs a VECTOR field, not `{shown(options.vector_field)}`")
    blob = options.vector
    if blob.startswith(b"$") and blob[1:] in options.parameters:
        blob = options.parameters[blob[1:]]
    elif blob.startswith(b"$") and len(blob) != field.vector.byte_count:
        raise CommandError(f"ERR No such parameter `{shown(blob[1:])}`")
    check_vector(field, blob)
    among = yield from _parsed(options.vector_filter, index, options)
    root: tree.Condition
    if options.radius is None:
        root = tree.Nearest(field, blob, _DISTANCE, options.nearest, among)
    else:
        root = tree.And([among, tree.Within(field, blob, _DISTANCE, options.radius)])
    matcher = Matcher(index, "")
    ordinals = np.flatnonzero((yield from matcher.results(root)).mask)
    distances = matcher.distances[_DISTANCE]
    best = yield from by_number(index, ordinals, distances[ordinals], range(options.window))
    scores = 1 / (1 + distances) if field.vector.metric == "L2" else 1 - distances / 2
    return best, _only(best, scores)


def _parsed(query: bytes, index: Index, options: HybridOptions) -> Steps[tree.Condition]:
    root = yield from parse_query(query, index.schema, options)
    if isinstance(root, tree.Nearest):
        raise CommandError("ERR in FT.HYBRID, only VSIM can search for the nearest vectors")
    return root


def _only(ordinals: list[int], scores: Numbers) -> Numbers:
    kept = np.full(len(scores), np.nan)
    kept[ordinals] = scores[ordinals]
    return kept
