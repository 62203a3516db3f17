"""Rewrites a client's request to use the stored names of its keys.

In databases 1 to 15, `qualify` adds the prefix. In database 0 names are unchanged, so a name that
starts like a prefix could reach another database; `check_unprefixed` rejects it. Both run once,
where the request enters: on the client's own node, or in a script. Forwarded requests and log
entries already contain stored names.
"""

from __future__ import annotations

from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.algorithms.prefixes import prefix_end
from raftkv.kv.catalog.databases import MARK, PREFIXES_END, RESERVED_NAME, prefix_in, prefix_of
from raftkv.kv.catalog.key_specs import (
    CONDITION_ARGS,
    ONCE_ARGS,
    has_one_key,
    key_positions,
    may_wrap,
    name_of,
    options_of,
    sort_patterns,
    transaction_parts,
)
from raftkv.kv.catalog.table import ROWS

Args = list[bytes]

_WHOLE_DATABASE: Final = frozenset((b"DBSIZE", b"RANDOMKEY", b"FLUSHDB"))
_SCRIPTS: Final = {
    **dict.fromkeys((b"EVAL", b"EVALSHA", b"FCALL"), b"EVAL"),
    **dict.fromkeys((b"EVAL_RO", b"EVALSHA_RO", b"FCALL_RO"), b"EVAL_RO"),
}
# These commands name their database explicitly, and their scripts get keys without a prefix.
SCRIPTS_IN_DATABASE: Final = frozenset((b"KV|EVAL", b"KV|EVAL_RO"))
# The common case: the first argument is the only key. Holds upper-case and lower-case names.
ONE_KEY: Final = frozenset(
    spelling
    for name in [row.name.encode() for row in ROWS]
    if has_one_key(name) and name != b"SORT_RO"
    for spelling in (name, name.lower())
)
# ACL DRYRUN user, and then the command, which is checked in the caller's database.
_DRYRUN: Final = b"ACL|DRYRUN"
_DRYRUN_ARGS: Final = 3
_SCAN_OPTIONS: Final = {b"MATCH": 1, b"COUNT": 1, b"TYPE": 1}
_RANGE_OPTIONS: Final = {b"FROM": 1, b"LIMIT": 1, b"REV": 1}
# Commands that may create any of their keys, and commands that may create only their second.
_CREATING: Final = frozenset(row.name.encode() for row in ROWS if "denyoom" in row.flags)
_MOVING: Final = frozenset((b"RENAME", b"RENAMENX", b"SMOVE"))


def qualify(args: Args, database: int) -> Args:
    """Return the request with the prefix of `database` added to its keys.

    Raises:
        CommandError: The request uses a reserved name in database 0.
    """
    if database and args[0] in ONE_KEY and len(args) > 1:
        qualified = args[:]
        qualified[1] = prefix_of(database) + args[1]
        return qualified
    name = name_of(args)
    if name == b"KV|ONCE":
        return args[:ONCE_ARGS] + _wrapped(name, args[ONCE_ARGS:], database)
    if name in CONDITION_ARGS:
        return _transaction(name, args, database)
    if name in SCRIPTS_IN_DATABASE:
        return args
    if name == b"KV|RANGE" and len(args) > 3:
        return _range(args, database)
    if not database:
        check_unprefixed(args)
        return args
    if name == _DRYRUN:
        return args[:_DRYRUN_ARGS] + _wrapped(name, args[_DRYRUN_ARGS:], database)
    if name in _WHOLE_DATABASE and (len(args) == 1 or name == b"FLUSHDB"):
        return [b"KV", name, b"%d" % database, *args[1:]]
    if name in _SCRIPTS and len(args) > 2:
        return [b"KV", _SCRIPTS[name], b"%d" % database, name, *args[1:]]
    prefix = prefix_of(database)
    qualified = list(args)
    for at in (*key_positions(args), *pattern_positions(name, args)):
        qualified[at] = prefix + args[at]
    if name == b"SCAN" and len(args) > 1:
        # The last MATCH wins, so this one acts as the default.
        qualified[2:2] = (b"MATCH", prefix + b"*")
    return qualified


