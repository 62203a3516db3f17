"""Executes FT.SEARCH on an index, and encodes the reply."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable

import numpy as np

from raftkv.errors import CommandError
from raftkv.kv.catalog.option_reader import shown, unsupported
from raftkv.search.contents.arrays import Numbers
from raftkv.search.contents.index import Index
from raftkv.search.contents.matching import Matcher
from raftkv.search.contents.ordering import by_field, by_number
from raftkv.search.documents import Fields
from raftkv.search.query.options import Options
from raftkv.search.query.parser import parse_query
from raftkv.search.reply import Content, SearchReply
from raftkv.search.steps import CHUNK_ITEMS, Steps, chunks


def search(
    index: Index,
    query: bytes,
    options: Options,
    reply: SearchReply,
    note_read: Callable[[bytes], object],
) -> Steps[None]:
    """Write the result to `reply`, and pass its keys to `note_read`. Raises `CommandError`.

    The index must stand still until the reply has begun.
    """
    root = yield from parse_query(query, index.schema, options)
    has_scores = "WITHSCORES" in options.flags
    needs_scores = options.count > 0 and (has_scores or options.sort_by is None)
    matcher = Matcher(index, options.scorer if needs_scores else "")
    mask, scores = yield from matcher.results(root)
    ordinals = np.flatnonzero(mask)
    page = yield from _page(index, ordinals, scores, matcher.distances, options)
    reader = _ContentReader(index, options, matcher.distances) if options.has_content else None
    hits: deque[tuple[int, bytes, Fields]] = deque()
    for chunk in chunks(page, 128):
        hits += [(ordinal, index.keys[ordinal], index.fields(ordinal)) for ordinal in chunk]
        yield 3 * len(chunk)
    reply.begin(len(ordinals), len(page), 1 + has_scores + options.has_content)
    while hits:
        ordinal, key, fields = hits.popleft()
        note_read(key)
        score = None if not has_scores else 0.0 if scores is None else float(scores[ordinal])
        content = None if reader is None else (yield from reader.read(ordinal, fields, reply))
        yield from reply.add(key, score, content)
    reply.end()


def _page(
    index: Index,
    ordinals: Numbers,
    scores: Numbers | None,
    distances: dict[bytes, Numbers],
    options: Options,
) -> Steps[list[int]]:
    page, name = range(options.offset, options.offset + options.count), options.sort_by
    if name is None:
        ranks = np.zeros(len(ordinals)) if scores is None else -scores[ordinals]
        return by_number(index, ordinals, ranks, page)
    descending = options.is_descending
    if name in distances:
        return by_number(index, ordinals, distances[name][ordinals], page, descending=descending)
    field = next((field for field in index.schema.fields if field.name == name), None)
    if field is None:
        raise CommandError(f"ERR Property `{shown(name)}` not loaded nor in schema")
    if field.vector is not None:
        raise unsupported("SORTBY a vector field; sort by its distance")
    return by_field(index, ordinals if page else ordinals[:0], field, page, descending=descending)


class _ContentReader:
    """Reads what a reply shows of a document: distances, the sorted field, and then the others."""

    def __init__(self, index: Index, options: Options, distances: dict[bytes, Numbers]) -> None:
        self._is_whole = options.returned is None
        paths = {field.name: field.path for field in index.schema.fields}
        first = [*distances, *filter(None, [options.sort_by])]
        returned = options.returned or {name: name for name in first}
        returned = {name: returned[name] for name in first if name in returned} | returned
        self._distances = {
            name: distances[source] for name, source in returned.items() if source in distances
        }
        is_hash = index.schema.key_type == "HASH"
        self._paths = {
            name: paths.get(source, source)
            for name, source in returned.items()
            if source not in distances and (is_hash or source in paths or source.startswith(b"$"))
        }

    def read(self, ordinal: int, fields: Fields, reply: SearchReply) -> Steps[Content]:
        size = 0
        content: Content = {}
        for name, distances in self._distances.items():
            if not math.isnan(distances[ordinal]):
                content[name] = b"%.12g" % distances[ordinal]
        for name, path in self._paths.items():
            for value in (yield from fields.returned(path)):
                content[name] = value
                size += len(value or b"")
                reply.memory.check(size)
        if self._is_whole:
            for count, (name, value) in enumerate(fields.content(), 1):
                content.setdefault(name, value)
                if count % CHUNK_ITEMS == 0:
                    yield CHUNK_ITEMS
        return content
