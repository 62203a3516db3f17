"""Generates a random request from a command's syntax in the catalogue.

So new commands are compared with Redis automatically. `catalog` covers the commands whose arguments
depend on each other.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from raftkv.kv.catalog.syntax import Argument, arguments_of
from raftkv.kv.catalog.table import Row
from tests.support.differential.draw import PATTERNS, Draw, Words
from tests.support.differential.oracles import Oracle, oracle_of


def ttl(draw: Draw) -> bytes:
    number = draw.random.randint(1_000_000, 100_000_000)
    return b"%d" % number if draw.chance(0.9) else draw.pick([b"-1", b"0", b"abc"])


def deadline(draw: Draw, unit: int = 1) -> bytes:
    number = draw.random.randint(9_000_000_000, 90_000_000_000) * unit
    return b"%d" % number if draw.chance(0.9) else draw.pick([b"1", b"-3", b""])


TYPES = {"bitmap": "string", "sorted-set": "zset", "geo": "zset", "generic": "any"}
# Generators by argument name; all other arguments are elements.
ARGUMENTS: dict[str, Callable[[Draw], bytes]] = {
    **dict.fromkeys(("amount", "first", "last", "index", "rank", "offset"), Draw.integer),
    **dict.fromkeys(("count", "limit", "length"), Draw.count),
    "cursor": lambda _: b"0",
    "database": lambda draw: draw.pick([b"0", b"1", b"2", b"16", b"x"]),
    "group": lambda draw: b"g" if draw.chance(0.9) else b"h",
    "id": lambda draw: b"1-%d" % draw.random.randrange(6),
    "new-key": Draw.target,
    "pattern": lambda draw: draw.pick(PATTERNS),
    **dict.fromkeys(("score", "weight"), Draw.decimal),
    **dict.fromkeys(("seconds", "milliseconds"), ttl),
    "unix-seconds": deadline,
    "unix-milliseconds": lambda draw: deadline(draw, 1000),
}


def drawn(draw: Draw, row: Row, oracle: Oracle) -> Words:
    """Return the arguments after the command name, without options that the server lacks."""
    while True:
        words = _all(draw, arguments_of(row.syntax), row)
        if oracle_of(row, words).value <= oracle.value:
            return words


def _all(draw: Draw, arguments: Sequence[Argument], row: Row) -> Words:
    words: Words = []
    for position, argument in enumerate(arguments):
        if argument.is_optional and not draw.chance(0.4):
            continue
        times = draw.random.randint(1, 4) if argument.is_multiple else 1
        # Such as numkeys and numfields.
        if position and arguments[position - 1].name.startswith("num"):
            words[-1] = draw.number_of(times)
        drawn_words = [word for _ in range(times) for word in _one(draw, argument, row)]
        if argument.token:
            drawn_words.insert(0, argument.token.encode())
        if argument.is_optional and (argument.token or argument.kind in ("token", "oneof")):
            drawn_words = draw.option(*drawn_words, share=1)
        words += drawn_words
    return words


def _one(draw: Draw, argument: Argument, row: Row) -> Words:
    if argument.kind == "token":
        return [argument.name.encode()]
    if argument.kind == "block":
        return _all(draw, argument.parts, row)
    if argument.kind == "oneof":
        return _all(draw, [draw.random.choice(argument.parts)], row)
    if argument.name == "seconds" and "blocking" in row.flags:
        return [draw.timeout()]
    if argument.name in ARGUMENTS:
        return [ARGUMENTS[argument.name](draw)]
    if argument.kind == "key":
        is_target = row.name.endswith("STORE") and argument.name == "destination"
        return [draw.target() if is_target else draw.key(TYPES.get(row.group, row.group))]
    return [draw.element()]