def check_unprefixed(args: Args) -> None:
    """Reject a command in database 0 that uses a reserved name.

    A name with a complete prefix belongs to another database. A name that merely starts with `MARK`
    may have been stored by an earlier release, so it can be read, renamed and deleted.

    Raises:
        CommandError: The command uses the first kind of name, or may create the second.
    """
    name = name_of(args)
    if name in _SCRIPTS:
        return  # The script's own commands are checked instead.
    for at in (*key_positions(args), *pattern_positions(name, args)):
        arg = args[at]
        if arg.startswith(MARK) and (
            prefix_in(arg) or name in _CREATING or (name in _MOVING and at == 2)
        ):
            raise CommandError(RESERVED_NAME)


def without_prefixes(args: Args, database: int) -> Args:
    """Return a request with the database prefix removed from its keys and patterns."""
    name, prefix = name_of(args), prefix_of(database)
    positions = range_positions(args) if name == b"KV|RANGE" else pattern_positions(name, args)
    shown = list(args)
    for at in (*key_positions(args), *positions):
        shown[at] = b"" if args[at] == prefix_end(prefix) else args[at].removeprefix(prefix)
    return shown


def range_positions(args: Args) -> list[int]:
    """Return the positions of the bounds of a KV RANGE."""
    if len(args) <= 3:
        return []
    options = options_of(args, 4, _RANGE_OPTIONS)
    following = [at for option, at in options if option == b"FROM"]
    return [3, *following] if args[2].upper() == b"PREFIX" else [2, 3, *following]


def pattern_positions(name: bytes, args: Args) -> list[int]:
    """Return the positions of patterns and prefixes that select keys."""
    if name == b"KEYS":
        return [*range(1, len(args))]
    if name == b"SCAN":
        options = options_of(args, 2, _SCAN_OPTIONS)
        return [at for option, at in options if option == b"MATCH"]
    if name in (b"SORT", b"SORT_RO"):
        return sort_patterns(args)
    if name == b"KV|WATCH" and len(args) > 3 and args[2].upper() == b"PREFIX":
        return [3]
    return []


def _wrapped(outer: bytes, inner: Args, database: int) -> Args:
    """Add the database prefix to a nested command's keys, unless the nesting is invalid."""
    name = name_of(inner) if inner else b""
    # A nested ACL DRYRUN stays as it is, which bounds the depth.
    is_valid = name not in (b"", _DRYRUN) and (outer == _DRYRUN or may_wrap(outer, name))
    return qualify(inner, database) if is_valid else inner


def _transaction(name: bytes, args: Args, database: int) -> Args:
    """Add the database prefix to the keys in the conditions and commands of a KV EXEC or KV TXN."""
    conditions, branches = transaction_parts(name, args)
    position = min(conditions.stop, len(args))
    qualified = args[:position]
    for at in conditions:
        qualified[at] = qualify([b"EXISTS", args[at]], database)[1]
    for branch in branches:
        for command in branch:
            inner = _wrapped(name, args[command], database)
            # Adjust the declared size, so that a truncated command stays truncated.
            size = int(args[command.start - 1]) + len(inner) - (command.stop - command.start)
            qualified += (*args[position : command.start - 1], b"%d" % size, *inner)
            position = command.stop
    return qualified + args[position:]


def _range(args: Args, database: int) -> Args:
    """Add the database prefix to the bounds of a KV RANGE."""
    prefix = prefix_of(database)
    is_prefix = args[2].upper() == b"PREFIX"
    qualified = list(args)
    for at in range_positions(args):
        if database:
            qualified[at] = prefix + args[at]
        elif prefix_in(args[at]):
            # Database 0 has no keys between this bound and `PREFIXES_END`.
            qualified[at] = PREFIXES_END
    if is_prefix and not database and prefix_in(args[3]):
        qualified[2] = PREFIXES_END
    elif database and not is_prefix and not args[3]:
        qualified[3] = prefix_end(prefix)
    return qualified
