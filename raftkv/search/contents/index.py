"""The documents of one index, with a column for each field."""

from __future__ import annotations

from array import array
from typing import Final

import numpy as np

from raftkv.kv.state.entries import CREATE_REVISION, DEADLINE, VALUE, Entry
from raftkv.kv.state.system.indexes import Field, Schema
from raftkv.search.contents.arrays import Mask, picked
from raftkv.search.contents.rows import RowColumn
from raftkv.search.contents.terms import TagColumn, TermColumn, TextColumn
from raftkv.search.documents import Fields, InvalidDocumentError, Values, extract, fields_of
from raftkv.search.steps import Steps
from raftkv.search.words import stop_words_of

type Column = TagColumn | TextColumn | RowColumn

_NEVER: Final = 2**63 - 1
# Estimates of memory: an ordinal with its key, and its place in a column.
_ORDINAL_BYTES: Final = 190
_CELL_BYTES: Final = 12


class Index:
    """Holds the entries that it has indexed, so that a search needs nothing from the store.

    An invalid document has an ordinal too, because it becomes valid if the offending field expires.

    Attributes:
        keys: The key in each ordinal.
        created: Its create revision.
        failures: The invalid documents, each with the reason.
        now_ms: The log time by which expiry is judged; it never decreases.
    """

    def __init__(self, schema: Schema) -> None:
        self.schema = schema
        self.keys: list[bytes] = []
        self.created = array("q")
        self.failures: dict[bytes, str] = {}
        self.now_ms = 0
        stop_words = stop_words_of(schema)
        self._columns = {field.name: _column(field, stop_words) for field in schema.fields}
        self._missing = {
            field.name: bytearray() for field in schema.fields if "INDEXMISSING" in field.flags
        }
        self._ordinals: dict[bytes, int] = {}
        self._entries: list[Entry | None] = []
        self._is_valid = bytearray()
        self._deadlines = array("q")
        self._free_ordinals = array("q")

    def __len__(self) -> int:
        return len(self._ordinals) - len(self.failures)

    @property
    def byte_count(self) -> int:
        ordinal_bytes = _ORDINAL_BYTES + _CELL_BYTES * len(self._columns)
        return len(self.keys) * ordinal_bytes + sum(
            one.byte_count for one in self._columns.values()
        )

    @property
    def term_count(self) -> int:
        return sum(len(one.terms) for one in self._columns.values() if isinstance(one, TermColumn))

    def tables(self) -> list[object]:
        """Return the containers that grow with the documents."""
        own: list[object] = [self._ordinals, self.keys, self._entries, self.failures]
        return own + [table for column in self._columns.values() for table in column.tables()]

    def column[ColumnT](self, field: Field, kind: type[ColumnT]) -> ColumnT:
        column = self._columns[field.name]
        assert isinstance(column, kind)
        return column

    def documents(self) -> Mask:
        return np.array(self._is_valid, np.uint8).view(np.bool_)

    def without(self, field: Field) -> Mask:
        return np.array(self._missing[field.name], np.uint8).view(np.bool_)

    def fields(self, ordinal: int) -> Fields:
        """Return a reader of a document, which later changes do not affect."""
        fields = fields_of(self.schema, self._entries[ordinal], self.now_ms)
        assert fields is not None
        return fields

    def entry(self, ordinal: int) -> Entry | None:
        return self._entries[ordinal]

    def has(self, key: bytes, entry: Entry) -> bool:
        """Whether exactly this entry is indexed."""
        ordinal = self._ordinals.get(key)
        return (
            ordinal is not None
            and self._entries[ordinal] is entry
            and bool(self._is_valid[ordinal])
        )

    # ------------------------------------------------------------ changes

    def put(self, key: bytes, entry: Entry | None) -> Steps[None]:
        """Index the new entry of a key. No search may run until this has ended."""
        fields, ordinal = fields_of(self.schema, entry, self.now_ms), self._ordinals.get(key)
        yield 8
        if fields is None or entry is None:
            if ordinal is not None:
                yield from self._remove(key, ordinal)
            return
        if ordinal is None:
            ordinal = self._ordinals[key] = (
                self._free_ordinals.pop() if self._free_ordinals else self._grow()
            )
            self.keys[ordinal] = key
        old, value = self._entries[ordinal], entry[VALUE]
        if old is None or old[VALUE] is not value or value.due_ms:
            self.failures.pop(key, None)
            try:
                values = yield from extract(self.schema, fields)
            except InvalidDocumentError as error:
                values, self.failures[key] = [], str(error)
            yield from self._fill(ordinal, values)
        self._entries[ordinal], self.created[ordinal] = entry, entry[CREATE_REVISION]
        self._deadlines[ordinal] = min(entry[DEADLINE] or _NEVER, value.due_ms or _NEVER, _NEVER)

    def expire(self) -> Steps[None]:
        """Remove the keys and hash fields that have expired, but that the store still holds."""
        for ordinal in np.flatnonzero(picked(self._deadlines, slice(None)) <= self.now_ms).tolist():
            yield from self.put(self.keys[ordinal], self._entries[ordinal])

    def _remove(self, key: bytes, ordinal: int) -> Steps[None]:
        yield from self._fill(ordinal, [])
        del self._ordinals[key]
        self.failures.pop(key, None)
        self.keys[ordinal], self._entries[ordinal], self._deadlines[ordinal] = b"", None, _NEVER
        self._free_ordinals.append(ordinal)

    def _fill(self, ordinal: int, values: list[Values]) -> Steps[None]:
        """Set the values of all fields, or with an empty list clear the ordinal."""
        for position, (name, column) in enumerate(self._columns.items()):
            own = values[position] if values else None
            yield from column.put(ordinal, own or [])
            if name in self._missing:
                self._missing[name][ordinal] = own is None
        self._is_valid[ordinal] = bool(values)
        yield 2 * len(self._columns)

    def _grow(self) -> int:
        self.keys.append(b"")
        self._entries.append(None)
        for numbers in (self.created, self._deadlines, self._is_valid, *self._missing.values()):
            numbers.append(0)
        for column in self._columns.values():
            column.add_ordinal()
        return len(self.keys) - 1


def _column(field: Field, stop_words: frozenset[str]) -> Column:
    if field.type == "TEXT":
        return TextColumn(field, stop_words)
    return TagColumn(field) if field.type == "TAG" else RowColumn(field)
