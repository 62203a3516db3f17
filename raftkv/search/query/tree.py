"""A parsed query, as a tree of conditions.

Words and tags are unescaped, and in the case in which they are indexed.
"""

from __future__ import annotations

from msgspec import Struct

from raftkv.kv.algorithms.geohash import Point
from raftkv.kv.state.system.indexes import Field

type Scope = tuple[Field, ...]


class Condition(Struct):
    """A condition on documents."""


class And(Condition):
    """Without parts, it matches everything."""

    parts: list[Condition]


class Or(Condition):
    """Without parts, it matches nothing."""

    parts: list[Condition]


class Not(Condition):
    """`-part`."""

    part: Condition


class Optional(Condition):
    """Matches everything, and raises the score of what `part` matches."""

    part: Condition


class Weighted(Condition):
    """`part => {$weight: 2}`."""

    part: Condition
    weight: float


class Missing(Condition):
    """`ismissing(@field)`."""

    field: Field


class Terms(Condition):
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


class Phrase(Condition):
    """`"several words"`."""

    fields: Scope
    words: list[str]


class Between(Condition):
    """Both bounds are inclusive."""

    field: Field
    low: float
    high: float


class Circle(Condition):
    """`[longitude latitude radius unit]`."""

    field: Field
    center: Point
    meters: float


class Similar(Condition):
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
    among: Condition
