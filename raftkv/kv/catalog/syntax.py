"""Derives the arity, key positions and argument tree of a command from its syntax line.

`table` explains the notation.
"""

from __future__ import annotations

import re
from functools import cache
from typing import Final, NamedTuple

from raftkv.kv.catalog.table import Row

_TOKENS: Final = re.compile(r"[\[\]()]|\.\.\.|\|\||[^\s\[\]()]+")
_CHOICE: Final = re.compile(r"\(([^|()]*) \|[^()]*\)")
_BRACKETS: Final = re.compile(r"\[[^\[\]]*\]")
# A repeating group of arguments, such as `[key value ...]`.
_REPEATED: Final = re.compile(r"\[([a-z][a-z -]*) \.\.\.\]")
# The orders of arguments whose keys a `Shape` describes. w: a word, ?: a varying number of words,
# n: numkeys, k: a key, K: repeated keys, O: optional keys, G: repeated groups, key first.
_DERIVABLE: Final = re.compile(r"w*(k+[w?]*|k*Kw*|k+Ow*|Gw*|k?w*n[KOG][w?]*)|O")


class Shape(NamedTuple):
    """The arity and key positions of a command, as in Redis' command table.

    Attributes:
        arity: Number of arguments including the name; a negative arity is a minimum.
        first_key: Position of the first key, 0 if there are no keys.
        last_key: Position of the last key; -1 is the last argument.
        key_step: Distance between keys.
        key_count_at: Position of the `numkeys` argument, or 0.
        counted_step: Distance between the keys after `numkeys`, or 0.
    """

    arity: int
    first_key: int
    last_key: int
    key_step: int
    key_count_at: int = 0
    counted_step: int = 0


def _is_key(word: str) -> bool:
    return word in ("key", "source", "destination", "shardchannel") or word.endswith("-key")


@cache
def shape_of(row: Row) -> Shape:
    start = 2 if "|" in row.name else 1
    syntax = row.syntax
    needed = syntax
    while "[" in needed:
        needed = _BRACKETS.sub("", needed)
    # Use the first alternative of each choice, which must be the shortest.
    required = _CHOICE.sub(r"\1", needed).split()
    is_open = "[" in syntax
    count = start + len(required)
    arity = row.arity or (-count if is_open else count)
    repeated = _REPEATED.search(syntax)
    group = repeated[1].split() if repeated else []
    count_at = start + required.index("numkeys") if "numkeys" in required else 0
    keys = [position for position, word in enumerate(required, start) if _is_key(word)]
    if count_at:
        keys = [position for position in keys if position < count_at]
    elif any(map(_is_key, group)) and (keys or not required):
        # Repeated keys extend up to the fixed arguments at the end.
        trailing = required[keys[-1] - start + len(group) :] if keys else []
        return Shape(arity, keys[0] if keys else start, -1 - len(trailing), len(group))
    fixed = (keys[0], keys[-1], 1) if keys else (0, 0, 0)
    return Shape(arity, *fixed, count_at, len(group) if count_at else 0)


def shape_has_all_keys(row: Row) -> bool:
    """Whether `shape_of` finds every key of every request that the row allows."""
    if not any(map(_is_key, re.findall(r"[\w-]+", row.syntax))):
        return not row.key_flags
    return _DERIVABLE.fullmatch("".join(map(_letter, arguments_of(row.syntax)))) is not None


def _letter(argument: Argument) -> str:
    """Classify an argument for `_DERIVABLE`."""
    words = argument.parts or (argument,)
    is_flat = not any(one.parts or one.token or one.is_optional for one in argument.parts)
    is_fixed = not (argument.is_optional or argument.is_multiple)
    if not _has_key(argument):
        return "?" if not (is_flat and is_fixed) else "n" if argument.name == "numkeys" else "w"
    if argument.token or argument.kind == "oneof" or not is_flat or any(map(_has_key, words[1:])):
        return "!"
    if argument.is_optional:
        return "O" if argument.is_multiple and not argument.parts else "!"
    return "k" if is_fixed else "G" if argument.parts else "K"


def _has_key(argument: Argument) -> bool:
    return argument.kind == "key" or any(map(_has_key, argument.parts))


class Argument(NamedTuple):
    """One argument, as COMMAND DOCS describes it.

    Attributes:
        name: The argument's name; for a literal, the literal itself.
        kind: `token` (a literal), `block` (all parts, in order), `oneof` (one of the parts), or
            `key` or `string` for a value that the caller supplies.
        parts: The members of a block or the alternatives of a choice.
        token: The literal that must precede the argument.
        is_optional: Whether it may be omitted.
        is_multiple: Whether it may be repeated.
    """

    name: str
    kind: str
    parts: tuple[Argument, ...] = ()
    token: str = ""
    is_optional: bool = False
    is_multiple: bool = False


def arguments_of(syntax: str) -> tuple[Argument, ...]:
    """Parse a syntax line into its arguments."""
    tokens = _TOKENS.findall(syntax.replace(" | ", " || "))
    return _sequence(tokens)


def _sequence(tokens: list[str]) -> tuple[Argument, ...]:
    """Consume tokens up to a closing bracket, the next alternative or the end."""
    found: list[Argument] = []
    while tokens and tokens[0] not in ("]", ")", "||"):
        token = tokens.pop(0)
        if token == "[":
            _take_optional(found, tokens)
        elif token == "(":
            found.append(_choice(_alternatives(tokens)))
        elif token == "...":
            found[-1] = found[-1]._replace(is_multiple=True)
        elif "|" in token:
            parts = tuple(_word(part) for part in token.split("|"))
            found.append(Argument(parts[0].name.lower(), "oneof", parts))
        else:
            found.append(_word(token))
    return tuple(found)


def _word(text: str) -> Argument:
    if text.isupper():
        return Argument(text, "token")
    return Argument(text, "key" if _is_key(text) else "string")


def _take_optional(found: list[Argument], tokens: list[str]) -> None:
    """Parse the contents of `[...]`; `key [key ...]` becomes one repeating argument."""
    alternatives = _alternatives(tokens)
    first = alternatives[0]
    if len(alternatives) > 1:
        found.append(_choice(alternatives)._replace(is_optional=True))
    elif not first[-1].is_multiple or first[0].kind == "token":
        found.append(_joined(first)._replace(is_optional=True))
    else:
        once = (*first[:-1], first[-1]._replace(is_multiple=False))
        repeats_last = tuple(found[-len(once) :]) == once
        if repeats_last:
            del found[-len(once) :]
        found.append(_joined(once)._replace(is_multiple=True, is_optional=not repeats_last))


def _alternatives(tokens: list[str]) -> list[tuple[Argument, ...]]:
    """Consume alternatives up to and including the closing bracket."""
    alternatives = [_sequence(tokens)]
    while tokens.pop(0) == "||":
        alternatives.append(_sequence(tokens))
    return alternatives


def _choice(alternatives: list[tuple[Argument, ...]]) -> Argument:
    parts = tuple(_joined(part) for part in alternatives)
    return Argument(parts[0].name.lower(), "oneof", parts)


def _joined(parts: tuple[Argument, ...]) -> Argument:
    """Combine several syntax arguments into one; a leading keyword becomes its `token`."""
    if len(parts) == 1:
        return parts[0]
    if parts[0].kind == "token":
        return _joined(parts[1:])._replace(token=parts[0].name)
    return Argument(parts[0].name, "block", parts)
