"""Parses the parts of a query that do not nest: words, tags, ranges, vectors and attributes."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.algorithms.geohash import Point
from raftkv.kv.catalog.option_reader import number_in, shown, unsupported
from raftkv.kv.state.system.indexes import Field, Schema
from raftkv.search.documents import is_on_map
from raftkv.search.query import lexer, tree
from raftkv.search.query.lexer import AFFIX, PARAMETER, QUOTED, TERMS, WORD, Tokens
from raftkv.search.query.options import Options
from raftkv.search.query.tree import Condition, Scope
from raftkv.search.steps import Steps
from raftkv.search.words import (
    decoded,
    encoded,
    folded,
    lowered,
    phrase_words,
    stop_words_of,
    unescaped,
)

_METERS: Final = {"m": 1.0, "km": 1000.0, "mi": 1609.34, "ft": 0.3048}
_NO_CIRCLE: Final = "expected longitude, latitude, radius, and m, km, mi or ft"
# These tune an approximate search, so an exact one has no use for them.
_TUNING: Final = ("EF_RUNTIME", "EPSILON", "HYBRID_POLICY", "BATCH_SIZE")
# The type of a field that the schema lacks. A condition on it matches nothing.
_UNKNOWN: Final = "unknown"
_AFFIX_BYTES_MIN: Final = 2
_FUZZY_DISTANCE_MAX: Final = 3
_RANGE_TOKENS_MAX: Final = 8
# Limits.
FUZZY_LENGTH_MAX: Final = 100
PATTERN_LENGTH_MAX: Final = 256
DISTANCES_MAX: Final = 16
_WEIGHT_MAX: Final = 1e15


class ConditionParser:
    """Each method consumes the rule that it is named after. None stands for a stop word."""

    def __init__(self, tokens: Tokens, schema: Schema, options: Options) -> None:
        self._tokens = tokens
        self._fields = {field.name: field for field in schema.fields}
        self._stop_words = stop_words_of(schema)
        self._options = options
        self._distance_names: set[bytes] = set()

    def field(self, token: str, kind: str = "") -> Field:
        """Return a field of the schema. Only dialect 1 allows an unknown name."""
        name = encoded(unescaped(token.removeprefix("@")))
        if name not in self._fields:
            if self._options.dialect == 1:
                return Field(name, name, _UNKNOWN)
            raise CommandError(f"ERR Unknown field `{shown(name)}`")
        field = self._fields[name]
        if kind and field.type != kind:
            raise self._tokens.error(f"`{shown(name)}` is a {field.type} field, not a {kind} field")
        return field

    @property
    def at_stop_word(self) -> bool:
        return self._tokens.kind in TERMS and lowered(self._tokens.text) in self._stop_words

    def missing(self) -> Condition:
        tokens = self._tokens
        tokens.advance()
        tokens.expect("(")
        field = self.field(tokens.expect(lexer.FIELD))
        if "INDEXMISSING" not in field.flags or self._options.dialect == 1:
            raise CommandError(
                f"ERR 'ismissing' requires field '{shown(field.name)}' to be defined with "
                "'INDEXMISSING', and DIALECT 2"
            )
        tokens.expect(")")
        return tree.Missing(field)

    # ------------------------------------------------------------ words and tags

    def text(self, scope: Scope) -> Steps[Condition | None]:
        tokens = self._tokens
        if tokens.kind in (AFFIX, lexer.PATTERN):
            return self._affix(scope)
        if tokens.kind == "%":
            return self._fuzzy(scope)
        if tokens.kind == QUOTED:
            text = tokens.advance()[1:-1]
            return _phrase(scope, phrase_words(text) if text else [""])
        if self._options.dialect == 1 and tokens.take('"'):
            words = yield from self._word_list()
            tokens.expect('"')
            return _phrase(scope, [*map(lowered, words)])
        is_stop_word, word = self.at_stop_word, lowered(tokens.term())
        if is_stop_word:
            return None
        is_verbatim = "VERBATIM" in self._options.flags or not word
        return _exact(scope, [word]) if is_verbatim else tree.Stemmed(scope, word)

    def _word_list(self) -> Steps[list[str]]:
        """Redis drops stop words from such a list, except from its first two places."""
        words = [self._tokens.term()]
        while self._tokens.kind in TERMS:
            if len(words) > 1 and self.at_stop_word:
                self._tokens.advance()
            else:
                words.append(self._tokens.term())
            yield self._tokens.take_cost()
        return words

    def _affix(self, scope: Scope) -> Condition:
        if self._tokens.kind == lexer.PATTERN:
            return self._pattern(scope)
        token = self._tokens.advance()
        head = token.removesuffix("*")
        is_open_after = head != token and (len(head) - len(head.rstrip("\\"))) % 2 == 0
        text = self._tokens.value_of((head if is_open_after else token).removeprefix("*"))
        if not scope or len(encoded(text)) < _AFFIX_BYTES_MIN:
            return tree.Or([])
        return tree.Affix(scope, folded(scope[0], text), token[0] == "*", is_open_after)

    def _pattern(self, scope: Scope) -> Condition:
        text = self._tokens.advance()[2:-1]
        if text.startswith("$") and len(text) > 1:
            text = decoded(self._tokens.parameter(text))
        if len(text) > PATTERN_LENGTH_MAX:
            raise CommandError(f"ERR a pattern can have at most {PATTERN_LENGTH_MAX} characters")
        return tree.Wildcard(scope, folded(scope[0], text)) if scope else tree.Or([])

    def _fuzzy(self, scope: Scope) -> Condition:
        tokens, distance = self._tokens, 0
        while distance < _FUZZY_DISTANCE_MAX and tokens.take("%"):
            distance += 1
        if len(word := lowered(tokens.term())) > FUZZY_LENGTH_MAX:
            raise tokens.error(f"a fuzzy word can have at most {FUZZY_LENGTH_MAX} characters")
        for _ in range(distance):
            tokens.expect("%")
        return tree.Fuzzy(scope, word, distance)

    def tags(self, name: str) -> Steps[Condition]:
        tokens, field = self._tokens, self.field(name, "TAG")
        tags, affixes, is_closed = [], [], False
        while True:
            if tokens.kind in (AFFIX, lexer.PATTERN):
                affixes.append(self._affix((field,)))
            elif tokens.kind == QUOTED:
                tags.append(folded(field, tokens.value_of(tokens.advance())))
            else:
                tags.append(folded(field, " ".join((yield from self._word_list()))))
            yield tokens.take_cost()
            if not is_closed and tokens.expect("|", "}") == "|":
                continue
            # In dialect 1, `@tag:{a}|b` means `@tag:{a|b}`.
            is_closed = self._options.dialect == 1 and tokens.kind == "|"
            if not is_closed or tokens.kind_after() not in (*TERMS, AFFIX):
                break
            tokens.advance()
        if field.type == _UNKNOWN:
            return tree.Or([])
        exact = _exact((field,), tags)
        return tree.Or([exact, *affixes]) if affixes else exact

    # ------------------------------------------------------------ numbers and places

    def range(self, name: str) -> Condition:
        tokens, kind = self._tokens, self.field(name).type
        condition: Condition
        if kind == _UNKNOWN:
            condition = tree.Or([])
            for _ in range(_RANGE_TOKENS_MAX):
                if tokens.kind != "]":
                    tokens.expect("(", "-", *TERMS)
        elif kind == "VECTOR":
            self._keyword("VECTOR_RANGE")
            if (radius := tokens.number()) < 0:
                raise tokens.error("the radius is negative")
            condition = tree.Within(*self._vector(name), None, radius)
        elif kind == "GEO":
            center, radius = Point(tokens.number(), tokens.number()), tokens.number()
            if (circle := _circle(self.field(name), center, radius, tokens.term())) is None:
                raise tokens.error(_NO_CIRCLE)
            condition = circle
        else:
            field, is_open = self.field(name, "NUMERIC"), tokens.kind == "("
            low = self._bound(math.inf)
            high = low if tokens.kind == "]" and not is_open else self._bound(-math.inf)
            condition = tree.Between(field, low, high)
        tokens.expect("]")
        return condition

    def _bound(self, inwards: float) -> float:
        is_open = self._tokens.take("(")
        return _beyond(self._tokens.number(), inwards) if is_open else self._tokens.number()

    def comparison(self) -> Condition:
        token = self._tokens.advance()
        operator = token[-2:] if token.endswith("=") else token[-1]
        field = self.field(token.removesuffix(operator).rstrip(), "NUMERIC")
        number = self._tokens.number()
        if operator in ("==", "!="):
            equal = tree.Between(field, number, number)
            return equal if operator == "==" else tree.Not(equal)
        far = math.inf if operator[0] == ">" else -math.inf
        near = number if operator[1:] else _beyond(number, far)
        return tree.Between(field, near, far) if far > 0 else tree.Between(field, far, near)

    # ------------------------------------------------------------ vectors and attributes

    def _keyword(self, keyword: str) -> None:
        if self._tokens.text.upper() != keyword:
            raise self._tokens.error(f"expected {keyword}")
        self._tokens.advance()

    def _vector(self, name: str) -> tuple[Field, bytes]:
        field = self.field(name, "VECTOR")
        blob = self._tokens.parameter(self._tokens.expect(PARAMETER))
        check_vector(field, blob)
        return field, blob

    def nearest(self, among: Condition) -> Steps[Condition]:
        tokens = self._tokens
        tokens.expect("[")
        self._keyword("KNN")
        if (count := tokens.number()) < 0 or not count.is_integer():
            raise tokens.error("the count of KNN must be an integer, and not negative")
        condition = tree.Nearest(*self._vector(tokens.expect(lexer.FIELD)), None, int(count), among)
        while not tokens.take("]"):
            self._vector_option(condition, tokens.expect(WORD).upper(), tokens.term())
            yield tokens.take_cost()
        if tokens.take("=>") and (yield from self.attributes(condition)) is not condition:
            raise unsupported("$weight on KNN")
        condition.name = condition.name or b"__%b_score" % condition.field.name
        return condition

    def attributes(self, condition: Condition | None) -> Steps[Condition | None]:
        tokens, weight = self._tokens, None
        tokens.expect("{")
        while not tokens.take("}"):
            name = tokens.expect(PARAMETER)[1:]
            tokens.expect(":")
            value = tokens.term()
            if name.upper() == "WEIGHT":
                weight = number_in(encoded(value))
                if weight is None or not 0 <= weight <= _WEIGHT_MAX:
                    raise tokens.error(f"$weight must be a number from 0 to {_WEIGHT_MAX:g}")
            elif isinstance(condition, tree.Similar):
                self._vector_option(condition, name.upper(), value)
            else:
                raise unsupported(f"the attribute ${shown(encoded(name))} here")
            if tokens.kind != "}":
                tokens.expect(";")
            yield tokens.take_cost()
        return (
            condition if condition is None or weight is None else tree.Weighted(condition, weight)
        )

    def _vector_option(self, condition: tree.Similar, option: str, value: str) -> None:
        if option in ("AS", "YIELD_DISTANCE_AS"):
            name = encoded(value)
            if name in self._fields or name in self._distance_names or condition.name is not None:
                raise CommandError(f"ERR Property `{shown(name)}` already exists")
            if len(self._distance_names) >= DISTANCES_MAX:
                raise CommandError(f"ERR a query can return at most {DISTANCES_MAX} distances")
            self._distance_names.add(name)
            condition.name = name
        elif option not in _TUNING:
            raise unsupported(f"the option {shown(encoded(option))} of a vector query")


def check_vector(field: Field, blob: bytes) -> None:
    """Raise `CommandError` unless a query's vector has the size of the field's."""
    assert field.vector is not None
    if len(blob) != field.vector.byte_count:
        raise CommandError(
            f"ERR query vector blob size ({len(blob)}) does not match index's expected size "
            f"({field.vector.byte_count})"
        )


def filter_of(words: Sequence[bytes], schema: Schema) -> Condition:
    """Return the condition of the option FILTER, or of GEOFILTER with its five arguments."""
    name, *bounds = words
    option, kind = ("FILTER", "NUMERIC") if len(bounds) == 2 else ("GEOFILTER", "GEO")
    field = next((one for one in schema.fields if one.name == name and one.type == kind), None)
    if field is None:
        raise CommandError(f"ERR {option} needs a {kind} field, which `{shown(name)}` is not")
    if kind == "NUMERIC":
        return tree.Between(field, _limit(bounds[0], math.inf), _limit(bounds[1], -math.inf))
    longitude, latitude, radius = (_number(option, text) for text in bounds[:3])
    if (circle := _circle(field, Point(longitude, latitude), radius, shown(bounds[3]))) is None:
        raise CommandError(f"ERR Bad arguments for {option}: {_NO_CIRCLE}")
    return circle


def _number(option: str, text: bytes) -> float:
    if (number := number_in(text)) is None:
        raise CommandError(f"ERR Bad arguments for {option}: `{shown(text)}` is not a number")
    return number


def _limit(text: bytes, inwards: float) -> float:
    number = _number("FILTER", text.removeprefix(b"("))
    return _beyond(number, inwards) if text.startswith(b"(") else number


def _circle(field: Field, center: Point, radius: float, unit: str) -> Condition | None:
    """Return the condition on a place, or None if an argument is invalid."""
    meters = _METERS.get(unit.lower())
    if meters is None or radius <= 0 or not is_on_map(center):
        return None
    return tree.Circle(field, center, radius * meters)


def _beyond(number: float, direction: float) -> float:
    """Convert an exclusive bound to an inclusive one. Nothing lies beyond an infinity."""
    return math.nan if number == direction else math.nextafter(number, direction)


def _phrase(scope: Scope, words: list[str]) -> Condition:
    return tree.Phrase(scope, words) if len(words) > 1 else _exact(scope, words)


def _exact(scope: Scope, texts: list[str]) -> Condition:
    if "" in texts and not any("INDEXEMPTY" in field.flags for field in scope):
        raise CommandError("ERR Use `INDEXEMPTY` in field creation to query for empty strings")
    return tree.Exact(scope, texts)
