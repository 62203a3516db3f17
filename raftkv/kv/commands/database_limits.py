"""The command that sets the memory limit of a database; `apply.growth` enforces it."""

from __future__ import annotations

from typing import Final

from raftkv.config.cache_rules import SIZE
from raftkv.config.schema import Limits
from raftkv.config.units import parse_quantity
from raftkv.errors import CommandError
from raftkv.kv.catalog.arguments import SYNTAX_ERROR
from raftkv.kv.catalog.databases import DATABASES, parse_database
from raftkv.kv.catalog.opcodes import OK, Command, Opcode
from raftkv.kv.commands.operation import NO_KEYS, Cost, Operation
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.memory.memory_accounting import UNLIMITED, DatabaseLimit

_INVALID_SIZE: Final = "ERR the limit must be 0 for none, or from 1kb to 1024tb, such as 200mb"


def limit_database(keyspace: Keyspace, command: Command) -> object:
    """Set or return a database's limit. Operands: database; to set it, bytes or 0 for no limit."""
    database, dataset = command[1], keyspace.dataset
    if type(database) is not int or not 0 <= database < DATABASES:
        raise TypeError("the logged database is invalid")
    limits = dict(dataset.database_limits)
    old = limits.pop(database, None)
    if len(command) == 2:
        return 0 if old is None else old.bytes_max
    _, _, bytes_max = command
    if type(bytes_max) is not int or not 0 <= bytes_max < UNLIMITED:
        raise TypeError("the logged limit is not a non-negative integer")
    if bytes_max:
        # Consumers must be able to drain a database that is above its new limit.
        held = min(keyspace.database_sizes()[database], UNLIMITED if old is None else old.ceiling)
        limits[database] = DatabaseLimit(bytes_max, max(bytes_max, held))
    dataset.set_database_limits(limits)
    return OK


def parse_raft_dblimit(arguments: list[bytes], _limits: Limits) -> Command:
    """RAFT DBLIMIT db [size]"""
    if len(arguments) > 4:
        raise CommandError(SYNTAX_ERROR)
    database = parse_database(arguments[2])
    return (int(Opcode.LIMIT_DATABASE), database, *map(_parse_size, arguments[3:]))


def _parse_size(text: bytes) -> int:
    try:
        size = parse_quantity(text.decode(), SIZE.unit)
    except ValueError:
        raise CommandError(_INVALID_SIZE) from None
    if size and not SIZE.low <= size <= SIZE.high:
        raise CommandError(_INVALID_SIZE)
    return size


OPERATIONS: Final = {Opcode.LIMIT_DATABASE: Operation(limit_database, NO_KEYS, Cost.SMALL)}
