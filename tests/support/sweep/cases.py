"""The sweep's requests: every example, with each argument in turn replaced by odd values."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from itertools import islice
from typing import NamedTuple

from raftkv.kv.catalog.databases import prefix_of
from raftkv.kv.catalog.table import ROWS, Row
from tests.support.differential.oracles import Oracle, is_own, oracle_of
from tests.support.sweep.examples import FIXTURES, TYPES, Word, examples, type_of

Words = tuple[bytes, ...]

NOT_UTF8 = b"k:\xff\xe2\x82"
PREFIXED = prefix_of(3) + b"k:1"
ODD_TEXTS = (NOT_UTF8, b"", PREFIXED, b"k:\r\n+OK")
# Python refuses to convert more than 4300 digits.
LONG_NUMBER = b"9" * 5000
ODD_NUMBERS = (
    *(b"%d" % number for number in (0, -1, 2**31, 2**63 - 1, 1 - 2**63, -(2**63), 2**64 - 1)),
    *(b"1e308", b"-inf", b"nan", LONG_NUMBER),
)
# The restricted user may only read the first, and only write the second.
READ_ONLY_KEY, WRITE_ONLY_KEY = b"r:1", b"w:1"
NEW_KEY = b"k:new"


class Case(NamedTuple):
    """One request, and the keys that exist before it.

    Attributes:
        keys: Every key that it names, with its entry in `FIXTURES`, or None if it is missing.
        odd: The substituted argument; None for an unchanged example.
    """

    row: Row
    words: Words
    keys: tuple[tuple[bytes, str | None], ...]
    odd: bytes | None = None

    @property
    def oracle(self) -> Oracle | None:
        """The server that judges it; None for raftkv's own commands and for JSON."""
        has_document = any(kind == "json" for _, kind in self.keys)
        return None if has_document or is_own(self.row) else oracle_of(self.row, self.words)

    def fixtures(self) -> list[Words]:
        """Return the requests that create its keys."""
        return [one for key, kind in self.keys if kind for one in _fixture(key, kind)]


@cache
def _fixture(key: bytes, kind: str) -> list[Words]:
    return [tuple(key if word is None else word.encode() for word in one) for one in FIXTURES[kind]]


@cache
def all_cases() -> list[Case]:
    """Return the cases of every command, in the order of the catalogue."""
    return [case for row in ROWS for case in cases_of(row)]


def cases_of(row: Row, *, varied: bool = True) -> list[Case]:
    """Return a command's examples and, by default, their variations, without duplicates."""
    cases = {}
    for example in examples(row):
        for case in islice(_variations(row, example), None if varied else 1):
            cases.setdefault(case[1:3], case)
    return [case for case in cases.values() if not _ends_the_sweep(case)]


def _ends_the_sweep(case: Case) -> bool:
    """Whether a case would move the leadership, or switch the connection to another protocol."""
    is_trunk = [word.upper() for word in case.words] == [b"RAFT", b"GATEWAY", b"TRUNK"]
    return is_trunk or case.words == (b"RAFT", b"TRANSFER")


def _variations(row: Row, example: list[Word]) -> Iterator[Case]:
    own = type_of(row)

    def case(words: list[Word], odd: bytes | None, held: str | None = None) -> Case:
        keys = {word.text: None if word.text == NEW_KEY else own for word in words if _is_key(word)}
        if not keys and row.group in ("generic", "kv", "server"):
            # For commands that look at a whole database.
            keys = {b"k:1": own}
        if odd in keys:
            keys[odd] = held
        return Case(row, tuple(word.text for word in words), tuple(keys.items()), odd)

    yield case(example, None)
    yield case([*example, Word(NOT_UTF8, "value")], NOT_UTF8)
    for place, word in enumerate(example):
        if not word.is_varied:
            continue
        # A subcommand without its name is a case of its container.
        if place > row.name.count("|"):
            yield case(example[:place], b"")
        for odd, held in _replacements(word, own, example):
            yield case(
                [*example[:place], word._replace(text=odd), *example[place + 1 :]], odd, held
            )


def _is_key(word: Word) -> bool:
    return word.role == "key"


def _replacements(word: Word, own: str, example: list[Word]) -> Iterator[tuple[bytes, str | None]]:
    """Yield replacements for an argument; for a key, also the value that it holds."""
    yield word.text.swapcase(), None
    if word.role == "token":
        yield from ((odd, None) for odd in (NOT_UTF8, b""))
    elif word.role == "value":
        yield from ((odd, None) for odd in (*ODD_TEXTS, *ODD_NUMBERS))
    else:
        yield from ((odd, None) for odd in (*ODD_TEXTS, word.text, READ_ONLY_KEY))
        yield from ((odd, own) for odd in (NOT_UTF8, b"", WRITE_ONLY_KEY))
        yield from ((word.text, kind) for kind in (*TYPES, "json"))
        # The same key twice.
        yield from ((other.text, own) for other in example if _is_key(other) and other != word)
