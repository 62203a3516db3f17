"""Tag and text fields: for each term, the documents that have it."""

from __future__ import annotations

import sys
from array import array
from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from itertools import takewhile
from typing import Final

import numpy as np
from sortedcontainers import SortedList

from raftkv.kv.state.system.indexes import Field
from raftkv.search.contents.arrays import Numbers
from raftkv.search.contents.stems import cost_of_stem, may_have_stem, stem_of
from raftkv.search.steps import CHUNK_ITEMS, Steps, chunks
from raftkv.search.words import encoded, tags_in, words_in

# A posting is one integer: the ordinal, followed by these bits for the term's frequency.
_FREQUENCY_BITS: Final = 24
_FREQUENCY_MAX: Final = (1 << _FREQUENCY_BITS) - 1
# Appending is faster for an unsigned type.
_POSTINGS_TYPE: Final = "Q"
# Estimates of memory: a term beside its text, its array, an element of that, and a stem.
_TERM_BYTES: Final = 130
_ARRAY_BYTES: Final = 80
_POSTING_BYTES: Final = 10
_STEM_BYTES: Final = 150
# Redis does not stem the shorter words of documents.
_STEMMED_BYTES_MIN: Final = 4
_STEP_COST: Final = 300
_WINDOW: Final = 4096


class TermColumn:
    """The postings of one field.

    Attributes:
        terms: All terms, in order.
        byte_count: Estimated memory.
    """

    def __init__(self, field: Field) -> None:
        self.field = field
        self.terms: SortedList[str] = SortedList()
        self.byte_count = 0
        # A single posting, or several in order.
        self._postings: dict[str, int | array[int]] = {}
        self._values: list[str | tuple[str, ...]] = []

    def tables(self) -> list[object]:
        return [self._values, self._postings, *vars(self.terms)["_lists"]]

    def add_ordinal(self) -> None:
        self._values.append(())

    def values_of(self, ordinal: int) -> tuple[str, ...]:
        """Return the values of a tag field, or the first one of a sortable text field."""
        values = self._values[ordinal]
        return (values,) if isinstance(values, str) else values

    def _keep(self, ordinal: int, values: tuple[str, ...]) -> None:
        old, self._values[ordinal] = (
            self.values_of(ordinal),
            values[0] if len(values) == 1 else values,
        )
        self.byte_count += sum(map(sys.getsizeof, values)) - sum(map(sys.getsizeof, old))

    def postings(self, terms: Iterable[str]) -> Iterator[tuple[Numbers, Numbers]]:
        """Yield the ordinals that have these terms, and the frequencies. An ordinal may recur."""
        found = array(_POSTINGS_TYPE)
        for count, term in enumerate(terms, 1):
            postings = self._postings.get(term)
            if isinstance(postings, int):
                found.append(postings)
            elif postings is not None:
                found += postings
            if len(found) >= _WINDOW or count % CHUNK_ITEMS == 0:
                yield _unpacked(found)
                found = array(_POSTINGS_TYPE)
        if found:
            yield _unpacked(found)

    def starting_with(self, prefix: str) -> Iterator[str]:
        return takewhile(lambda term: term.startswith(prefix), self.terms.irange(prefix))

    def _add(self, ordinal: int, terms: Iterable[tuple[str, int]]) -> Steps[None]:
        """Add occurrences of terms to a document."""
        base, cost = ordinal << _FREQUENCY_BITS, 2
        for term, count in terms:
            postings = self._postings.get(term)
            cost += 2
            if postings is None:
                self._postings[term] = base + count
                cost += self._note_term(term, 1)
            elif isinstance(postings, int):
                if postings >> _FREQUENCY_BITS == ordinal:
                    self._postings[term] = min(postings + count, base + _FREQUENCY_MAX)
                else:
                    self._postings[term] = array(_POSTINGS_TYPE, sorted((postings, base + count)))
                    self.byte_count += _ARRAY_BYTES + _POSTING_BYTES
            elif postings[-1] < base:
                postings.append(base + count)
                self.byte_count += _POSTING_BYTES
            elif postings[at := bisect_left(postings, base)] >> _FREQUENCY_BITS == ordinal:
                postings[at] = min(postings[at] + count, base + _FREQUENCY_MAX)
            else:
                postings.insert(at, base + count)
                self.byte_count += _POSTING_BYTES
                cost += 1 + (len(postings) - at) // 1024
            if cost > _STEP_COST:
                yield cost
                cost = 0
        yield cost

    def _append(self, ordinal: int, counts: Mapping[str, int]) -> list[tuple[str, int]]:
        """Add the common terms of an ordinal above all that have postings; return the others.

        A build takes this path for nearly every word, so it does as little as it can.
        """
        base, table, others = ordinal << _FREQUENCY_BITS, self._postings, []
        for term, count in counts.items():
            try:
                table[term].append(base + count)  # type: ignore[union-attr]
            except KeyError, AttributeError:
                others.append((term, count))
        self.byte_count += _POSTING_BYTES * (len(counts) - len(others))
        return others

    def _remove(self, ordinal: int, terms: Iterable[str]) -> Steps[None]:
        """Remove terms from a document, if it still has them."""
        base, cost = ordinal << _FREQUENCY_BITS, 2
        for term in terms:
            postings = self._postings.get(term, -1)
            cost += 2
            if isinstance(postings, int):
                if postings >> _FREQUENCY_BITS == ordinal:
                    del self._postings[term]
                    cost += self._note_term(term, -1)
            else:
                at = bisect_left(postings, base, 0, len(postings) - 1)
                if postings[at] >> _FREQUENCY_BITS == ordinal:
                    del postings[at]
                    self.byte_count -= _POSTING_BYTES
                    cost += 1 + (len(postings) - at) // 1024
                if len(postings) == 1:
                    self._postings[term] = postings[0]
                    self.byte_count -= _ARRAY_BYTES
            if cost > _STEP_COST:
                yield cost
                cost = 0
        yield cost

    def _note_term(self, term: str, sign: int) -> int:
        """Record that a term has appeared (1) or disappeared (-1); return the cost."""
        (self.terms.add if sign > 0 else self.terms.remove)(term)
        self.byte_count += sign * (_TERM_BYTES + len(term))
        return 5


