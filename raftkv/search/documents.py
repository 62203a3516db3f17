"""Reads the fields of a schema from a stored hash or JSON document."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from functools import lru_cache
from operator import length_hint
from typing import Any, Final, NamedTuple

import msgspec

from raftkv.errors import CommandError
from raftkv.kv.algorithms.geohash import LATITUDE_MAX, LONGITUDE_MAX, Point
from raftkv.kv.catalog.option_reader import number_in, shown
from raftkv.kv.commands.hash_value import Hash
from raftkv.kv.commands.json.value import Document
from raftkv.kv.json import paths
from raftkv.kv.json.outline import Outline, Span
from raftkv.kv.json.path_parser import parse_path
from raftkv.kv.json.scalars import string_of
from raftkv.kv.json.selection import select
from raftkv.kv.state.entries import DEADLINE, VALUE, Entry
from raftkv.kv.state.system.indexes import Field, Schema, Vector
from raftkv.search.steps import Steps
from raftkv.search.words import decoded

# Limits: the JSON values that the path of one field examines, and all values of one document.
VISITS_MAX: Final = 100_000
VALUE_BYTES_MAX: Final = 96 * 1024 * 1024
_VISIT_BYTES: Final = 4096
_VALUE_BYTES: Final = 64
# Longer text is not decoded in one call, except for the members of its root if it has few commas.
_DECODED_BYTES_MAX: Final = 4 * 1024 * 1024
_DECODED_COMMAS_MAX: Final = 500_000
_STEP_COST: Final = 500
_NUMBER_BYTES_MAX: Final = 32
_POINT_BYTES_MAX: Final = 128
_members: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_elements: Final = msgspec.json.Decoder(list[msgspec.Raw]).decode
_numbers: Final = msgspec.json.Decoder(list[float]).decode
_INTEGER_RANGES: Final = {"INT8": frozenset(range(-128, 128)), "UINT8": frozenset(range(256))}

# The strings, numbers, points or vectors of one field; None if the document lacks it.
type Values = list[Any] | None


class InvalidDocumentError(Exception):
    """A field's value does not fit its type, so the document is not indexed."""


class HashFields:
    """A hash without its expired fields."""

    __slots__ = ("_hash",)

    def __init__(self, value: Hash) -> None:
        self._hash = value

    def values(self, field: Field) -> Steps[Values]:
        """Read a field; raise `ValueError` if it does not fit its type."""
        value = self._hash.get(field.path)
        yield 4 + len(value or b"") // 256
        if value is None:
            return None
        if field.vector is None:
            return [_scalar(field, value)]
        if len(value) != field.vector.byte_count:
            raise ValueError
        return [value]

    def returned(self, path: bytes) -> Steps[list[bytes | None]]:
        """Return what FT.SEARCH shows for a path, or an empty list."""
        yield 3
        value = self._hash.get(path)
        return [] if value is None else [value]

    def content(self) -> Iterator[tuple[bytes, bytes]]:
        value = self._hash
        for part in value.elements():
            pairs = zip(part[:: value.width], part[1 :: value.width], strict=True)
            yield from (one for one in pairs if not value.due_ms or value.get(one[0]) is not None)


class _Path(NamedTuple):
    steps: list[Any]
    names: tuple[str | None, ...] | None  # if it has only names, and wildcards as None


@lru_cache(maxsize=2048)
def _path_of(text: bytes) -> _Path:
    steps, names = paths.unpack_path(parse_path(text)).steps, []
    for descends, selector, *others in steps:
        if descends or others or selector[0] not in (paths.NAME, paths.WILDCARD):
            return _Path(steps, None)
        names.append(string_of(selector[1][:-1]).decode() if selector[1:] else None)
    return _Path(steps, tuple(names))


def _check_visits(count: int) -> None:
    if count > VISITS_MAX:
        raise CommandError(f"ERR a path of an index examines over {VISITS_MAX} values")


class _LimitedOutline(Outline):
    visits = 0

    def visit(self, span: Span) -> None:
        self.visits += 1 + (span.end - span.head) // _VISIT_BYTES
        _check_visits(self.visits)


