"""What a request is made of, as far as rights are concerned.

Some requests hold others: a transaction, a write that is executed once, a command in another
database. Rights are about what is inside, so that nothing is allowed in one spelling and refused
in another.

Pure. Caller: `judge`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Final, TypeAlias

from raftkv.kv.access.coverage import CONTAINERS
from raftkv.kv.catalog import ROWS
from raftkv.kv.databases import bare
from raftkv.kv.numbers import parse_integer
from raftkv.kv.prefixes import prefix_end

# A request with the name of its command, in capitals.
Named: TypeAlias = tuple[bytes, Sequence[bytes]]

# Taken from everybody who connects.
WITHOUT_LOGIN: Final = frozenset(row.name.encode() for row in ROWS if "no_auth" in row.flags)
_CONTAINERS: Final = frozenset(name.upper().encode() for name in CONTAINERS)
# Where the channels of a command are.
CHANNELS: Final = {
    b"PUBLISH": slice(1, 2),
    b"SPUBLISH": slice(1, 2),
    b"SUBSCRIBE": slice(1, None),
    b"SSUBSCRIBE": slice(1, None),
    b"PSUBSCRIBE": slice(1, None),
}
# What is listened to by a pattern needs a rule with the same pattern.
PATTERNS: Final = frozenset((b"PSUBSCRIBE",))
# Words of KV ONCE in front of the request that it holds.
_ONCE_HEAD: Final = 5
# Fewest words of KV RANGE and KV WATCH; KV LEASE TTL has as many if it is to name no keys.
_RANGE_WORDS: Final = 4


def name_of(words: Sequence[bytes]) -> bytes:
    """Return the name of a command in capitals; a subcommand is `CONTAINER|SUBCOMMAND`."""
    name = words[0].upper()
    if name in _CONTAINERS and len(words) > 1:
        return b"%b|%b" % (name, words[1].upper())
    return name


def requests_in(name: bytes, words: Sequence[bytes]) -> Iterator[Named]:
    """Yield what has to be allowed for a request; mostly that is the request itself."""
    inside = _HOLDERS.get(name)
    if inside is None:
        yield name, words
    else:
        yield from inside(words)


def _named(words: Sequence[bytes]) -> Iterator[Named]:
    """Yield a request that is inside another one."""
    if words:
        yield from requests_in(name_of(words), words)


def _of_database(words: Sequence[bytes]) -> Iterator[Named]:
    """KV DBSIZE | RANDOMKEY | FLUSHDB database"""
    yield words[1].upper(), (words[1],)


def _of_script(words: Sequence[bytes]) -> Iterator[Named]:
    """KV EVAL database EVAL script numkeys ..."""
    return _named(words[3:])


def _of_once(words: Sequence[bytes]) -> Iterator[Named]:
    """KV ONCE session number lowest command ..."""
    yield b"KV|ONCE", words[:_ONCE_HEAD]
    yield from _named(words[_ONCE_HEAD:])


def _of_exec(words: Sequence[bytes]) -> Iterator[Named]:
    """KV EXEC keys [key revision ...] commands [words word ...]: what EXEC becomes."""
    yield b"EXEC", (b"EXEC",)
    rest = iter(words[2:])
    watched = [*islice(rest, 2 * _count(rest))][::2]
    if watched:
        yield b"WATCH", (b"WATCH", *watched)
    yield from _counted(rest)


def _of_txn(words: Sequence[bytes]) -> Iterator[Named]:
    """KV TXN compares [key target op operand ...] commands [...] commands [...]"""
    yield b"KV|TXN", words[:2]
    rest = iter(words[2:])
    for key in [*islice(rest, 4 * _count(rest))][::4]:
        yield b"KV|GET", (b"KV", b"GET", key)
    yield from _counted(rest)
    yield from _counted(rest)


def branches_of(words: Sequence[bytes]) -> Iterator[tuple[int | None, list[list[bytes]]]]:
    """Yield the requests in a KV EXEC, and those in each branch of a KV TXN with 1 or 0."""
    name = name_of(words)
    rest = iter(words[2:])
    if name == b"KV|EXEC":
        deque(islice(rest, 2 * _count(rest)), 0)
        yield None, [*_separated(rest)]
    elif name == b"KV|TXN":
        deque(islice(rest, 4 * _count(rest)), 0)
        yield 1, [*_separated(rest)]
        yield 0, [*_separated(rest)]


def _counted(rest: Iterator[bytes]) -> Iterator[Named]:
    """Yield what has to be allowed for requests that are counted."""
    for inside in _separated(rest):
        yield from _named(inside)


def _separated(rest: Iterator[bytes]) -> Iterator[list[bytes]]:
    """Yield requests that are counted, each with the number of its words in front."""
    for _ in range(_count(rest)):
        inside = [*islice(rest, _count(rest))]
        if not inside:
            # The parser says what is wrong with it.
            return
        yield inside


def _count(rest: Iterator[bytes]) -> int:
    """Return the next word as a number; 0 for one that the parser will refuse."""
    number = parse_integer(next(rest, b""))
    return number if number is not None and number > 0 else 0


_HOLDERS: Final[dict[bytes, Callable[[Sequence[bytes]], Iterator[Named]]]] = {
    b"KV|DBSIZE": _of_database,
    b"KV|RANDOMKEY": _of_database,
    b"KV|FLUSHDB": _of_database,
    b"KV|EVAL": _of_script,
    b"KV|EVAL_RO": _of_script,
    b"KV|ONCE": _of_once,
    b"KV|EXEC": _of_exec,
    b"KV|TXN": _of_txn,
}


def wide_reads(name: bytes, words: Sequence[bytes]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the ranges of keys of which a request could tell something without naming them.

    Each is the first key and the one behind the last; the latter is empty for no end.
    """
    rule = _WIDE.get(name)
    return iter(()) if rule is None else rule(words)


