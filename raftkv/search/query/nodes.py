"""A parsed query. Words and tags are unescaped, and in the case in which they are indexed."""

from __future__ import annotations

from typing import TypeAlias

from msgspec import Struct

from raftkv.kv.algorithms.geohash import Point
from raftkv.kv.state.system.indexes import Field

Scope: TypeAlias = tuple[Field, ...]


class Node(Struct):
    """A condition on documents."""


class And(Node):
    """Without parts, it matches everything."""

    parts: list[Node]


class Or(Node):
    """Without parts, it matches nothing."""

    parts: list[Node]


class Not(Node):
    """`-part`."""

    part: Node


class Optional(Node):
    """Matches everything, and raises the score of what `part` matches."""

    part: Node


class Weighted(Node):
    """`part => {$weight: 2}`."""

    part: Node
    weight: float


class Missing(Node):
    """`ismissing(@field)`."""

    field: Field


class Terms(Node):
    """Any of some words or tags, in any of some fields."""

    fields: Scope


class Exact(Terms):
    """`"word"` or `{tag | tag}`."""

    texts: list[str]


class Stemmed(Terms):
    """A word in any of its forms."""

    text: str


class Affix(Terms):
    """`text*`, `*text` or `*text*`."""

    text: str
    is_open_before: bool
    is_open_after: bool


class Wildcard(Terms):
    """`w'te?t*'`. Unlike other texts, the pattern keeps its backslashes."""

    pattern: str


class Fuzzy(Terms):
    """`%text%`."""

    text: str
    distance: int


class Phrase(Node):
    """`"several words"`."""

    fields: Scope
    words: list[str]


class Between(Node):
    """Both bounds are inclusive."""

    field: Field
    low: float
    high: float


class Circle(Node):
    """`[longitude latitude radius unit]`."""

    field: Field
    center: Point
    meters: float


class Similar(Node):
    """A comparison with a vector, whose distance is returned under `name` if there is one."""

    field: Field
    vector: bytes
    name: bytes | None


class Within(Similar):
    """`[VECTOR_RANGE radius $vector]`."""

    radius: float


class Nearest(Similar):
    """Occurs only as the root."""

    count: int
    among: Node
