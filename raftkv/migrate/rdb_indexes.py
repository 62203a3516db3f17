"""The definitions of search indexes in RDB files: RediSearch's module data, and raftkv's field.

Source of the layout: spec.c, field_spec.h, rules.c and vector_index.c of RediSearch.
"""

from __future__ import annotations

import struct
from base64 import urlsafe_b64encode
from collections.abc import Callable, Iterator
from io import BytesIO
from typing import Any, Final

from raftkv.errors import ProtocolError, RaftKvError
from raftkv.kv.commands.index_schema import decimal
from raftkv.kv.rdb.reader import RdbReader, read_length, read_string
from raftkv.kv.rdb.skip import skip_module_data
from raftkv.migrate.indexes import (
    SYNONYMS,
    UNNAMED,
    Alias,
    Indexes,
    arguments_in,
    named_or_reason,
    schema_or_reason,
    with_count,
)
from raftkv.migrate.jsonl import read_command

# An auxiliary field with one FT.CREATE or FT.ALIASADD in RESP. Redis ignores unknown fields.
INDEX_FIELD: Final = b"raftkv-index"

# The encodings that are read, named after what each one added.
_OLDEST, _MULTI_VALUE, _TIERED, _SHAPES, _INDEX_ALL, _SVS, _DISK, _RERANK = range(20, 28)
_READERS: Final[dict[int, Callable[[RdbReader], Any]]] = {
    1: read_length,
    2: read_length,
    3: lambda reader: struct.unpack("<f", reader.take(4))[0],
    4: lambda reader: struct.unpack("<d", reader.take(8))[0],
    5: read_string,
}
# Flags of an index, and the options that clear one.
_HAS_STOP_WORDS, _HAS_SYNONYMS, _TEMPORARY = 0x8, 0x100, 0x200
_CLEARED_BY: Final = {0x1: b"NOOFFSETS", 0x2: b"NOFIELDS", 0x10: b"NOFREQS", 0x40: b"NOHL"}
_TYPES: Final = {1: b"TEXT", 2: b"NUMERIC", 4: b"GEO", 8: b"TAG", 16: b"VECTOR", 32: b"GEOSHAPE"}
_FIELD_OPTIONS: Final = {
    0x2: b"NOSTEM", 0x40: b"WITHSUFFIXTRIE", 0x100: b"INDEXEMPTY", 0x8: b"PHONETIC",
    0x200: b"INDEXMISSING", 0x1: b"SORTABLE", 0x20: b"UNF", 0x4: b"NOINDEX",
}  # fmt: skip
# This flag follows from a field's JSON path.
_UNDEFINED_ORDER: Final = 0x80
_ALGORITHMS: Final = (b"FLAT", b"HNSW", b"TIERED", b"SVS-VAMANA")
_ELEMENTS: Final = (b"FLOAT32", b"FLOAT64", b"BFLOAT16", b"FLOAT16", b"INT8", b"UINT8")
_METRICS: Final = (b"L2", b"IP", b"COSINE")


def index_in_field(value: bytes) -> Indexes:
    """Return the index in the value of an `INDEX_FIELD`."""
    try:
        (verb, name, *rest), _ = read_command(BytesIO(value)) or ((), 0)
    except RaftKvError, ValueError:
        raise ProtocolError("malformed index definition") from None
    return {name: named_or_reason(arguments_in((verb, name, *rest)) or ())}


def indexes_in_module_data(reader: RdbReader) -> Indexes:
    """Consume the id and the auxiliary data of any module, or raise `ProtocolError`."""
    module_id = read_length(reader)
    module, version = urlsafe_b64encode(module_id.to_bytes(8))[:9], module_id & 1023
    if module != b"ft_index0":
        skip_module_data(reader)
        is_valkey = module == b"Vk-Search"
        return {UNNAMED: "the data of Valkey's search module cannot be read"} if is_valkey else {}
    values = []
    while kind := read_length(reader):
        if kind not in _READERS:
            raise ProtocolError("malformed module data")
        values.append(_READERS[kind](reader))
    try:
        # The first value says whether the data precedes the keys.
        return _Decoder(values[1:] or [0], version).indexes()
    except LookupError, ValueError:
        reason = f"RediSearch's encoding {version} cannot be read; import from the running server"
        names = [*_probable_names(values)]
        return dict.fromkeys(names + [UNNAMED] * (len(names) != values[1] or not names), reason)


