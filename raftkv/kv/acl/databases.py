"""Finds the databases that a request needs, for users that are bound to some of them.

A stored name includes its database, so most requests need the databases of their keys and patterns.
A command without keys has a rule here. If it reads or writes data and has no rule, it needs every
database, so that a new command is safe until somebody gives it one.

ACL DRYRUN may enter the log, so the behavior of this module is part of the log format.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from raftkv.errors import CommandError
from raftkv.kv.catalog.databases import database_of, parse_database, prefix_in
from raftkv.kv.catalog.key_specs import key_positions, options_of, takes_keys
from raftkv.kv.catalog.request_keys import pattern_positions, range_positions
from raftkv.kv.catalog.table import ROWS

# Stands for all databases together. No rule can name it, so only `alldbs` allows it.
EVERY_DATABASE: Final = -1
# The commands whose only key is their first argument, but which name a second database.
NAMING_A_DATABASE: Final = frozenset((b"MOVE",))
_KEYSPACE_CHANNEL: Final = re.compile(rb"__keyspace@(\d{1,2})__:")


class DatabaseUse(NamedTuple):
    """One database that a request needs.

    Attributes:
        database: Its index, or `EVERY_DATABASE`.
        position: The argument that a denial names, as in Valkey; 0 for the command itself.
    """

    database: int
    position: int = 0


class InDatabase(list[bytes]):
    """A command without stored names, taken out of a wrapper such as `KV EVAL database ...`.

    Attributes:
        database: The database that the wrapper names; `EVERY_DATABASE` if that is invalid.
    """

    __slots__ = ("database",)

    def __init__(self, args: Sequence[bytes], database: bytes) -> None:
        super().__init__(args)
        index = _index(database)
        self.database = EVERY_DATABASE if index is None else index


def database_uses(name: bytes, args: Sequence[bytes]) -> Iterator[DatabaseUse]:
    """Yield the databases that one command needs.

    Args:
        name: The command name in upper case; a subcommand is `CONTAINER|SUBCOMMAND`.
        args: The command as `requests_in` yields it, with the stored names of its keys.
    """
    if isinstance(args, InDatabase):
        yield DatabaseUse(args.database)
        return
    for position in (*key_positions(args), *pattern_positions(name, list(args))):
        yield DatabaseUse(database_of_key(args[position]))
    rule = _RULES.get(name)
    if rule is not None:
        yield from rule(args)


def database_of_key(key: bytes) -> int:
    """Return the database of a stored name. An incomplete prefix belongs to database 0."""
    return database_of(prefix_in(key))


def database_of_channel(channel: bytes) -> int | None:
    """Return the database whose key a channel of keyspace events names; None for other channels."""
    found = _KEYSPACE_CHANNEL.match(channel)
    return None if found is None else int(found[1])


def _index(text: bytes) -> int | None:
    try:
        return parse_database(text)
    except CommandError:
        return None


def _named_at(args: Sequence[bytes], positions: Sequence[int]) -> Iterator[DatabaseUse]:
    """Yield the databases that these arguments name. The parser reports an invalid one."""
    for position in positions:
        if position < len(args) and (index := _index(args[position])) is not None:
            yield DatabaseUse(index, position)


def _first(_args: Sequence[bytes]) -> Iterator[DatabaseUse]:
    yield DatabaseUse(0)


def _every(_args: Sequence[bytes]) -> Iterator[DatabaseUse]:
    yield DatabaseUse(EVERY_DATABASE)


def _none(_args: Sequence[bytes]) -> Iterator[DatabaseUse]:
    return iter(())


def _of_operands(args: Sequence[bytes]) -> Iterator[DatabaseUse]:
    """Yield the databases of SELECT or SWAPDB."""
    return _named_at(args, range(1, len(args)))


def _of_second(args: Sequence[bytes]) -> Iterator[DatabaseUse]:
    return _named_at(args, (2,))


def _of_copy(args: Sequence[bytes]) -> Iterator[DatabaseUse]:
    for use in _named_at(args, [at for _, at in options_of(args, 3, {b"DB": 1})]):
        yield DatabaseUse(use.database)


def _of_scan(args: Sequence[bytes]) -> Iterator[DatabaseUse]:
    """Yield database 0 for a SCAN without MATCH; in other databases it always has one."""
    if not pattern_positions(b"SCAN", list(args)):
        yield DatabaseUse(0)


def _of_range(args: Sequence[bytes]) -> Iterator[DatabaseUse]:
    """Yield the database in which a KV RANGE starts, which it never leaves."""
    has_end = len(args) > 2 and args[2].upper() != b"PREFIX"
    for position in range_positions(list(args)):
        if not (has_end and position == 3):
            yield DatabaseUse(database_of_key(args[position]))


def _of_lease(args: Sequence[bytes]) -> Iterator[DatabaseUse]:
    """Yield every database for `KV LEASE LIST` and `KV LEASE TTL id KEYS`; leases have none."""
    action = args[2].upper() if len(args) > 2 else b""
    if action == b"LIST" or (action == b"TTL" and len(args) > 4):
        yield DatabaseUse(EVERY_DATABASE)


_WITH_DATA: Final = [
    row.name.encode()
    for row in ROWS
    if not takes_keys(row.name.encode()) and not {"readonly", "write"}.isdisjoint(row.flags)
]
# These run in database 0 unless a wrapper names another.
_WRAPPED: Final = b"DBSIZE RANDOMKEY FLUSHDB EVAL EVALSHA FCALL EVAL_RO EVALSHA_RO FCALL_RO".split()

_RULES: Final[dict[bytes, Callable[[Sequence[bytes]], Iterator[DatabaseUse]]]] = {
    # This leaves FLUSHALL, and the commands that change functions, which run with their caller's
    # permissions.
    **dict.fromkeys(_WITH_DATA, _every),
    **dict.fromkeys(_WRAPPED, _first),
    **dict.fromkeys((name for name in _WITH_DATA if name.startswith(b"FT.")), _first),
    **dict.fromkeys((b"KEYS", b"LOLWUT", b"KV|HISTORY", b"KV|OUTCOME", b"KV|SESSION"), _none),
    # A slot's count would tell whether a guessed name exists.
    b"CLUSTER|COUNTKEYSINSLOT": _every,
    b"SELECT": _of_operands,
    b"SWAPDB": _of_operands,
    b"MOVE": _of_second,
    b"RAFT|DBLIMIT": _of_second,
    b"COPY": _of_copy,
    b"SCAN": _of_scan,
    b"KV|RANGE": _of_range,
    b"KV|LEASE": _of_lease,
}
