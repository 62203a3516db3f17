"""Parsers for KV LEASE and KV SET.

All of these commands go through the log, even the read-only ones, because lease time is current
only there. Times stay relative. Limits are copied into the command, so that nodes with different
settings agree.

`kv.commands.leases` defines the command layouts. Inside a transaction, these parsers' errors become
results of `apply`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.algorithms.numbers import parse_integer
from raftkv.kv.catalog.arguments import SYNTAX_ERROR, check_keys
from raftkv.kv.catalog.opcodes import Command, Opcode, ValueCondition
from raftkv.kv.commands.strings import parse_set
from raftkv.kv.state.expiry.leases import LEASE_ID_MAX, TTL_MS_MAX, TTL_MS_MIN
from raftkv.server.command_table import printable

# Limit: ids per page of KV LEASE LIST.
LIST_IDS_MAX: Final = 1000

HELP: Final = """LEASE GRANT <ttl-ms> [ID <id>]
    Create a lease to which keys can be attached, and return its id.
LEASE KEEPALIVE <id>
    Renew a lease for its full TTL and return the remaining milliseconds.
LEASE REVOKE <id>
    Revoke a lease, delete its keys, and return how many there were.
LEASE TTL <id> [KEYS]
    Return a lease's TTL and key count, and optionally its keys; null if it does not exist.
LEASE LIST [AFTER <id>] [COUNT <n>]
    Return the ids of leases in ascending order, a page at a time.
LEASE ATTACH <id> <key> [<key> ...]
    Attach keys to a lease and return how many of them exist.
LEASE DETACH <key> [<key> ...]
    Detach keys from their leases and return how many had one.
LEASED <key>
    Return the TTL and the remaining milliseconds of a key's lease; null if it has none.
SET <key> <value> LEASE <id> [<option> ...]
    Atomically set a key and attach it to a lease. Takes the options of SET."""


def _grant(args: list[bytes], limits: Limits) -> Command:
    """Parse `KV LEASE GRANT ttl-ms [ID id]`."""
    ttl_ms = parse_integer(args[1])
    if ttl_ms is None or not TTL_MS_MIN <= ttl_ms <= TTL_MS_MAX:
        raise CommandError(f"ERR a lease lives for {TTL_MS_MIN} to {TTL_MS_MAX} milliseconds")
    lease_id = None
    if len(args) > 2:
        if len(args) != 4 or args[2].upper() != b"ID":
            raise CommandError(SYNTAX_ERROR)
        lease_id = parse_lease_id(args[3])
    return (int(Opcode.LEASE_GRANT), ttl_ms, lease_id, limits.leases_max)


def _keep_alive(args: list[bytes], limits: Limits) -> Command:
    """Parse `KV LEASE KEEPALIVE id`."""
    return (int(Opcode.LEASE_KEEPALIVE), parse_lease_id(args[1]))


def _revoke(args: list[bytes], limits: Limits) -> Command:
    """Parse `KV LEASE REVOKE id`."""
    return (int(Opcode.LEASE_REVOKE), parse_lease_id(args[1]))


def _describe(args: list[bytes], limits: Limits) -> Command:
    """Parse `KV LEASE TTL id [KEYS]`."""
    if len(args) == 3 and args[2].upper() != b"KEYS":
        raise CommandError(SYNTAX_ERROR)
    return (int(Opcode.LEASE_TTL), parse_lease_id(args[1]), int(len(args) == 3))


def _list(args: list[bytes], limits: Limits) -> Command:
    """Parse `KV LEASE LIST [AFTER id] [COUNT n]`."""
    after_id, count = 0, LIST_IDS_MAX
    options = args[1:]
    if len(options) % 2:
        raise CommandError(SYNTAX_ERROR)
    for name, arg in zip(options[::2], options[1::2], strict=True):
        if name.upper() == b"AFTER":
            after_id = parse_lease_id(arg)
        elif name.upper() == b"COUNT":
            number = parse_integer(arg)
            if number is None or number < 1:
                raise CommandError(f"ERR COUNT must be a positive integer, got '{printable(arg)}'")
            count = min(number, LIST_IDS_MAX)
        else:
            raise CommandError(SYNTAX_ERROR)
    return (int(Opcode.LEASE_LIST), after_id, count)


def _attach(args: list[bytes], limits: Limits) -> Command:
    """Parse `KV LEASE ATTACH id key [key ...]`."""
    lease_id = parse_lease_id(args[1])
    check_keys(args[2:], limits)
    return (int(Opcode.LEASE_ATTACH), lease_id, limits.lease_keys_max, *args[2:])


def _detach(args: list[bytes], limits: Limits) -> Command:
    """Parse `KV LEASE DETACH key [key ...]`."""
    check_keys(args[1:], limits)
    return (int(Opcode.LEASE_DETACH), *args[1:])


_ANY: Final = 1 << 62
# Subcommand -> parser, and the minimum and maximum number of arguments after KV LEASE.
_PARSERS: Final[dict[bytes, tuple[Callable[[list[bytes], Limits], Command], int, int]]] = {
    b"GRANT": (_grant, 2, 4),
    b"KEEPALIVE": (_keep_alive, 2, 2),
    b"REVOKE": (_revoke, 2, 2),
    b"TTL": (_describe, 2, 3),
    b"LIST": (_list, 1, 5),
    b"ATTACH": (_attach, 3, _ANY),
    b"DETACH": (_detach, 2, _ANY),
}


def parse_lease(arguments: list[bytes], limits: Limits) -> Command:
    """KV LEASE GRANT | KEEPALIVE | REVOKE | TTL | LIST | ATTACH | DETACH"""
    args = arguments[2:]
    parser = _PARSERS.get(args[0].upper())
    if parser is None:
        shown = args[0][:128].decode("utf-8", "replace")
        raise CommandError(f"ERR unknown subcommand '{shown}'. Try KV HELP.")
    parse, args_min, args_max = parser
    if not args_min <= len(args) <= args_max:
        name = args[0].decode().lower()
        raise CommandError(f"ERR wrong number of arguments for 'kv|lease|{name}' command")
    return parse(args, limits)


def parse_leased_set(arguments: list[bytes], limits: Limits) -> Command:
    """KV SET key value LEASE id [option of SET ...]"""
    _, _, key, value, arg, lease_arg, *options = arguments
    if arg.upper() != b"LEASE":
        raise CommandError(SYNTAX_ERROR)
    lease_id = parse_lease_id(lease_arg)
    opcode, *rest = parse_set([b"SET", key, value, *options], limits)
    if opcode == Opcode.SET:
        rest = [ValueCondition.ALWAYS, None, key, value, 0, None, None, b"set"]
    elif opcode == Opcode.SET_WITH:
        rest = [ValueCondition.ALWAYS, None, *rest]
    rest[0] = int(rest[0])
    return (int(Opcode.LEASE_SET), lease_id, limits.lease_keys_max, *rest)


def parse_lease_id(arg: bytes) -> int:
    """Parse a lease id, or raise `CommandError`."""
    lease_id = parse_integer(arg)
    if lease_id is None or not 1 <= lease_id <= LEASE_ID_MAX:
        raise CommandError(f"ERR lease id must be from 1 to {LEASE_ID_MAX}, got '{printable(arg)}'")
    return lease_id