def _probable_names(values: list[Any]) -> Iterator[bytes]:
    """Yield the strings that are followed by flags, a number of fields and a field's name."""
    for start in range(len(values)):
        match values[start : start + 4]:
            case [bytes(name), int(flags), int(count), bytes()] if flags > 1 and count:
                yield name[:-1]


class _Decoder:
    """Turns RediSearch's values into arguments of FT.CREATE; raises if they do not fit exactly."""

    def __init__(self, values: list[Any], version: int) -> None:
        self._values = values[::-1]
        self._version = version

    def indexes(self) -> Indexes:
        found: Indexes = {}
        for _ in range(self._take(int)):
            self._add_index(found)
        if self._values or (found and not _OLDEST <= self._version <= _RERANK):
            raise ValueError
        return found

    def _take[T](self, kind: type[T]) -> T:
        if not isinstance(value := self._values.pop(), kind):
            raise ValueError
        return value

    def _skip(self, count: int) -> None:
        for _ in range(count):
            self._take(int)

    def _text(self) -> bytes:
        return self._take(bytes).removesuffix(b"\0")

    def _texts(self) -> list[bytes]:
        return [self._text() for _ in range(self._take(int))]

    def _add_index(self, found: Indexes) -> None:
        name, flags = self._text(), self._take(int)
        fields = [word for _ in range(self._take(int)) for word in self._field()]
        options = [b"ON", self._text(), b"PREFIX", *with_count(self._texts())]
        for option in (b"FILTER", b"LANGUAGE_FIELD", b"SCORE_FIELD", b"PAYLOAD_FIELD"):
            options += [option] * len(self._texts())
        options += b"SCORE", decimal(self._take(float))
        if language := self._take(int):
            # Only English has the same number in all releases.
            options += b"LANGUAGE", b"#%d" % language
        self._skip(self._version >= _INDEX_ALL)
        if flags & _HAS_STOP_WORDS:
            options += b"STOPWORDS", *with_count(self._texts())
        terms = self._take(int) if flags & _HAS_SYNONYMS else 0
        synonyms = {self._text(): self._texts() for _ in range(terms)}
        self._skip(1)  # the lifetime of a temporary index
        options += [b"TEMPORARY"] * bool(flags & _TEMPORARY)
        options += [option for bit, option in _CLEARED_BY.items() if not flags & bit]
        found[name] = SYNONYMS if synonyms else schema_or_reason([*options, b"SCHEMA", *fields])
        for alias in self._texts():
            found.setdefault(alias, Alias(name))

    def _field(self) -> Iterator[bytes]:
        name = self._text()
        (path,) = self._texts() or [name]
        kind, flags = _TYPES[self._take(int)], self._take(int)
        if flags & ~sum(_FIELD_OPTIONS, _UNDEFINED_ORDER):
            raise ValueError
        self._skip(1)  # its position among the sortable fields
        yield from (path, b"AS", name, kind)
        if kind == b"TEXT":
            self._skip(1)  # its position among the text fields
            yield from (b"WEIGHT", decimal(self._take(float)))
        elif kind == b"TAG":
            yield from [b"CASESENSITIVE"] * (self._take(int) & 1)
            if separator := self._text():
                yield from (b"SEPARATOR", separator)
        elif kind == b"VECTOR":
            yield from self._vector()
        elif kind == b"GEOSHAPE":
            self._skip(self._version >= _SHAPES)
        yield from (option for bit, option in _FIELD_OPTIONS.items() if flags & bit)

    def _vector(self) -> list[bytes]:
        version = self._version
        self._skip(1)  # the bytes of a vector
        if (algorithm := _ALGORITHMS[self._take(int)]) == b"TIERED":
            algorithm = _ALGORITHMS[self._take(int)]
            self._skip(1)  # a threshold for background jobs
        options = [b"TYPE", _ELEMENTS[self._take(int)], b"DIM", decimal(self._take(int))]
        options += b"DISTANCE_METRIC", _METRICS[self._take(int)]
        self._skip(version >= _MULTI_VALUE)
        if version < _SVS:
            self._skip(2 if algorithm == b"FLAT" else 1)  # sizes of allocations
        if algorithm == b"HNSW":
            for option in (b"M", b"EF_CONSTRUCTION", b"EF_RUNTIME"):
                options += option, decimal(self._take(int))
        elif algorithm != b"FLAT":
            self._skip(5)
        if algorithm != b"FLAT" and version >= _SVS and (epsilon := self._take(float)):
            options += b"EPSILON", decimal(epsilon)
        self._skip(algorithm == b"HNSW" and version >= _RERANK)
        return [algorithm, *with_count(options)]
