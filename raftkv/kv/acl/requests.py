"""What a request is made of, as far as rights are concerned.

Some requests hold others: a transaction, a write that is executed once, a command in another
database. Rights are about what is inside, so that nothing is allowed in one spelling and refused
in another.

Pure. Caller: `judge`.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Sequence
from typing import Final, TypeAlias

from raftkv.kv.algorithms.numbers import parse_integer
from raftkv.kv.algorithms.prefixes import prefix_end
from raftkv.kv.catalog.databases import client_name, prefix_in
from raftkv.kv.catalog.key_specs import CONDITION_WORDS, ONCE_WORDS, name_of, transaction_parts
from raftkv.kv.catalog.table import ROWS

# A request with the name of its command, in capitals.
Named: TypeAlias = tuple[bytes, Sequence[bytes]]

# Taken from everybody who connects.
WITHOUT_LOGIN: Final = frozenset(row.name.encode() for row in ROWS if "no_auth" in row.flags)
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
# Stands for a wrapper with an impossible count or depth, which the parser refuses.
MALFORMED: Final = b"malformed"
# Valid requests have at most three wrappers.
_DEPTH_MAX: Final = 32
# Fewest words of KV RANGE and KV WATCH; KV LEASE TTL has as many if it is to name no keys.
_RANGE_WORDS: Final = 4


class ReadByStoredName(list[bytes]):
    """A read in database 0 that names keys of another; its user must be able to read all keys."""

    __slots__ = ()


def requests_in(name: bytes, words: Sequence[bytes], depth: int = 0) -> Iterator[Named]:
    """Yield what has to be allowed for a request; mostly that is the request itself."""
    inside = _HOLDERS.get(name)
    if inside is None:
        yield name, words
    elif depth > _DEPTH_MAX:
        yield MALFORMED, ()
    else:
        yield from inside(words, depth + 1)


def _named(words: Sequence[bytes], depth: int) -> Iterator[Named]:
    """Yield a request that is inside another one."""
    if words:
        yield from requests_in(name_of(words), words, depth)


def _of_database(words: Sequence[bytes], _depth: int) -> Iterator[Named]:
    """KV DBSIZE | RANDOMKEY | FLUSHDB database"""
    yield words[1].upper(), (words[1],)


def _of_script(words: Sequence[bytes], depth: int) -> Iterator[Named]:
    """KV EVAL database EVAL script numkeys ..."""
    return _named(words[3:], depth)


def _of_once(words: Sequence[bytes], depth: int) -> Iterator[Named]:
    """KV ONCE session number lowest command ..."""
    yield b"KV|ONCE", words[:ONCE_WORDS]
    yield from _named(words[ONCE_WORDS:], depth)


def _of_transaction(words: Sequence[bytes], depth: int) -> Iterator[Named]:
    """KV EXEC, which is what EXEC becomes, and KV TXN"""
    name = name_of(words)
    is_exec = name == b"KV|EXEC"
    yield (b"EXEC", (b"EXEC",)) if is_exec else (name, words[:2])
    count = parse_integer(words[2]) if len(words) > 2 else None
    if (count or 0) * CONDITION_WORDS[name] > sys.maxsize:
        yield MALFORMED, ()
        return
    conditions, branches = transaction_parts(name, words)
    if not is_exec:
        yield from ((b"KV|GET", (b"KV", b"GET", words[place])) for place in conditions)
    elif conditions:
        yield b"WATCH", (b"WATCH", *(words[place] for place in conditions))
    for branch in branches:
        for command in branch:
            yield from _named(words[command], depth)


_HOLDERS: Final[dict[bytes, Callable[[Sequence[bytes], int], Iterator[Named]]]] = {
    b"KV|DBSIZE": _of_database,
    b"KV|RANDOMKEY": _of_database,
    b"KV|FLUSHDB": _of_database,
    b"KV|EVAL": _of_script,
    b"KV|EVAL_RO": _of_script,
    b"KV|ONCE": _of_once,
    b"KV|EXEC": _of_transaction,
    b"KV|TXN": _of_transaction,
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
        yield client_name(end), prefix_end(client_name(end))
    elif prefix := prefix_in(start):
        # An end outside the database is as good as none.
        yield client_name(start), client_name(end) if end.startswith(prefix) else b""
    else:
        yield start, end


def _of_watch(words: Sequence[bytes]) -> Iterator[tuple[bytes, bytes]]:
    """KV WATCH KEY key | PREFIX prefix"""
    if len(words) >= _RANGE_WORDS and words[2].upper() == b"PREFIX":
        prefix = client_name(words[3])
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