def _any_key(_words: Sequence[bytes]) -> Iterator[tuple[bytes, bytes]]:
    yield b"", b""


def _of_range(words: Sequence[bytes]) -> Iterator[tuple[bytes, bytes]]:
    """KV RANGE start end | PREFIX prefix"""
    if len(words) < _RANGE_WORDS:
        return
    start, end = words[2:4]
    if start.upper() == b"PREFIX":
        start, end = end, prefix_end(bare(end))
    yield bare(start), bare(end)


def _of_watch(words: Sequence[bytes]) -> Iterator[tuple[bytes, bytes]]:
    """KV WATCH KEY key | PREFIX prefix"""
    if len(words) >= _RANGE_WORDS and words[2].upper() == b"PREFIX":
        prefix = bare(words[3])
        yield prefix, prefix_end(prefix)


def _of_lease(words: Sequence[bytes]) -> Iterator[tuple[bytes, bytes]]:
    """KV LEASE LIST, and KV LEASE TTL id KEYS: whoever knows an id may end the lease."""
    action = words[2].upper() if len(words) > 2 else b""
    if action == b"LIST" or (action == b"TTL" and len(words) > _RANGE_WORDS):
        yield b"", b""


def _of_tracking(words: Sequence[bytes]) -> Iterator[tuple[bytes, bytes]]:
    """CLIENT TRACKING ON BCAST [PREFIX prefix ...]"""
    upper = [word.upper() for word in words]
    if b"BCAST" in upper:
        prefixes = [
            words[place + 1] for place in range(3, len(words) - 1) if upper[place] == b"PREFIX"
        ]
        for prefix in prefixes or [b""]:
            yield prefix, prefix_end(prefix)


_WIDE: Final[dict[bytes, Callable[[Sequence[bytes]], Iterator[tuple[bytes, bytes]]]]] = {
    b"RANDOMKEY": _any_key,
    b"KV|RANGE": _of_range,
    b"KV|WATCH": _of_watch,
    b"KV|LEASE": _of_lease,
    b"CLIENT|TRACKING": _of_tracking,
}