def _unpacked(postings: array[int]) -> tuple[Numbers, Numbers]:
    packed = np.array(postings, np.int64)
    return packed >> _FREQUENCY_BITS, packed & _FREQUENCY_MAX


class TagColumn(TermColumn):
    """A tag field."""

    def put(self, ordinal: int, values: list[str]) -> Steps[None]:
        field, old, new = self.field, self.values_of(ordinal), tuple(values)
        if old == new:
            return
        self._keep(ordinal, new)
        if "NOINDEX" in field.flags:
            return
        for value in old:
            yield len(value) // 128
            for tags in tags_in(field, value):
                yield from self._remove(ordinal, tags)
        has_empty = "INDEXEMPTY" in field.flags
        for value in new:
            yield 3 + len(value) // 128
            for tags in tags_in(field, value):
                yield from self._add(ordinal, [(tag, 0) for tag in tags if tag or has_empty])
                if len(tags) > 1:
                    yield len(tags)


class TextColumn(TermColumn):
    """A text field.

    Attributes:
        lengths: The number of words in each document.
        total_length: Their sum.
        peaks: How often the most frequent word occurs in each document.
        stems: The terms that differ from their stem, by that stem.
    """

    def __init__(self, field: Field, stop_words: frozenset[str]) -> None:
        super().__init__(field)
        self._stop_words = stop_words
        self.lengths = array("q")
        self.total_length = 0
        self.peaks = array("q")
        self.stems: dict[str, tuple[str, ...]] = {}
        # Each document's words for phrases and removal. A zero byte precedes each value of the
        # field, and follows each word.
        self._texts: list[str] = []
        # No ordinal from this one on has ever had a word.
        self._ordinals_used = 0

    def tables(self) -> list[object]:
        return [self._texts, self.stems, *super().tables()]

    def add_ordinal(self) -> None:
        super().add_ordinal()
        self._texts.append("")
        self.lengths.append(0)
        self.peaks.append(0)

    def put(self, ordinal: int, values: list[str]) -> Steps[None]:
        if "SORTABLE" in self.field.flags:
            self._keep(ordinal, tuple(values[:1]))
        parts: list[str] = []
        words: list[str] = []
        length, has_empty = 0, "INDEXEMPTY" in self.field.flags and "" in values
        for value in () if "NOINDEX" in self.field.flags else values:
            parts.append("\0")
            for words in words_in(value, self._stop_words):
                parts.append("\0".join([*words, ""]))
                length += len(words)
                yield 6 + min(len(value), _WINDOW) // 8
        old, new = self._texts[ordinal], "".join(parts)
        if old == new and "INDEXEMPTY" not in self.field.flags:
            return
        for some in _split(old):
            yield from self._remove(ordinal, dict.fromkeys(some))
        peak, is_short = 0, len(new) <= _WINDOW
        # Most texts have come in one part, and need not be split again.
        for some in [words] if 0 < length == len(words) else _split(new):
            counts = Counter(some)
            counts.pop("", None)
            is_last, self._ordinals_used = (
                ordinal >= self._ordinals_used,
                max(self._ordinals_used, ordinal + 1),
            )
            yield from self._add(
                ordinal, self._append(ordinal, counts) if is_last else counts.items()
            )
            totals = (
                counts.values() if is_short else (self._frequency(ordinal, one) for one in counts)
            )
            peak = max(peak, max(totals, default=0))
            yield 5 + len(some) // 2
        if has_empty and new:
            yield from self._add(ordinal, [("", 1)])
        self.byte_count += sys.getsizeof(new) * bool(new) - sys.getsizeof(old) * bool(old)
        self.total_length += length - self.lengths[ordinal]
        self._texts[ordinal], self.lengths[ordinal], self.peaks[ordinal] = new, length, peak

    def _frequency(self, ordinal: int, term: str) -> int:
        """Return how often a document has one of its terms."""
        postings = self._postings[term]
        if not isinstance(postings, int):
            postings = postings[bisect_left(postings, ordinal << _FREQUENCY_BITS)]
        return postings & _FREQUENCY_MAX

    def _note_term(self, term: str, sign: int) -> int:
        cost = super()._note_term(term, sign)
        if "NOSTEM" in self.field.flags or not may_have_stem(term):
            return cost
        if len(encoded(term)) >= _STEMMED_BYTES_MIN and (stem := stem_of(term)) != term:
            others = tuple(one for one in self.stems.pop(stem, ()) if one != term)
            if others or sign > 0:
                self.stems[stem] = (*others, term) if sign > 0 else others
            self.byte_count += sign * _STEM_BYTES
        return cost + cost_of_stem(term)

    def forms_of(self, word: str) -> list[str]:
        """Return the terms that a word of a query stands for."""
        if "NOSTEM" in self.field.flags:
            return [word]
        stem = stem_of(word)
        return [*dict.fromkeys((word, stem, *self.stems.get(stem, ())))]

    def with_phrase(self, words: list[str], ordinals: Numbers) -> Steps[list[int]]:
        """Return those of the ordinals in which these words follow each other."""
        phrase, found = "\0".join(["", *words, ""]), []
        for chunk in chunks(ordinals.tolist(), 16):
            texts = [self._texts[ordinal] for ordinal in chunk]
            found += [ordinal for ordinal, text in zip(chunk, texts, strict=True) if phrase in text]
            yield 8 + sum(map(len, texts)) // 256
        return found


def _split(text: str) -> Iterator[list[str]]:
    start = 0
    while start < len(text):
        end = text.find("\0", start + _WINDOW)
        end = len(text) if end < 0 else end
        yield text[start:end].split("\0")
        start = end
