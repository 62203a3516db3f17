"""Reads the fields of a schema from a stored hash or JSON document."""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache
from typing import Any, Final, NamedTuple, TypeAlias

import msgspec

from raftkv.errors import CommandError
from raftkv.kv.algorithms.geohash import LATITUDE_MAX, LONGITUDE_MAX, Point
from raftkv.kv.catalog.option_reader import number_in, shown
from raftkv.kv.commands.hash_value import Hash
from raftkv.kv.commands.json.value import Document
from raftkv.kv.json import paths
from raftkv.kv.json.outline import Node, Outline
from raftkv.kv.json.path_parser import parse_path
from raftkv.kv.json.scalars import string_of
from raftkv.kv.json.selection import select
from raftkv.kv.state.entries import DEADLINE, VALUE, Entry
from raftkv.kv.state.indexes import Field, Schema, Vector
from raftkv.search.steps import Steps
from raftkv.search.words import decoded

# Limit: JSON values that the path of one field examines, which happens in one step.
VISITS_MAX: Final = 100_000
_VISIT_BYTES: Final = 4096
# Limits: the text that one call may decode to find a member, and to list all children.
_DECODED_BYTES_MAX: Final = 4 * 1024 * 1024
_LISTED_BYTES_MAX: Final = 128 * 1024
_NUMBER_BYTES_MAX: Final = 32
_POINT_BYTES_MAX: Final = 128
_members: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_elements: Final = msgspec.json.Decoder(list[msgspec.Raw]).decode
_numbers: Final = msgspec.json.Decoder(list[float]).decode
_INTEGER_RANGES: Final = {"INT8": frozenset(range(-128, 128)), "UINT8": frozenset(range(256))}

# The strings, numbers, points or vectors of one field; None if the document lacks it.
Values: TypeAlias = list[Any] | None


class InvalidDocumentError(Exception):
    """A field's value does not fit its type, so the document is not indexed."""


class HashFields:
    """A hash without its expired fields.

    Attributes:
        cost: Of all reads so far.
    """

    def __init__(self, value: Hash) -> None:
        self._hash = value
        self.cost = 0

    def get(self, path: bytes) -> bytes | None:
        value = self._hash.get(path)
        self.cost += 3 + len(value or b"") // 1024
        return value

    def values(self, field: Field) -> Values:
        value = self.get(field.path)
        if value is None:
            return None
        if field.vector is None:
            return [_scalar(field, value)]
        if len(value) != field.vector.byte_count:
            raise ValueError
        return [value]

    def returned(self, path: bytes) -> list[bytes | None]:
        """Return what FT.SEARCH shows for a path, or an empty list."""
        value = self.get(path)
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


class _LimitedOutline(Outline):
    visits = 0

    def visit(self, node: Node) -> None:
        self.visits += 1 + (node.end - node.head) // _VISIT_BYTES
        if self.visits > VISITS_MAX:
            raise CommandError(f"ERR a path of an index examines over {VISITS_MAX} values")


class JsonFields:
    """Like `HashFields`, for a JSON document."""

    def __init__(self, text: bytes) -> None:
        self._text = text
        self._objects: dict[bytes, dict[str, msgspec.Raw]] = {}
        self._outline: _LimitedOutline | None = None
        self.cost = 0

    def _matches(self, path: bytes, *, unpacks: bool = False) -> list[bytes]:
        """Return the text of each match; with `unpacks`, the elements of a single array."""
        steps, names = _path_of(path)
        found = None if names is None else self._follow([self._text], names)
        if unpacks and found is not None and len(found) == 1 and found[0].startswith(b"["):
            found = self._follow(found, (None,))
        return self._selected(steps, unpacks) if found is None else found

    def _follow(self, found: list[bytes], names: tuple[str | None, ...]) -> list[bytes] | None:
        """Follow a simple path much faster than `_selected`; None if the text is too long."""
        for name in names:
            if sum(map(len, found)) > (_LISTED_BYTES_MAX if name is None else _DECODED_BYTES_MAX):
                return None
            found = [child for text in found for child in self._children(text, name)]
            self.cost += 4 + 2 * len(found)
        return found

    def _children(self, text: bytes, name: str | None) -> list[bytes]:
        if not text.startswith(b"{"):
            return [*map(bytes, _elements(text))] if name is None and text[:1] == b"[" else []
        if (members := self._objects.get(text)) is None:
            members = self._objects[text] = _members(text)
            self.cost += 2 + len(text) // 256 + len(members) // 4
        if name is None:
            return [*map(bytes, members.values())]
        return [bytes(members[name])] if name in members else []

    def _selected(self, steps: list[Any], unpacks: bool) -> list[bytes]:
        if self._outline is None:
            self._outline = _LimitedOutline(self._text)
            self.cost += 40 + len(self._text) // 40
        outline = self._outline
        outline.visits = 0
        try:
            nodes = select(outline, steps)
            if unpacks and len(nodes) == 1 and self._text.startswith(b"[", nodes[0].start):
                nodes = [*outline.children(nodes[0])]
        finally:
            self.cost += 20 + 4 * outline.visits
        if sum(node.end - node.start for node in nodes) > len(self._text) + _DECODED_BYTES_MAX:
            raise CommandError("ERR a path of an index matches the same values too often")
        return [outline.text_of(node) for node in nodes]

    def values(self, field: Field) -> Values:
        found = self._matches(field.path, unpacks=field.vector is None)
        if not found:
            return [] if self._matches(field.path) else None
        if field.vector is None:
            return [_json_scalar(field, text) for text in found if text != b"null"]
        if found[0][:1] not in b"[n":
            found = [b"[%b]" % b",".join(found)]
        self.cost += len(found) * field.vector.dimensions // 8
        return [_json_vector(field.vector, text) for text in found if text != b"null"]

    def returned(self, path: bytes) -> list[bytes | None]:
        for text in self._matches(path):
            if text.startswith(b'"'):
                return [string_of(text)]
            if text in (b"true", b"false", b"null"):
                return [None if text == b"null" else b"%d" % (text == b"true")]
            return [text.removesuffix(b".0")]
        return []

    def content(self) -> Iterator[tuple[bytes, bytes]]:
        yield b"$", self._text


Fields: TypeAlias = HashFields | JsonFields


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
    found = []
    for field in schema.fields:
        is_unused = "NOINDEX" in field.flags and "SORTABLE" not in field.flags
        try:
            found.append(None if is_unused else fields.values(field))
        except (ValueError, msgspec.DecodeError, CommandError) as error:
            yield fields.cost
            reason = f": {error.message[4:]}" if isinstance(error, CommandError) else ""
            raise InvalidDocumentError(
                f"Invalid {field.type.lower()} value in field `{shown(field.name)}`{reason}"
            ) from None
        if fields.cost > 500:
            yield fields.cost
            fields.cost = 0
    yield fields.cost + len(found)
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
