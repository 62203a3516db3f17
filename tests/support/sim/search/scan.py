"""Random documents and queries, and their results by a scan; shares no logic with `raftkv/search`.

All indexes have the same fields: the tags `t`, the number `n`, the words `w` and the vector `v`.
Numbers are small integers, so distances are exact and ties are frequent.
"""

from __future__ import annotations

import json
import random
import struct
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

FIELDS = {
    "t": "TAG INDEXMISSING",
    "n": "NUMERIC SORTABLE",
    "w": "TEXT",
    "v": "VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2",
}
INVALID = "invalid"
_TAGS = ("red", "green", "blue")
_STEMS = {"run": "run", "running": "run", "cat": "cat", "cats": "cat", "dog": "dog"}
_VECTOR = struct.Struct("<2f")

Values = dict[str, Any]


def some_value(dice: random.Random, name: str) -> Any:
    if name == "t":
        return dice.sample(_TAGS, dice.randint(1, 2))
    if name == "w":
        return " ".join(dice.choices([*_STEMS], k=dice.randint(1, 3)))
    if dice.random() < 0.08:
        return INVALID
    return dice.randrange(6) if name == "n" else [dice.randrange(4), dice.randrange(4)]


def in_hash(name: str, value: Any) -> bytes:
    """Encode a value as the field of a hash."""
    if not isinstance(value, list):
        return str(value).encode()
    return ",".join(value).encode() if name == "t" else _VECTOR.pack(*value)


def _from_hash(name: bytes, data: bytes) -> Any:
    if name == b"w" or data == INVALID.encode():
        return data.decode()
    if name == b"t":
        return data.decode().split(",")
    return int(data) if name == b"n" else _VECTOR.unpack(data)


class Document(NamedTuple):
    """A live hash or JSON value. The order of these tuples breaks ties in results.

    Attributes:
        content: As a reply shows it.
        ends_ms: When it or a field expires, and when its lease ends.
    """

    created: int
    key: bytes
    modified: int
    content: dict[bytes, bytes]
    ends_ms: tuple[float, float]

    @property
    def key_type(self) -> str:
        return "JSON" if b"$" in self.content else "HASH"

    @property
    def values(self) -> Values:
        if self.key_type == "JSON":
            return json.loads(self.content[b"$"])
        return {name.decode(): _from_hash(name, data) for name, data in self.content.items()}

    @property
    def is_valid(self) -> bool:
        return INVALID not in self.values.values()


class Index(NamedTuple):
    """A definition, with the revision of its FT.DROPINDEX DD."""

    key_type: str
    prefixes: tuple[bytes, ...]
    dropped_at: int | None = None

    def arguments(self) -> list[Any]:
        words = ["ON", self.key_type, "PREFIX", len(self.prefixes), *self.prefixes, "SCHEMA"]
        for name, options in FIELDS.items():
            words += [f"$.{name}", "AS"] * (self.key_type == "JSON") + [name, *options.split()]
        return words

    def covered(self, documents: Mapping[bytes, Document]) -> list[Document]:
        """Return its documents, valid or not."""
        own = (one for key, one in documents.items() if key.startswith(self.prefixes))
        return sorted(one for one in own if one.key_type == self.key_type)


def _condition(dice: random.Random, depth: int) -> tuple[str, Callable[[Values], bool]]:
    if depth and dice.random() < 0.5:
        (left, first), (right, second) = (_condition(dice, depth - 1) for _ in range(2))
        choices = {
            f"({left}) ({right})": lambda one: first(one) and second(one),
            f"({left}) | ({right})": lambda one: first(one) or second(one),
            f"-({left})": lambda one: not first(one),
        }
        return dice.choice([*choices.items()])
    tags, low = some_value(dice, "t"), dice.randrange(4)
    word, other = dice.choices([*_STEMS], k=2)
    choices = {
        f"@t:{{{'|'.join(tags)}}}": lambda one: any(tag in tags for tag in one.get("t", ())),
        "ismissing(@t)": lambda one: "t" not in one,
        f"@n:[{low} ({low + 3}]": lambda one: low <= one.get("n", -1) < low + 3,
        f"@w:{word}": lambda one: _STEMS[word] in map(_STEMS.get, one.get("w", "").split()),
        f"{word[:2]}*": lambda one: f" {word[:2]}" in f" {one.get('w')}",
        f'"{word} {other}"': lambda one: f" {word} {other} " in f" {one.get('w')} ",
    }
    return dice.choice([*choices.items()])


