"""Parses JSONPath and legacy paths. docs/reference/json.md has the syntax."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

import msgspec

from raftkv.errors import CommandError
from raftkv.kv.json import paths
from raftkv.kv.json.canonical import canonical
from raftkv.kv.json.limits import FILTER_DEPTH_MAX, PATH_BYTES_MAX, PATH_TOO_LONG
from raftkv.kv.json.paths import Path, Term

_SPACE: Final = re.compile(r"[ \t\r\n]*")
_NAME: Final = re.compile(r"""[^\x00-\x20.\[\]()*,'"\\?=!<>&|{}]+""")
_INTEGER: Final = re.compile(r"-?[0-9]{1,19}")
_SCALAR: Final = re.compile(r"-?[0-9][0-9.eE+-]*|true|false|null")
_STRING: Final = re.compile(r""""(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*'""", re.DOTALL)
_TO_ESCAPE: Final = re.compile(r'\\.|["\x00-\x1f]', re.DOTALL)
_COMPARISON: Final = re.compile(r"==|!=|<=|>=|<|>")
_INDEX_MAX: Final = 2**62
# What Redis has and raftkv lacks, by the text at which parsing fails.
_OMITTED: Final = (
    (re.compile(r"=~"), "the operator =~ is"),
    (re.compile(r"(n?in|subsetof|anyof|noneof|size|sizeof|empty)\b"), "operators such as 'in' are"),
    (re.compile(r"\w+\(|(?<=\w)\("), "functions are"),
    (re.compile(r"[-+*/%][ 0-9@$]"), "arithmetic is"),
)


@lru_cache(maxsize=128)
def parse_path(text: bytes) -> bytes:
    """Return a path as an operand for the log, or raise `CommandError`."""
    if len(text) > PATH_BYTES_MAX:
        raise CommandError(PATH_TOO_LONG)
    try:
        return _Parser(text.decode()).path().packed()
    except UnicodeDecodeError:
        raise CommandError("ERR invalid JSON path: it is not UTF-8") from None


def _escaped(found: re.Match[str]) -> str:
    text = found[0]
    return "'" if text == "\\'" else text if len(text) == 2 else f"\\u{ord(text):04x}"


class _Parser:
    """A recursive descent parser; each method consumes the rule that it is named after."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._position = self._depth = 0

    def path(self) -> Path:
        text, steps = self._text, []
        is_legacy = text[:2] not in ("$", "$.", "$[")
        if text == "." or not is_legacy:
            self._position = 1
        elif not text.startswith((".", "[")):
            steps.append([False, self._dotted()])
        rest = self._steps()
        if self._position < len(text):
            raise self._error("'.' or '['")
        return Path(msgspec.json.encode(text), is_legacy, [*steps, *rest])

    def _error(self, expected: str) -> CommandError:
        for pattern, subject in _OMITTED:
            if pattern.match(self._text, self._position):
                return CommandError(f"ERR {subject} not supported in JSON paths")
        return CommandError(
            f"ERR invalid JSON path: expected {expected} at character {self._position + 1}"
        )

    def _match(self, pattern: re.Pattern[str]) -> str:
        """Consume and return what matches, or nothing, and the space after it."""
        found = pattern.match(self._text, self._position)
        return found[0] if found and self._take(found[0]) else ""

    def _take(self, token: str) -> bool:
        if not self._text.startswith(token, self._position):
            return False
        space = _SPACE.match(self._text, self._position + len(token))
        assert space is not None
        self._position = space.end()
        return True

    def _expect(self, token: str) -> None:
        if not self._take(token):
            raise self._error(f"'{token}'")

    def _steps(self) -> list[Term]:
        steps: list[Term] = []
        while True:
            descends = self._take("..")
            has_dot = descends or self._take(".")
            if self._take("["):
                selectors = [self._selector()]
                while self._take(","):
                    selectors.append(self._selector())
                self._expect("]")
                steps.append([descends, *selectors])
            elif has_dot:
                steps.append([descends, self._dotted()])
            else:
                return steps

    def _dotted(self) -> Term:
        if self._take("*"):
            return [paths.WILDCARD]
        if name := self._match(_NAME):
            return [paths.NAME, b'"%b":' % name.encode()]
        raise self._error("a name")

    def _selector(self) -> Term:
        if self._take("*"):
            return [paths.WILDCARD]
        if self._take("?"):
            return [paths.FILTER, self._any()]
        if name := self._string():
            return [paths.NAME, name + b":"]
        start = self._integer()
        if not self._take(":"):
            if start is None:
                raise self._error("an index, a quoted name, '*' or '?'")
            return [paths.INDEX, start]
        end = self._integer()
        step = self._integer() if self._take(":") else None
        if step is not None and step < 1:
            raise CommandError("ERR invalid JSON path: the step of a slice must be positive")
        return [paths.SLICE, start, end, step or 1]

    def _integer(self) -> int | None:
        digits = self._match(_INTEGER)
        return max(-_INDEX_MAX, min(int(digits), _INDEX_MAX)) if digits else None

    def _string(self) -> bytes:
        """Return the canonical text of a string in either kind of quotes, or nothing."""
        quoted = self._match(_STRING)
        return self._literal(f'"{_TO_ESCAPE.sub(_escaped, quoted[1:-1])}"') if quoted else b""

    def _literal(self, text: str) -> bytes:
        try:
            return canonical(text.encode())
        except CommandError:
            raise CommandError(
                f"ERR invalid JSON path: bad string or number before character {self._position + 1}"
            ) from None

    def _any(self) -> Term:
        tests = [self._all()]
        while self._take("||"):
            tests.append(self._all())
        return [paths.ANY, *tests] if len(tests) > 1 else tests[0]

    def _all(self) -> Term:
        tests = [self._test()]
        while self._take("&&"):
            tests.append(self._test())
        return [paths.ALL, *tests] if len(tests) > 1 else tests[0]

    def _test(self) -> Term:
        self._depth += 1
        if self._depth > FILTER_DEPTH_MAX:
            raise CommandError(
                f"ERR invalid JSON path: a filter has more than {FILTER_DEPTH_MAX} levels"
            )
        if self._take("("):
            test = self._any()
            self._expect(")")
        else:
            test = [paths.NOT, self._test()] if self._take("!") else self._comparison()
        self._depth -= 1
        return test

    def _comparison(self) -> Term:
        left = self._operand()
        operator = self._match(_COMPARISON)
        if not operator:
            if left[0] == paths.LITERAL:
                raise self._error("a comparison")
            return [paths.EXISTS, left]
        right = self._operand()
        if operator in ("==", "!="):
            test = [paths.EQUAL, left, right]
            return test if operator == "==" else [paths.NOT, test]
        code = paths.AT_MOST if "=" in operator else paths.LESS
        return [code, left, right] if "<" in operator else [code, right, left]

    def _operand(self) -> Term:
        if self._take("@"):
            return [paths.FROM_CURRENT, self._steps()]
        if self._take("$"):
            return [paths.FROM_ROOT, self._steps()]
        if string := self._string():
            return [paths.LITERAL, string]
        if scalar := self._match(_SCALAR):
            return [paths.LITERAL, self._literal(scalar)]
        if self._take("[") or self._take("{"):
            raise CommandError("ERR array and object literals are not supported in JSON paths")
        raise self._error("'@', '$' or a value")
