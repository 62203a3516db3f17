"""Parses the expressions of APPLY and FILTER into functions of a row.

An expression is evaluated in one step, so the limits here bound the time of that step.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.catalog.option_reader import shown, unsupported
from raftkv.search.aggregation.functions import FUNCTIONS
from raftkv.search.aggregation.operators import OPERATORS, PRECEDENCE
from raftkv.search.aggregation.values import Row, Value, number_of, size_of
from raftkv.search.steps import Steps

# Limits: the text of an expression, its operands, their nesting, and the values that it reads and
# computes for one row.
TEXT_BYTES_MAX: Final = 64 * 1024
OPERANDS_MAX: Final = 4096
DEPTH_MAX: Final = 32
HANDLED_BYTES_MAX: Final = 8 * 1024 * 1024

_TOKEN: Final = re.compile(
    rb"""\s*+(?:
      (?P<number> (?:\d++\.?\d*+|\.\d++)(?:[eE][+-]?\d++)? | inf\b )
    | (?P<property> @(?:[^\x00-/:-@\[-^`{-\x7f]++|\\.)++ )
    | (?P<parameter> \$\w++ )
    | (?P<name> [a-zA-Z_]\w*+ )
    | (?P<string> "(?:[^"\\]++|\\.)*+" | '(?:[^'\\]++|\\.)*+' )
    | (?P<sign> [=!<>]= | && | \|\| | [-+*/%^!<>(),] )
    | (?P<end> \Z )
    )""",
    re.VERBOSE | re.DOTALL,
)
_ESCAPE: Final = re.compile(rb"\\([\t-\r -/:-@\[-`{-~])")
# A call counts as a value of this size, because some take long even with short arguments.
_CALL_BYTES: Final = 8192
_BYTES_PER_COST: Final = 256

type _Evaluate = Callable[[Row], Value]


class Expression:
    """A parsed expression.

    Attributes:
        names: The properties that it reads, in order.
    """

    def __init__(self) -> None:
        self.names: dict[bytes, None] = {}
        self.root: _Evaluate = lambda _row: None
        self.operands = self._handled = 0

    def value_in(self, row: Row) -> tuple[Value, int]:
        """Return the value and the cost of computing it, or raise `CommandError`."""
        self._handled = 0
        return self.root(row), 2 + self.operands + self._handled // _BYTES_PER_COST

    def counted(self, value: Value, extra: int = 0) -> Value:
        """Count a value towards the limit for one row, and return it."""
        if extra or type(value) is not float:
            self._handled += size_of(value) + extra
            if self._handled > HANDLED_BYTES_MAX:
                raise CommandError(
                    f"ERR an expression can handle at most {HANDLED_BYTES_MAX} bytes for one row"
                )
        return value


def parse_expression(text: bytes, parameters: Mapping[bytes, bytes]) -> Steps[Expression]:
    """Return the expression, or raise `CommandError`."""
    if len(text) > TEXT_BYTES_MAX:
        raise CommandError(f"ERR an expression can have at most {TEXT_BYTES_MAX} bytes")
    return _Parser(text, parameters).whole()


class _Parser:
    """Parses by precedence. A series of operators becomes a loop, so it adds no depth."""

    def __init__(self, text: bytes, parameters: Mapping[bytes, bytes]) -> None:
        self._text, self._parameters = text, parameters
        self._expression = Expression()
        self._start = self._end = self._depth = 0
        self._kind, self._token = "", b""

    def whole(self) -> Steps[Expression]:
        self._advance()
        self._expression.root = yield from self._series(1)
        self._expect("end")
        return self._expression

    def _advance(self) -> bytes:
        token, self._start = self._token, self._end
        found = _TOKEN.match(self._text, self._end)
        if found is None or found.lastgroup is None:
            raise self._error("expected an operand or an operator")
        self._token, self._end = found[found.lastgroup], found.end()
        self._kind = self._token.decode() if found.lastgroup == "sign" else found.lastgroup
        return token

    def _expect(self, kind: str) -> bytes:
        if self._kind != kind:
            raise self._error("expected an operator" if kind == "end" else f"expected {kind}")
        return self._advance()

    def _error(self, reason: str) -> CommandError:
        near = shown(self._text[self._start :]) or "the end"
        return CommandError(f"ERR Syntax error at offset {self._start} near {near}: {reason}")

    def _series(self, lowest: int) -> Steps[_Evaluate]:
        """Consume an operand, and the operators that have at least this precedence."""
        self._depth += 1
        if self._depth > DEPTH_MAX:
            raise CommandError(f"ERR an expression can be nested at most {DEPTH_MAX} levels deep")
        first, others = (yield from self._operand()), []
        while (precedence := PRECEDENCE.get(self._kind, 0)) >= lowest:
            sign = self._advance().decode()
            # Only powers group to the right.
            others.append((sign, (yield from self._series(precedence + (sign != "^")))))
        self._depth -= 1
        return _series_of(first, others) if others else first

    def _operand(self) -> Steps[_Evaluate]:
        expression, kind = self._expression, self._kind
        expression.operands += 1
        if expression.operands > OPERANDS_MAX:
            raise CommandError(f"ERR an expression can have at most {OPERANDS_MAX} operands")
        yield 10 + len(self._token) // 16
        if kind == "property":
            return _property(expression, self._name())
        if kind == "name":
            return (yield from self._call())
        if kind in ("number", "string", "parameter"):
            constant = self._constant(kind, self._advance())
            return lambda _row: expression.counted(constant)
        if kind == "(":
            self._advance()
            inner = yield from self._series(1)
            self._expect(")")
            return inner
        if kind not in ("!", "-", "+"):
            raise self._error("expected an operand")
        self._advance()
        signed, factor = (yield from self._series(PRECEDENCE["^"] + 1)), -1 if kind == "-" else 1
        if kind == "!":
            return lambda row: float(not signed(row))
        return lambda row: factor * number_of(signed(row))

    def _name(self) -> bytes:
        name = _ESCAPE.sub(rb"\1", self._expect("property")[1:])
        self._expression.names[name] = None
        return name

    def _constant(self, kind: str, token: bytes) -> Value:
        if kind == "number":
            return float(token)
        if kind == "string":
            return _ESCAPE.sub(rb"\1", token[1:-1])
        if token[1:] not in self._parameters:
            raise CommandError(f"ERR No such parameter `{shown(token[1:])}`")
        return self._parameters[token[1:]]

    def _call(self) -> Steps[_Evaluate]:
        expression, name = self._expression, shown(self._advance()).lower()
        if name == "null":
            return lambda _row: None
        self._expect("(")
        if name == "exists":
            wanted = self._name()
            self._expect(")")
            return lambda row: float(row.get(wanted) is not None)
        if name not in FUNCTIONS and name != "case":
            raise unsupported(f"the function {name}()")
        arguments = [(yield from self._series(1))]
        while self._kind == ",":
            self._advance()
            arguments.append((yield from self._series(1)))
        self._expect(")")
        if name == "case":
            _check_count(name, len(arguments), 3, 3)
            condition, then, otherwise = arguments
            return lambda row: then(row) if condition(row) else otherwise(row)
        call, least, most = FUNCTIONS[name]
        _check_count(name, len(arguments), least, most)
        return lambda row: expression.counted(call(*[one(row) for one in arguments]), _CALL_BYTES)


def _check_count(name: str, count: int, least: int, most: int) -> None:
    if not least <= count <= most:
        expected = f"{least} to {most}" if least < most else f"{least}"
        raise CommandError(f"ERR {name}() takes {expected} arguments, not {count}")


def _property(expression: Expression, name: bytes) -> _Evaluate:
    def evaluate(row: Row) -> Value:
        if name not in row:
            raise CommandError(
                f"ERR Could not find the value for `{shown(name)}` in a row; test it with exists()"
            )
        return expression.counted(row[name])

    return evaluate


def _series_of(first: _Evaluate, others: list[tuple[str, _Evaluate]]) -> _Evaluate:
    def evaluate(row: Row) -> Value:
        value = first(row)
        for sign, operand in others:
            if sign == "&&":
                value = float(bool(value and operand(row)))
            elif sign == "||":
                value = float(bool(value or operand(row)))
            else:
                value = OPERATORS[sign](value, operand(row))
        return value

    return evaluate
