"""Breaks a request down into the commands and key ranges that the ACL must allow.

Some requests wrap others: transactions, KV ONCE, and commands for another database or node.
Permissions apply to the wrapped commands, so that no command is allowed in one form and denied in
another.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from raftkv.kv.acl.databases import InDatabase
from raftkv.kv.algorithms.numbers import parse_integer
from raftkv.kv.algorithms.prefixes import prefix_end
from raftkv.kv.catalog.databases import client_name, prefix_in
from raftkv.kv.catalog.key_specs import CONDITION_ARGS, ONCE_ARGS, name_of, transaction_parts
from raftkv.kv.catalog.remote_commands import ON_ARGS, is_remote_command
from raftkv.kv.catalog.table import ROWS

# A request and its command name in upper case.
type Named = tuple[bytes, Sequence[bytes]]

# Commands that any client may send, even before it logs in.
WITHOUT_LOGIN: Final = frozenset(row.name.encode() for row in ROWS if "no_auth" in row.flags)
# The positions of the channels in each command.
CHANNELS: Final = {
    b"PUBLISH": slice(1, 2),
    b"SPUBLISH": slice(1, 2),
    b"SUBSCRIBE": slice(1, None),
    b"SSUBSCRIBE": slice(1, None),
    b"PSUBSCRIBE": slice(1, None),
}
# A pattern subscription needs a rule with exactly the same pattern.
PATTERNS: Final = frozenset((b"PSUBSCRIBE",))
# Stands for a wrapper with an impossible count or depth, which the parser rejects.
MALFORMED: Final = b"malformed"
# Valid requests have at most three wrappers.
_DEPTH_MAX: Final = 32
# Minimum length of KV RANGE and KV WATCH, and the length of KV LEASE TTL without KEYS.
_RANGE_ARGS: Final = 4


class ReadByStoredName(list[bytes]):
    """A request in database 0 that reads a key of another database by its prefixed name.

    Such a request needs read access to all keys.
    """

    __slots__ = ()


def requests_in(name: bytes, args: Sequence[bytes], depth: int = 0) -> Iterator[Named]:
    """Yield each command that the ACL must allow for a request; usually just the request itself."""
    inside = _WRAPPERS.get(name)
    if inside is None:
        yield name, args
    elif depth > _DEPTH_MAX:
        yield MALFORMED, ()
    else:
        yield from inside(args, depth + 1)


def rule_name_of(name: bytes, args: Sequence[bytes]) -> bytes:
    """Return the name that rules use for a request with this `name_of`.

    They differ only for COMMAND, whose subcommand is optional.
    """
    if name == b"COMMAND" and len(args) > 1:
        return b"COMMAND|" + args[1].upper()
    return name


def _named(args: Sequence[bytes], depth: int) -> Iterator[Named]:
    """Yield the commands of a wrapped request."""
    if args:
        yield from requests_in(name_of(args), args, depth)


def _of_database(args: Sequence[bytes], _depth: int) -> Iterator[Named]:
    """Yield the command to check for `KV DBSIZE | RANDOMKEY | FLUSHDB database`."""
    yield args[1].upper(), InDatabase(args[1:2], b"".join(args[2:3]))


def _of_script(args: Sequence[bytes], depth: int) -> Iterator[Named]:
    """Yield the script command wrapped in `KV EVAL database EVAL script numkeys ...`."""
    return _named(InDatabase(args[3:], b"".join(args[2:3])), depth)


def _of_once(args: Sequence[bytes], depth: int) -> Iterator[Named]:
    """Yield KV ONCE itself, then the command in `KV ONCE session number lowest command ...`."""
    yield b"KV|ONCE", args[:ONCE_ARGS]
    yield from _named(args[ONCE_ARGS:], depth)


def _of_remote(args: Sequence[bytes], _depth: int) -> Iterator[Named]:
    """Yield RAFT ON itself, then its command, unless the handler rejects that anyway."""
    yield b"RAFT|ON", args[:ON_ARGS]
    inner = args[ON_ARGS:]
    if is_remote_command(inner):
        yield name_of(inner), inner


def _of_transaction(args: Sequence[bytes], depth: int) -> Iterator[Named]:
    """Yield the commands inside a KV TXN or KV EXEC (the server's form of MULTI/EXEC)."""
    name = name_of(args)
    is_exec = name == b"KV|EXEC"
    yield (b"EXEC", (b"EXEC",)) if is_exec else (name, args[:2])
    count = parse_integer(args[2]) if len(args) > 2 else None
    if (count or 0) * CONDITION_ARGS[name] > sys.maxsize:
        yield MALFORMED, ()
        return
    conditions, branches = transaction_parts(name, args)
    if not is_exec:
        for at in conditions:
            yield b"KV|GET", (b"KV", b"GET", args[at])
    elif conditions:
        yield b"WATCH", (b"WATCH", *(args[at] for at in conditions))
    for branch in branches:
        for command in branch:
            yield from _named(args[command], depth)


_WRAPPERS: Final[dict[bytes, Callable[[Sequence[bytes], int], Iterator[Named]]]] = {
    b"KV|DBSIZE": _of_database,
    b"KV|RANDOMKEY": _of_database,
    b"KV|FLUSHDB": _of_database,
    b"KV|EVAL": _of_script,
    b"KV|EVAL_RO": _of_script,
    b"KV|ONCE": _of_once,
    b"KV|EXEC": _of_transaction,
    b"KV|TXN": _of_transaction,
    b"RAFT|ON": _of_remote,
}


def read_ranges(name: bytes, args: Sequence[bytes]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the key ranges that a request can reveal without naming their keys.

    Each range is an inclusive start and an exclusive end; an empty end is unbounded.
    """
    rule = _RANGE_RULES.get(name)
    return iter(()) if rule is None else rule(args)


def _any_key(_words: Sequence[bytes]) -> Iterator[tuple[bytes, bytes]]:
    yield b"", b""


def _of_range(args: Sequence[bytes]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the key range that `KV RANGE start end` or `KV RANGE PREFIX prefix` reads."""
    if len(args) < _RANGE_ARGS:
        return
    start, end = args[2:4]
    if start.upper() == b"PREFIX":
        yield client_name(end), prefix_end(client_name(end))
    elif prefix := prefix_in(start):
        # An end key outside the database makes the range unbounded.
        yield client_name(start), client_name(end) if end.startswith(prefix) else b""
    else:
        yield start, end


def _of_watch(args: Sequence[bytes]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the key range that `KV WATCH PREFIX prefix` reveals."""
    if len(args) >= _RANGE_ARGS and args[2].upper() == b"PREFIX":
        prefix = client_name(args[3])
        yield prefix, prefix_end(prefix)


def _of_lease(args: Sequence[bytes]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the whole keyspace for `KV LEASE LIST` and `KV LEASE TTL id KEYS`.

    Even the list is restricted, because knowing a lease's id can suffice to revoke it.
    """
    action = args[2].upper() if len(args) > 2 else b""
    if action == b"LIST" or (action == b"TTL" and len(args) > _RANGE_ARGS):
        yield b"", b""


def _of_tracking(args: Sequence[bytes]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the key ranges that `CLIENT TRACKING ON BCAST [PREFIX prefix ...]` reveals."""
    upper = [arg.upper() for arg in args]
    if b"BCAST" in upper:
        prefixes = [args[at + 1] for at in range(3, len(args) - 1) if upper[at] == b"PREFIX"]
        for prefix in prefixes or [b""]:
            yield prefix, prefix_end(prefix)


_RANGE_RULES: Final[dict[bytes, Callable[[Sequence[bytes]], Iterator[tuple[bytes, bytes]]]]] = {
    b"RANDOMKEY": _any_key,
    b"KV|RANGE": _of_range,
    b"KV|WATCH": _of_watch,
    b"KV|LEASE": _of_lease,
    b"CLIENT|TRACKING": _of_tracking,
}