@dataclass
class Query:
    """One FT.SEARCH, or the FT.AGGREGATE that groups all its results by their number.

    Attributes:
        kind: `unsorted`, `sorted` by the number, or by distance `nearest` or `within`.
        reach: The number of neighbours, or the radius.
    """

    text: str
    matches: Callable[[Values], bool]
    kind: str
    target: tuple[int, int]
    reach: int
    is_descending: bool
    offset: int
    count: int

    @classmethod
    def drawn(cls, dice: random.Random) -> Query:
        condition = ("*", lambda _: True) if dice.random() < 0.3 else _condition(dice, 2)
        kind = dice.choice(["unsorted", "sorted", "nearest", "within"])
        is_paged = kind != "unsorted" and dice.random() < 0.5
        page = (dice.randrange(3), dice.randint(1, 3)) if is_paged else (0, 100)
        target = dice.randrange(4), dice.randrange(4)
        return cls(*condition, kind, target, dice.randint(1, 5), dice.random() < 0.5, *page)

    @property
    def is_grouped(self) -> bool:
        return self.count == 100 and self.target[0] == 0

    def request(self, index: bytes) -> list[Any]:
        text, *options = self.arguments()
        if not self.is_grouped:
            return ["FT.SEARCH", index, text, *options]
        steps = "GROUPBY 1 @n REDUCE COUNT 0 AS c REDUCE TOLIST 1 @__key AS keys SORTBY 2 @n DESC"
        return ["FT.AGGREGATE", index, text, *steps.split(), "DIALECT", 2, *options[8:]]

    def expected(self, documents: list[Document]) -> tuple[int, list[Any]]:
        """Return the reply in the form of `shown`."""
        total, rows = self.scan(documents)
        if not self.is_grouped:
            return total, rows
        numbers = {one.key: one.values.get("n") for one in documents}
        groups = []
        for n in (*range(9, -1, -1), None):
            if keys := sorted(key for key, _ in rows if numbers[key] == n):
                groups.append([None if n is None else b"%d" % n, b"%d" % len(keys), keys])
        return len(groups), groups

    def arguments(self) -> list[Any]:
        text, options = self.text, ["LIMIT", self.offset, self.count, "DIALECT", 2]
        if self.kind == "unsorted":
            return [text, *options]
        order = "DESC" if self.is_descending else "ASC"
        if self.kind == "sorted":
            return [text, *options, "SORTBY", "n", order]
        if self.kind == "nearest":
            text = f"({text})=>[KNN {self.reach} @v $p AS d]"
        else:
            within = f"@v:[VECTOR_RANGE {self.reach} $p]=>{{$YIELD_DISTANCE_AS: d}}"
            text = within if text == "*" else f"({text}) {within}"
        return [text, *options, "SORTBY", "d", order, "PARAMS", 2, "p", _VECTOR.pack(*self.target)]

    def _rank(self, values: Values) -> float | None:
        if self.kind == "sorted":
            return values.get("n")
        if "v" not in values:
            return None
        return sum((one - other) ** 2 for one, other in zip(values["v"], self.target, strict=True))

    def scan(self, documents: list[Document]) -> tuple[int, list[Any]]:
        """Return the total, and the key and content of each result."""
        found = [one for one in documents if one.is_valid and self.matches(one.values)]
        if self.kind == "unsorted":
            return len(found), sorted((one.key, one.content) for one in found)
        ranks = [(self._rank(one.values), one) for one in found]
        ranked = sorted(pair for pair in ranks if pair[0] is not None)
        if self.kind == "nearest":
            ranked = ranked[: self.reach]
        elif self.kind == "within":
            ranked = [pair for pair in ranked if pair[0] <= self.reach]
        name, step = b"n" if self.kind == "sorted" else b"d", -1 if self.is_descending else 1
        rows = [(one.key, {name: b"%d" % rank} | one.content) for rank, one in ranked[::step]]
        if self.kind == "sorted":
            rows += [(one.key, one.content) for rank, one in ranks[::step] if rank is None]
        return len(rows), rows[self.offset :][: self.count]

    def shown(self, reply: list[Any]) -> tuple[int, list[Any]]:
        """Convert a RESP2 reply to the form of `scan`, which knows no scores."""
        if self.is_grouped:
            return reply[0], [[row[1], row[3], sorted(row[5])] for row in reply[1:]]
        rows = [*zip(reply[1::2], map(as_dict, reply[2::2]), strict=True)]
        return reply[0], sorted(rows, key=lambda row: row[0]) if self.kind == "unsorted" else rows


def as_dict(pairs: list[Any]) -> dict[Any, Any]:
    return dict(zip(pairs[::2], pairs[1::2], strict=True))
