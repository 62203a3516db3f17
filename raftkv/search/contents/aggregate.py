"""Executes FT.AGGREGATE: turns the matches of a query into rows, and runs the pipeline on them."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

import numpy as np

from raftkv.kv.catalog.option_reader import number_in
from raftkv.kv.state.entries import Entry
from raftkv.kv.state.system.indexes import Schema
from raftkv.search.aggregation.pipeline import KEY, SCORE, Pipeline
from raftkv.search.aggregation.values import Row, Scalar, Stream
from raftkv.search.contents.arrays import Numbers
from raftkv.search.contents.index import Index
from raftkv.search.contents.matching import Matcher
from raftkv.search.contents.ordering import by_age, by_number
from raftkv.search.documents import Fields, fields_of
from raftkv.search.query import tree
from raftkv.search.query.aggregate_options import AggregateOptions
from raftkv.search.query.parser import parse_query
from raftkv.search.reply import Allowance
from raftkv.search.steps import CHUNK_ITEMS, Steps, chunks
from raftkv.search.words import decoded, encoded

# An estimate of the memory for each match, until its row is read.
_MATCH_BYTES: Final = 64


def aggregated(
    index: Index, query: bytes, options: AggregateOptions, pipeline: Pipeline, memory: Allowance
) -> Steps[Stream]:
    """Return the result's rows, for which the index need no longer stand still."""
    root = yield from parse_query(query, index.schema, options)
    has_scores = "ADDSCORES" in options.flags
    matcher = Matcher(index, options.scorer if has_scores else "")
    mask, scores = yield from matcher.results(root)
    numbers = dict(matcher.distances)
    if has_scores:
        numbers[SCORE] = np.zeros(len(mask)) if scores is None else scores
    yield from pipeline.prepare(numbers)
    ordinals = np.flatnonzero(mask)
    if isinstance(root, tree.Nearest) and root.name is not None:
        order = yield from by_number(
            index, ordinals, numbers[root.name][ordinals], range(len(ordinals))
        )
    else:
        order = yield from by_age(index, ordinals)
    loader = Loader(index.schema, options, pipeline.implied, numbers, memory, {})
    return pipeline.run((yield from loader.rows_of(index, order)))


class _Source(NamedTuple):
    """Where a property comes from, and how its text is converted."""

    path: bytes
    is_number: bool = False
    is_folded: bool = False

    def value_of(self, text: bytes | None) -> Scalar:
        if text and self.is_number and (number := number_in(text)) is not None:
            return number
        return encoded(decoded(text).casefold()) if text and self.is_folded else text


class Loader:
    """Reads the properties of documents: numbers of the query, loaded fields, and implied ones."""

    def __init__(
        self,
        schema: Schema,
        options: AggregateOptions,
        implied: Sequence[bytes],
        numbers: Mapping[bytes, Numbers],
        memory: Allowance,
        unshown: Mapping[bytes, Numbers],
    ) -> None:
        """Each row gets the `numbers` of its ordinal, and those of `unshown` that it loads."""
        self._schema, self._shown, self._memory = schema, numbers, memory
        self._numbers = {**unshown, **numbers}
        self._loads_all = options.loads_all
        self._sources: dict[bytes, _Source] = {}
        fields, loaded = {field.name: field for field in schema.fields}, options.loaded
        for name, source in (loaded | {name: name for name in implied}).items():
            if (field := fields.get(source)) is not None:
                # Redis takes an implied field from its sorting table, if it is there.
                is_sorted = "SORTABLE" in field.flags and "UNF" not in field.flags
                is_folded = is_sorted and name not in loaded and not options.loads_all
                self._sources[name] = _Source(field.path, field.type == "NUMERIC", is_folded)
            elif source in (KEY, *self._numbers) or source[:1] == b"$" or schema.key_type == "HASH":
                self._sources[name] = _Source(source)

    def rows_of(self, index: Index, ordinals: Sequence[int]) -> Steps[Stream]:
        """Take these documents from the index, and return a stream of their rows."""
        self._memory.take(_MATCH_BYTES * len(ordinals))
        batches = []
        for chunk in chunks(ordinals):
            batches.append(
                [(ordinal, index.keys[ordinal], index.entry(ordinal)) for ordinal in chunk]
            )
            yield len(chunk) // 2
        batches.reverse()
        return self._rows(batches, index.now_ms)

    def _rows(self, batches: list[list[tuple[int, bytes, Entry | None]]], now_ms: int) -> Stream:
        while batches:
            for ordinal, key, entry in (batch := batches.pop()):
                fields = fields_of(self._schema, entry, now_ms)
                assert fields is not None
                yield (yield from self._row(ordinal, key, fields))
            self._memory.give(_MATCH_BYTES * len(batch))

    def _row(self, ordinal: int, key: bytes, fields: Fields) -> Steps[Row]:
        row: Row = {}
        for name, numbers in self._shown.items():
            if not math.isnan(number := float(numbers[ordinal])):
                row[name] = number
        yield 4 + len(self._numbers) + len(self._sources) // 4
        size = 0
        for name, source in self._sources.items():
            if (path := source.path) == KEY:
                row[name] = key
            elif path in self._numbers:
                if not math.isnan(number := float(self._numbers[path][ordinal])):
                    row[name] = number
            else:
                for text in (yield from fields.returned(path)):
                    row[name] = source.value_of(text)
                    size += len(text or b"")
                    self._memory.check(size)
        for count, (name, value) in enumerate(fields.content() if self._loads_all else (), 1):
            row.setdefault(name, value)
            if count % CHUNK_ITEMS == 0:
                yield CHUNK_ITEMS
        return row
