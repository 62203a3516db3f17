"""Parses how a query combines conditions, with the precedence of each of Redis' dialects."""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.state.system.indexes import Schema
from raftkv.search.query import lexer, tree
from raftkv.search.query.conditions import ConditionParser, filter_of
from raftkv.search.query.lexer import Tokens
from raftkv.search.query.options import Options
from raftkv.search.query.tree import Condition, Scope
from raftkv.search.steps import Steps

# Limits: nested brackets, signs and fields; and all of those and the conditions in one query.
DEPTH_MAX: Final = 128
OPERANDS_MAX: Final = 32768

_EVERYTHING: Final = re.compile(rf"(?:\(\s*+){{0,{DEPTH_MAX}}}\*[\s)]*+(?:=>|\Z)")
_ATTRIBUTES: Final = re.compile(r"=>\s*+\{")
_MISSING: Final = re.compile(r"ismissing\s*+\(", re.IGNORECASE)
_ENDS: Final = (")", "=>", lexer.END)
# In dialect 2, a sign or a field extends over these: `-a b*` means `-(a b*)`.
_CLINGING: Final = (lexer.NUMBER, lexer.AFFIX, lexer.PARAMETER, "%")
# In dialect 1, each sign extends over all that follows, up to one of these.
_ENDS_OF_SIGNS: Final = {"-": (*_ENDS, "~", "-", '"'), "~": (*_ENDS, "~")}


def parse_query(query: bytes, schema: Schema, options: Options) -> Steps[Condition]:
    """Return the root of a query, or raise `CommandError`."""
    parser = _Dialect1 if options.dialect == 1 else _Dialect2
    root = yield from parser(Tokens(query, options), schema, options).query()
    filters = []
    for words in options.filters:
        filters.append(filter_of(words, schema))
        yield 10 + len(schema.fields) // 8
    if filters and isinstance(root, tree.Nearest):
        root.among = tree.And([root.among, *filters])
    elif filters:
        root = tree.And([root, *filters])
    return root


def _joined(kind: type[tree.And | tree.Or], parts: Sequence[Condition | None]) -> Condition | None:
    kept = [part for part in parts if part is not None]
    return kind(kept) if len(kept) > 1 else kept[0] if kept else None


class _Parser(ABC):
    """A recursive descent parser. A *scope* holds the fields in which words are searched."""

    def __init__(self, tokens: Tokens, schema: Schema, options: Options) -> None:
        self._tokens = tokens
        self._conditions = ConditionParser(tokens, schema, options)
        self._all_text = tuple(field for field in schema.fields if field.type == "TEXT")
        self._depth = self._operands = 0

    def query(self) -> Steps[Condition]:
        tokens = self._tokens
        condition: Condition | None = None
        if tokens.is_before(_EVERYTHING):
            condition, brackets = tree.And([]), 0
            while tokens.expect("(", "*") == "(":
                brackets += 1
            for _ in range(brackets):
                tokens.expect(")")
        elif tokens.kind != lexer.END:
            condition = yield from self._expression(self._all_text)
        if tokens.take("=>"):
            condition = yield from self._conditions.nearest(condition or tree.And([]))
        tokens.expect(lexer.END)
        return condition or tree.Or([])

    @abstractmethod
    def _expression(self, scope: Scope) -> Steps[Condition | None]:
        """Consume all up to a closing bracket, or to the end of the filter."""

    @abstractmethod
    def _after_sign(self, sign: str, scope: Scope) -> Steps[Condition | None]:
        """Consume what `-` or `~` applies to."""

    @abstractmethod
    def _after_field(self, scope: Scope) -> Steps[Condition | None]:
        """Consume what the name of a text field applies to."""

    @abstractmethod
    def _condition(self, scope: Scope) -> Steps[Condition | None]:
        """Consume an operand that begins with neither a bracket nor a sign."""

    def _operand(self, scope: Scope) -> Steps[Condition | None]:
        tokens = self._tokens
        self._depth += 1
        if self._depth > DEPTH_MAX:
            raise CommandError(f"ERR a query can be nested at most {DEPTH_MAX} levels deep")
        yield self._count_operand(scope)
        condition: Condition | None
        if tokens.take("("):
            condition = yield from self._expression(scope)
            tokens.expect(")")
        elif tokens.kind in ("-", "~"):
            sign = tokens.advance()
            condition = yield from self._after_sign(sign, scope)
            condition = condition and (
                tree.Not(condition) if sign == "-" else tree.Optional(condition)
            )
        else:
            condition = yield from self._condition(scope)
        if tokens.kind == "=>" and tokens.is_before(_ATTRIBUTES):
            tokens.advance()
            condition = yield from self._conditions.attributes(condition)
        self._depth -= 1
        return condition

    def _count_operand(self, scope: Scope) -> int:
        """Count one more operand, and return the cost of parsing so far."""
        self._operands += 1
        if self._operands > OPERANDS_MAX:
            raise CommandError(f"ERR a query can have at most {OPERANDS_MAX} conditions")
        return self._tokens.take_cost() + len(scope)

    def _field(self, outer: Scope) -> Steps[Condition | None]:
        tokens, conditions = self._tokens, self._conditions
        names = [tokens.advance()]
        while tokens.expect(":", "|") == "|":
            names.append(tokens.expect(lexer.WORD, lexer.NUMBER))
            yield tokens.take_cost()
        if len(names) == 1 and tokens.take("{"):
            return (yield from conditions.tags(names[0]))
        if len(names) == 1 and tokens.take("["):
            return conditions.range(names[0])
        named = {conditions.field(name, "TEXT").name for name in dict.fromkeys(names)}
        return (yield from self._after_field(tuple(one for one in outer if one.name in named)))


