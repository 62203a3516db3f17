"""Splits a query into tokens. As in Redis, the longest wins, and other punctuation is skipped."""

from __future__ import annotations

import re
from copy import copy
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.catalog.option_reader import number_in, shown
from raftkv.search.query.options import Options
from raftkv.search.words import ESCAPABLE, decoded, encoded, unescaped

# Limit: a query, together with the parameters that it uses as text or numbers.
QUERY_BYTES_MAX: Final = 512 * 1024
# Limit: one token, which is read in one step.
TOKEN_LENGTH_MAX: Final = 32 * 1024
_TOO_LONG: Final = f"ERR a query can have at most {QUERY_BYTES_MAX} bytes, with its parameters"

# The kinds of tokens, besides operators, whose kind is their text.
WORD: Final = "word"
NUMBER: Final = "number"
PARAMETER: Final = "parameter"
QUOTED: Final = "quoted"
AFFIX: Final = "affix"
FIELD: Final = "field"
COMPARISON: Final = "comparison"
PATTERN: Final = "pattern"
END: Final = "end"
TERMS: Final = (WORD, NUMBER, PARAMETER)

_LETTER: Final = r"[^\x00-/:-@\[-^`{-\x7f]"
_WORD: Final = rf"(?:{_LETTER}++|\\{ESCAPABLE})++"
_QUOTED: Final = r"""(?:"(?:[^"\\]++|\\.)*+"|'(?:[^'\\]++|\\.)*+')"""


def _pattern(number: str, *, has_quoted: bool) -> re.Pattern[str]:
    # A number without punctuation may be the start of a longer word.
    number = rf"(?!(?>\d++(?:[eE]\d++)?|(?i:inf))(?![eE][+-]\d){_WORD})(?>{number})"
    stem = rf"(?:{number}|\$?{_WORD}" + (f"|{_QUOTED})" if has_quoted else ")")
    kinds = {
        PATTERN: f"w{_QUOTED}",
        AFFIX: rf"\*{stem}\*?|{stem}\*",
        NUMBER: number,
        WORD: _WORD,
        COMPARISON: rf"@{_WORD}\s*+(?:[!=]=|[<>]=?)",
        FIELD: f"@{_WORD}",
        PARAMETER: rf"\${_WORD}",
        QUOTED: _QUOTED,
        "operator": r'=>|[-"|(){}:;~*%\[\]]',
        END: r"\Z",
    }
    if not has_quoted:
        del kinds[PATTERN], kinds[QUOTED], kinds[COMPARISON]
    either = "|".join(f"(?P<{kind}>{text})" for kind, text in kinds.items())
    return re.compile(either, re.DOTALL | re.ASCII)


_PATTERNS: Final = {
    1: _pattern(r"-?\d+(?:\.\d+)?(?:[eE]-?\d+)?|[+-]?inf", has_quoted=False),
    2: _pattern(r"[+-]?(?:(?:\d+\.?\d*|\.\d+)(?:[eE][+-]?\d+)?|(?i:inf))", has_quoted=True),
}


class Tokens:
    """A position in a query. All methods raise `CommandError` for what they do not expect.

    Attributes:
        kind: The kind of the next token.
        text: Its text.
    """

    def __init__(self, query: bytes, options: Options) -> None:
        self._room = QUERY_BYTES_MAX - len(query)
        if self._room < 0:
            raise CommandError(_TOO_LONG)
        self._query = decoded(query)
        self._options = options
        self._pattern = _PATTERNS[options.dialect]
        self._start = self._end = self._cost = 0
        self.kind = self.text = ""
        self.advance()

    def advance(self) -> str:
        """Consume a token, and return its text."""
        text, limit = self.text, self._end + TOKEN_LENGTH_MAX
        found = self._pattern.search(self._query, self._end, limit + 2)
        assert found is not None
        assert found.lastgroup is not None
        # A skipped quote may have its partner beyond the limit.
        has_quote = self._options.dialect > 1 and "'" in self._query[self._end : found.start()]
        if found.end() > limit or (has_quote and self._query.find("'", limit) >= 0):
            raise self.error(f"a term can have at most {TOKEN_LENGTH_MAX} characters")
        self._cost += 5 + found.end() - self._end
        self._start, self._end, self.text = found.start(), found.end(), found[0]
        self.kind = self.text if found.lastgroup == "operator" else found.lastgroup
        return text

    def kind_after(self) -> str:
        """Return the kind of the token after the next."""
        ahead = copy(self)
        ahead.advance()
        return ahead.kind

    def take_cost(self) -> int:
        cost, self._cost = self._cost, 0
        return cost

    def take(self, kind: str) -> bool:
        if self.kind != kind:
            return False
        self.advance()
        return True

    def expect(self, *kinds: str) -> str:
        if self.kind not in kinds:
            raise self.error("expected " + " or ".join(kinds))
        return self.advance()

    def is_before(self, pattern: re.Pattern[str]) -> bool:
        """Whether a pattern matches at the start of the next token."""
        return pattern.match(self._query, self._start) is not None

    def error(self, reason: str) -> CommandError:
        near = shown(encoded(self.text)) or "the end"
        return CommandError(f"ERR Syntax error at offset {self._start} near {near}: {reason}")

    def parameter(self, token: str) -> bytes:
        if self._options.dialect == 1:
            raise self.error("parameters need DIALECT 2")
        name = encoded(token[1:])
        if name not in self._options.parameters:
            raise CommandError(f"ERR No such parameter `{shown(name)}`")
        return self._options.parameters[name]

    def value_of(self, token: str) -> str:
        """Return what a term, a parameter or a quoted text stands for."""
        if not token.startswith("$"):
            return unescaped(token[1:-1] if token[0] in "\"'" else token)
        value = self.parameter(token)
        self._room -= len(value)
        self._cost += len(value) // 8
        if self._room < 0:
            raise CommandError(_TOO_LONG)
        return unescaped(decoded(value))

    def term(self) -> str:
        return self.value_of(self.expect(*TERMS))

    def number(self) -> float:
        sign = -1 if self.take("-") else 1
        number = number_in(encoded(self.value_of(self.text))) if self.kind in TERMS else None
        if number is None:
            raise self.error("expected a number")
        self.advance()
        return sign * number
