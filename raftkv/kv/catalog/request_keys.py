"""Translates a client's request into one that uses the stored names of keys.

In databases 1 to 15, `qualify` adds the prefix. In database 0 names stay as they are, so one that
begins like a prefix could reach another database: `check_unprefixed` refuses it. Both run once,
where the request enters: on the client's own node, or in a script. Forwards and log entries
already hold stored names.

Pure. Tests: tests/unit/server/clients/test_database_isolation.py.
"""

from __future__ import annotations

from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.algorithms.prefixes import prefix_end
from raftkv.kv.catalog.databases import MARK, PREFIXES_END, RESERVED_NAME, prefix_in, prefix_of
from raftkv.kv.catalog.key_specs import (
    CONDITION_WORDS,
    ONCE_WORDS,
    has_one_key,
    key_places,
    may_wrap,
    name_of,
    options_of,
    sort_patterns,
    transaction_parts,
)
from raftkv.kv.catalog.table import ROWS

Words = list[bytes]

_WHOLE_DATABASE: Final = frozenset((b"DBSIZE", b"RANDOMKEY", b"FLUSHDB"))
_SCRIPTS: Final = {
    **dict.fromkeys((b"EVAL", b"EVALSHA", b"FCALL"), b"EVAL"),
    **dict.fromkeys((b"EVAL_RO", b"EVALSHA_RO", b"FCALL_RO"), b"EVAL_RO"),
}
# They name their database themselves, and their scripts get keys without a prefix.
SCRIPTS_IN_DATABASE: Final = frozenset((b"KV|EVAL", b"KV|EVAL_RO"))
# The common case: the first argument is the only name, in either spelling of the command.
ONE_KEY: Final = frozenset(
    spelling
    for name in (row.name.encode() for row in ROWS)
    if has_one_key(name) and name != b"SORT_RO"
    for spelling in (name, name.lower())
)
_SCAN_OPTIONS: Final = {b"MATCH": 1, b"COUNT": 1, b"TYPE": 1}
_RANGE_OPTIONS: Final = {b"FROM": 1, b"LIMIT": 1, b"REV": 1}
# Commands that may create a key, and those that may create only their second one.
_CREATING: Final = frozenset(row.name.encode() for row in ROWS if "denyoom" in row.flags)
_MOVING: Final = frozenset((b"RENAME", b"RENAMENX", b"SMOVE"))


def qualify(words: Words, database: int) -> Words:
    """Return a request of a client in a database, with the stored names of its keys.

    Raises:
        CommandError: In database 0, it uses a reserved name.
    """
    if database and words[0] in ONE_KEY and len(words) > 1:
        return [words[0], prefix_of(database) + words[1], *words[2:]]
    name = name_of(words)
    if name == b"KV|ONCE":
        return words[:ONCE_WORDS] + _wrapped(name, words[ONCE_WORDS:], database)
    if name in CONDITION_WORDS:
        return _transaction(name, words, database)
    if name in SCRIPTS_IN_DATABASE:
        return words
    if name == b"KV|RANGE" and len(words) > 3:
        return _range(words, database)
    if not database:
        check_unprefixed(words)
        return words
    if name in _WHOLE_DATABASE and (len(words) == 1 or name == b"FLUSHDB"):
        return [b"KV", name, b"%d" % database, *words[1:]]
    if name in _SCRIPTS and len(words) > 2:
        return [b"KV", _SCRIPTS[name], b"%d" % database, name, *words[1:]]
    prefix = prefix_of(database)
    qualified = list(words)
    for place in (*key_places(words), *_pattern_places(name, words)):
        qualified[place] = prefix + words[place]
    if name == b"SCAN" and len(words) > 1:
        # The last MATCH counts, so this one is the default.
        qualified[2:2] = (b"MATCH", prefix + b"*")
    return qualified


def check_unprefixed(words: Words) -> None:
    """Refuse a command in database 0 that uses a reserved name.

    A name with a complete prefix belongs to another database. One that only begins with `MARK`
    may have been stored by an earlier release: it can be read, renamed and deleted.

    Raises:
        CommandError: It uses the former, or may create the latter.
    """
    name = name_of(words)
    if name in _SCRIPTS:
        return  # The commands of the script are checked.
    for place in (*key_places(words), *_pattern_places(name, words)):
        word = words[place]
        if word.startswith(MARK) and (
            prefix_in(word) or name in _CREATING or (name in _MOVING and place == 2)
        ):
            raise CommandError(RESERVED_NAME)


def without_prefixes(words: Words, database: int) -> Words:
    """Return a qualified request with its keys and patterns as the client wrote them."""
    name, prefix = name_of(words), prefix_of(database)
    places = _range_places(words) if name == b"KV|RANGE" else _pattern_places(name, words)
    shown = list(words)
    for place in (*key_places(words), *places):
        shown[place] = (
            b"" if words[place] == prefix_end(prefix) else words[place].removeprefix(prefix)
        )
    return shown


def _range_places(words: Words) -> list[int]:
    """Return the positions of the bounds of a KV RANGE."""
    if len(words) <= 3:
        return []
    options = options_of(words, 4, _RANGE_OPTIONS)
    following = [place for option, place in options if option == b"FROM"]
    return [3, *following] if words[2].upper() == b"PREFIX" else [2, 3, *following]


def _pattern_places(name: bytes, words: Words) -> list[int]:
    """Return the positions of patterns and prefixes that select keys."""
    if name == b"KEYS":
        return [*range(1, len(words))]
    if name == b"SCAN":
        options = options_of(words, 2, _SCAN_OPTIONS)
        return [place for option, place in options if option == b"MATCH"]
    if name in (b"SORT", b"SORT_RO"):
        return sort_patterns(words)
    if name == b"KV|WATCH" and len(words) > 3 and words[2].upper() == b"PREFIX":
        return [3]
    return []


def _wrapped(outer: bytes, inner: Words, database: int) -> Words:
    """Qualify a command inside a wrapper, unless the parser will refuse it there."""
    return qualify(inner, database) if inner and may_wrap(outer, name_of(inner)) else inner


def _transaction(name: bytes, words: Words, database: int) -> Words:
    """Qualify the conditions and commands of a KV EXEC or KV TXN."""
    conditions, branches = transaction_parts(name, words)
    position = min(conditions.stop, len(words))
    qualified = words[:position]
    for place in conditions:
        qualified[place] = qualify([b"EXISTS", words[place]], database)[1]
    for branch in branches:
        for command in branch:
            inner = _wrapped(name, words[command], database)
            # A command that is cut off stays so.
            size = int(words[command.start - 1]) + len(inner) - (command.stop - command.start)
            qualified += (*words[position : command.start - 1], b"%d" % size, *inner)
            position = command.stop
    return qualified + words[position:]


def _range(words: Words, database: int) -> Words:
    """Qualify the bounds of a KV RANGE."""
    prefix = prefix_of(database)
    is_prefix = words[2].upper() == b"PREFIX"
    qualified = list(words)
    for place in _range_places(words):
        if database:
            qualified[place] = prefix + words[place]
        elif prefix_in(words[place]):
            # Database 0 has no key from there up to the end of the other databases.
            qualified[place] = PREFIXES_END
    if is_prefix and not database and prefix_in(words[3]):
        qualified[2] = PREFIXES_END
    elif database and not is_prefix and not words[3]:
        qualified[3] = prefix_end(prefix)
    return qualified