class _Dialect1(_Parser):
    """A series of plain words binds most tightly, then `|`, a field, "and", and the signs."""

    def _expression(self, scope: Scope) -> Steps[Condition | None]:
        return self._intersection(scope, _ENDS)

    def _after_sign(self, sign: str, scope: Scope) -> Steps[Condition | None]:
        return self._intersection(scope, _ENDS_OF_SIGNS[sign])

    def _after_field(self, scope: Scope) -> Steps[Condition | None]:
        return self._union(scope)

    def _intersection(self, scope: Scope, ends: tuple[str, ...]) -> Steps[Condition | None]:
        parts = [(yield from self._union(scope))]
        while self._tokens.kind not in ends:
            parts.append((yield from self._union(scope)))
        return _joined(tree.And, parts)

    def _union(self, scope: Scope) -> Steps[Condition | None]:
        parts = [(yield from self._operand(scope))]
        while self._tokens.take("|"):
            parts.append((yield from self._operand(scope)))
        return _joined(tree.Or, parts)

    def _condition(self, scope: Scope) -> Steps[Condition | None]:
        tokens, conditions = self._tokens, self._conditions
        if tokens.kind == lexer.FIELD:
            return (yield from self._field(scope))
        if tokens.is_before(_MISSING):
            return conditions.missing()
        is_series = tokens.kind in lexer.TERMS and not conditions.at_stop_word
        parts = [(yield from conditions.text(scope))]
        # A stop word ends a series only in its first two places.
        while is_series and tokens.kind in lexer.TERMS:
            if len(parts) == 1 and conditions.at_stop_word:
                break
            yield self._count_operand(scope)
            parts.append((yield from conditions.text(scope)))
        return _joined(tree.And, parts)


class _Dialect2(_Parser):
    """Signs and fields bind most tightly, then "and", and then `|`."""

    _is_in_field = False

    def _expression(self, scope: Scope) -> Steps[Condition | None]:
        tokens = self._tokens
        alternatives: list[list[Condition | None]] = [[]]
        while True:
            alternatives[-1].append((yield from self._operand(scope)))
            if tokens.kind in _ENDS:
                return _joined(tree.Or, [_joined(tree.And, parts) for parts in alternatives])
            if tokens.take("|"):
                alternatives.append([])

    def _after_sign(self, _sign: str, scope: Scope) -> Steps[Condition | None]:
        return self._extent(scope)

    def _after_field(self, scope: Scope) -> Steps[Condition | None]:
        self._is_in_field = True
        condition = yield from self._extent(scope)
        self._is_in_field = False
        return condition

    def _extent(self, scope: Scope) -> Steps[Condition | None]:
        parts = [(yield from self._operand(scope))]
        while self._tokens.kind in _CLINGING:
            parts.append((yield from self._operand(scope)))
        return _joined(tree.And, parts)

    def _condition(self, scope: Scope) -> Steps[Condition | None]:
        tokens, conditions = self._tokens, self._conditions
        if not self._is_in_field:
            if tokens.kind == lexer.FIELD:
                return (yield from self._field(scope))
            if tokens.kind == lexer.COMPARISON:
                return conditions.comparison()
            if tokens.is_before(_MISSING):
                return conditions.missing()
        return (yield from conditions.text(scope))
