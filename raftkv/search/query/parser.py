"""Parses how a query combines conditions, with the precedence of Redis' dialect 2.

Dialect 1 binds `|`, `-` and `~` differently, so it is refused where that would matter.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.state.indexes import Schema
from raftkv.search.query import lexer, nodes
from raftkv.search.query.conditions import Conditions
from raftkv.search.query.lexer import Tokens
from raftkv.search.query.nodes import Node, Scope
from raftkv.search.query.options import Options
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
_AMBIGUOUS: Final = "DIALECT 1 needs brackets where |, - or ~ meets other terms; or use DIALECT 2"


def parse_query(query: bytes, schema: Schema, options: Options) -> Steps[Node]:
    """Return the root of a query, or raise `CommandError`."""
    return (yield from _Parser(Tokens(query, options), schema, options).query())


def _joined(kind: type[nodes.And | nodes.Or], parts: Sequence[Node | None]) -> Node | None:
    kept = [part for part in parts if part is not None]
    return kind(kept) if len(kept) > 1 else kept[0] if kept else None


class _Parser:
    """A recursive descent parser. A *scope* holds the fields in which words are searched."""

    def __init__(self, tokens: Tokens, schema: Schema, options: Options) -> None:
        self._tokens = tokens
        self._conditions = Conditions(tokens, schema, options)
        self._all_text = tuple(field for field in schema.fields if field.type == "TEXT")
        self._is_dialect_1 = options.dialect == 1
        self._depth = self._operands = 0
        self._is_in_field = False

    def query(self) -> Steps[Node]:
        tokens = self._tokens
        node: Node | None = None
        if tokens.is_before(_EVERYTHING):
            node, brackets = nodes.And([]), 0
            while tokens.expect("(", "*") == "(":
                brackets += 1
            for _ in range(brackets):
                tokens.expect(")")
        elif tokens.kind != lexer.END:
            node = yield from self._union(self._all_text)
        if tokens.take("=>"):
            node = yield from self._conditions.nearest(node or nodes.And([]))
        tokens.expect(lexer.END)
        return node or nodes.Or([])

    def _union(self, scope: Scope) -> Steps[Node | None]:
        tokens = self._tokens
        alternatives: list[list[Node | None]] = [[]]
        while True:
            node, own_scope = yield from self._operand(scope)
            alternatives[-1].append(node)
            if tokens.kind in _ENDS:
                break
            if tokens.take("|"):
                alternatives.append([])
                # In dialect 1, a field extends over the alternatives that follow.
                scope = own_scope if self._is_dialect_1 else scope
        if self._is_dialect_1 and 1 < len(alternatives) < sum(map(len, alternatives)):
            raise tokens.error(_AMBIGUOUS)
        return _joined(nodes.Or, [_joined(nodes.And, parts) for parts in alternatives])

    def _operand(self, scope: Scope) -> Steps[tuple[Node | None, Scope]]:
        """Return a condition, and the scope that it names or inherits."""
        tokens, conditions = self._tokens, self._conditions
        self._descend()
        yield tokens.take_cost() + len(scope)
        node: Node | None
        if tokens.take("("):
            node = yield from self._union(scope)
            tokens.expect(")")
        elif tokens.kind in ("-", "~"):
            node = yield from self._signed(scope)
        elif self._is_in_field:
            node = yield from conditions.text(scope)
        elif tokens.kind == lexer.FIELD:
            node, scope = yield from self._field(scope)
        elif tokens.kind == lexer.COMPARISON:
            node = conditions.comparison()
        elif tokens.is_before(_MISSING):
            node = conditions.missing()
        else:
            node = yield from conditions.text(scope)
        if tokens.kind == "=>" and tokens.is_before(_ATTRIBUTES):
            tokens.advance()
            node = yield from conditions.attributes(node)
        self._depth -= 1
        return node, scope

    def _descend(self) -> None:
        self._depth += 1
        self._operands += 1
        if self._depth > DEPTH_MAX:
            raise CommandError(f"ERR a query can be nested at most {DEPTH_MAX} levels deep")
        if self._operands > OPERANDS_MAX:
            raise CommandError(f"ERR a query can have at most {OPERANDS_MAX} conditions")

    def _signed(self, scope: Scope) -> Steps[Node | None]:
        tokens = self._tokens
        sign = tokens.advance()
        node = yield from self._extent(scope)
        if self._is_dialect_1 and tokens.kind not in (*_ENDS, sign, "~"):
            raise tokens.error(_AMBIGUOUS)
        return node and (nodes.Not(node) if sign == "-" else nodes.Optional(node))

    def _extent(self, scope: Scope) -> Steps[Node | None]:
        """Consume what a sign or a text field applies to."""
        parts = [(yield from self._operand(scope))[0]]
        while not self._is_dialect_1 and self._tokens.kind in _CLINGING:
            parts.append((yield from self._operand(scope))[0])
        return _joined(nodes.And, parts)

    def _field(self, outer: Scope) -> Steps[tuple[Node | None, Scope]]:
        tokens, conditions = self._tokens, self._conditions
        names = [tokens.advance()]
        while tokens.expect(":", "|") == "|":
            names.append(tokens.expect(lexer.WORD, lexer.NUMBER))
            yield tokens.take_cost()
        if len(names) == 1 and tokens.take("{"):
            return (yield from conditions.tags(names[0])), outer
        if len(names) == 1 and tokens.take("["):
            return conditions.range(names[0]), outer
        named = {conditions.field(name, "TEXT").name for name in dict.fromkeys(names)}
        scope = tuple(field for field in outer if field.name in named)
        if self._is_dialect_1 and tokens.kind in lexer.TERMS and not conditions.at_stop_word:
            # A field extends over a series of plain words.
            parts: list[Node | None] = []
            while tokens.kind in lexer.TERMS and (len(parts) > 1 or not conditions.at_stop_word):
                parts.append((yield from self._operand(scope))[0])
            return _joined(nodes.And, parts), scope
        self._is_in_field = not self._is_dialect_1
        node = yield from self._extent(scope)
        self._is_in_field = False
        return node, scope
