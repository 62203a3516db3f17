"""Database handling for export and import: one client per database, and 0.2.0 key names.

Release 0.2.0 exported keys of databases 1 to 15 under their stored, prefixed names.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeAlias

from raftkv import Client
from raftkv.kv.catalog.databases import client_name, database_of, prefix_in
from raftkv.kv.catalog.key_specs import key_positions
from raftkv.migrate.redis_records import Command

# Returns the client of a database.
Clients: TypeAlias = Callable[[int], Client[bytes]]


def located_key(key: bytes, database: int) -> tuple[bytes, int]:
    """Return a key's name and database, decoding the database prefix of 0.2.0 exports."""
    return (key, database) if database else (client_name(key), database_of(prefix_in(key)))


def located_command(command: Command, database: int) -> tuple[Command, int]:
    """Apply `located_key` to a command's keys; a command that spans databases is unchanged."""
    if database or not any(map(prefix_in, command)):
        return command, database
    positions = set(key_positions(command))
    databases = {located_key(command[position], 0)[1] for position in positions}
    if len(databases) != 1:
        return command, 0
    args = (
        client_name(arg) if position in positions else arg for position, arg in enumerate(command)
    )
    return tuple(args), databases.pop()
