"""Generates a random request from a command's syntax in the catalogue.

So new commands are compared with Redis automatically. `catalog` covers the commands whose arguments
depend on each other.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from raftkv.kv.catalog.syntax import Argument, arguments_of
from raftkv.kv.catalog.table import Row
from tests.support.differential.draw import PATTERNS, Draw, Words

TYPES = {"bitmap": "string", "sorted-set": "zset", "geo": "zset", "generic": "any"}
# Generators by argument name; all other arguments are elements.
ARGUMENTS: dict[str, Callable[[Draw], bytes]] = {
    **dict.fromkeys(("amount", "first", "last", "index", "rank", "offset"), Draw.integer),
    **dict.fromkeys(("count", "limit", "length"), Draw.count),
    "cursor": lambda _: b"0",
    "database": lambda draw: draw.pick([b"0", b"1", b"2", b"16", b"x"]),
    "new-key": Draw.target,
    "pattern": lambda draw: draw.pick(PATTERNS),
    "score": Draw.decimal,
    "seconds": Draw.timeout,
}


def drawn(draw: Draw, row: Row) -> Words:
    """Return the arguments after the command name."""
    kind = TYPES.get(row.group, row.group)
    return _all(draw, arguments_of(row.syntax), kind, row.name.endswith("STORE"))


def _all(draw: Draw, arguments: Sequence[Argument], kind: str, stores: bool) -> Words:
    words: Words = []
    for position, argument in enumerate(arguments):
        if argument.is_optional and not draw.chance(0.4):
            continue
        if position and arguments[position - 1].name == "numkeys":
            words[-1:] = draw.counted_keys(kind)
            continue
        times = draw.random.randint(1, 4) if argument.is_multiple else 1
        drawn_words = [word for _ in range(times) for word in _one(draw, argument, kind, stores)]
        if argument.token:
            drawn_words.insert(0, argument.token.encode())
        if argument.is_optional and (argument.token or argument.kind in ("token", "oneof")):
            drawn_words = draw.option(*drawn_words, share=1)
        words += drawn_words
    return words


def _one(draw: Draw, argument: Argument, kind: str, stores: bool) -> Words:
    if argument.kind == "token":
        return [argument.name.encode()]
    if argument.kind == "block":
        return _all(draw, argument.parts, kind, stores)
    if argument.kind == "oneof":
        return _all(draw, [draw.random.choice(argument.parts)], kind, stores)
    if argument.name in ARGUMENTS:
        return [ARGUMENTS[argument.name](draw)]
    if argument.kind == "key":
        is_target = stores and argument.name == "destination"
        return [draw.target() if is_target else draw.key(kind)]
    return [draw.element()]