class JsonFields:
    """Like `HashFields`, for a JSON document. A path that exceeds a limit raises `CommandError`."""

    __slots__ = ("_outline", "_root_members", "_text")

    def __init__(self, text: bytes) -> None:
        self._text = text
        self._outline: _LimitedOutline | None = None
        self._root_members: dict[str, msgspec.Raw] | None = None

    def _matches(self, path: bytes) -> Steps[list[bytes]]:
        """Return the text of each match."""
        steps, names = _path_of(path)
        if names is None or not self._may_decode(names):
            if self._outline is None:
                self._outline = _LimitedOutline(self._text)
                yield len(self._text) // 64
            return (yield from _selected(self._outline, steps))
        found = [self._text]
        for name in names:
            found = yield from self._children(found, name)
        return found

    def _may_decode(self, names: tuple[str | None, ...]) -> bool:
        """Whether `_children` can follow a path without a long call."""
        if not names or len(self._text) <= _DECODED_BYTES_MAX:
            return True
        if len(names) > 1 or None in names or self._outline is not None:
            return False
        return self._root_members is not None or self._text.count(b",") <= _DECODED_COMMAS_MAX

    def _children(self, texts: list[bytes], name: str | None) -> Steps[list[bytes]]:
        """Take one step of a simple path, much faster than `_selected`."""
        found: list[bytes] = []
        for text in texts:
            children: Collection[msgspec.Raw] = ()
            if text.startswith(b"{"):
                if text is not self._text or (members := self._root_members) is None:
                    members = _members(text)
                    yield len(text) // 256 + len(members) // 4
                if text is self._text:
                    self._root_members = members
                if name is None:
                    children = members.values()
                elif name in members:
                    children = (members[name],)
            elif name is None and text.startswith(b"["):
                children = _elements(text)
                yield len(text) // 256 + len(children) // 8
            _check_visits(len(found) + len(children))
            found += map(bytes, children)
            yield 5 + len(children) // 4
        return found

    def values(self, field: Field) -> Steps[Values]:
        found, vector = (yield from self._matches(field.path)), field.vector
        if not found:
            return None
        if vector is not None and found[0][:1] not in b"[n":
            found = [b"[%b]" % b",".join(found)]
        elif vector is None and len(found) == 1 and found[0].startswith(b"["):
            found = yield from JsonFields(found[0])._matches(b"$[*]")
        values, cost = [], 0
        for text in filter(b"null".__ne__, found):
            values.append(_json_vector(vector, text) if vector else _json_scalar(field, text))
            if (cost := cost + 3 + len(text) // 64) > _STEP_COST:
                yield cost
                cost = 0
        yield cost
        return values

    def returned(self, path: bytes) -> Steps[list[bytes | None]]:
        for text in (yield from self._matches(path)):
            yield len(text) // 256
            if text.startswith(b'"'):
                return [string_of(text)]
            if text in (b"true", b"false", b"null"):
                return [None if text == b"null" else b"%d" % (text == b"true")]
            return [text.removesuffix(b".0")]
        return []

    def content(self) -> Iterator[tuple[bytes, bytes]]:
        yield b"$", self._text


def _selected(outline: _LimitedOutline, steps: list[Any]) -> Steps[list[bytes]]:
    """Follow any path in a text of any length, in one step."""
    outline.visits, size = 0, len(outline.text)
    try:
        spans = select(outline, steps)
    except CommandError:
        yield VISITS_MAX
        raise
    yield 50 + 4 * outline.visits
    if sum(span.end - span.start for span in spans) > size + _DECODED_BYTES_MAX:
        raise CommandError("ERR a path of an index matches the same values too often")
    return [outline.text_of(span) for span in spans]


type Fields = HashFields | JsonFields


def fields_of(schema: Schema, entry: Entry | None, now_ms: int) -> Fields | None:
    """Return the reader of an entry; None if it has expired, or is of another type."""
    if entry is None or 0 < entry[DEADLINE] <= now_ms:
        return None
    value = entry[VALUE]
    if schema.key_type == "JSON":
        return JsonFields(value.text) if isinstance(value, Document) else None
    return HashFields(value.at(now_ms)) if isinstance(value, Hash) else None


def extract(schema: Schema, fields: Fields) -> Steps[list[Values]]:
    """Return the values of each field, or raise `InvalidDocumentError`."""
    found, size = [], 0
    for field in schema.fields:
        is_unused = "NOINDEX" in field.flags and "SORTABLE" not in field.flags
        try:
            values = None if is_unused else (yield from fields.values(field))
        except (ValueError, msgspec.DecodeError, CommandError) as error:
            reason = f": {error.message[4:]}" if isinstance(error, CommandError) else ""
            raise InvalidDocumentError(
                f"Invalid {field.type.lower()} value in field `{shown(field.name)}`{reason}"
            ) from None
        found.append(values)
        if values:
            # Any number of fields may copy the same large value.
            width = _NUMBER_BYTES_MAX if isinstance(values[0], list) else 1
            size += _VALUE_BYTES * len(values) + width * sum(map(length_hint, values))
            if size > VALUE_BYTES_MAX:
                raise InvalidDocumentError(f"The indexed values exceed {VALUE_BYTES_MAX} bytes")
    return found


def _scalar(field: Field, text: bytes) -> object:
    if field.type == "NUMERIC":
        return _number(text)
    if field.type != "GEO":
        return decoded(text)
    longitude, latitude = map(_number, text[:_POINT_BYTES_MAX].replace(b",", b" ", 1).split())
    if len(text) > _POINT_BYTES_MAX or not is_on_map(Point(longitude, latitude)):
        raise ValueError
    return longitude, latitude


def is_on_map(point: Point) -> bool:
    return abs(point[0]) <= LONGITUDE_MAX and abs(point[1]) <= LATITUDE_MAX


def _number(text: bytes) -> float:
    if (number := number_in(text)) is None:
        raise ValueError
    return number


def _json_scalar(field: Field, text: bytes) -> object:
    if field.type == "NUMERIC":
        return _number(text)
    if text.startswith(b'"'):
        return _scalar(field, string_of(text))
    if field.type == "TAG" and text in (b"true", b"false"):
        return text.decode()
    raise ValueError


def _json_vector(vector: Vector, text: bytes) -> list[float]:
    numbers = _numbers(text) if len(text) <= vector.dimensions * _NUMBER_BYTES_MAX else []
    allowed = _INTEGER_RANGES.get(vector.element_type)
    if len(numbers) != vector.dimensions or (allowed and not allowed.issuperset(numbers)):
        raise ValueError
    return numbers
