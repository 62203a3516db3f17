"""Database handling for export and import: one client per database, and 0.2.0 key names.

Release 0.2.0 exported keys of databases 1 to 15 under their stored, prefixed names.
"""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Callable
from functools import cache
from typing import TypeAlias

from raftkv import Client
from raftkv.cli.migrate.jsonl import Command
from raftkv.cli.options import Target
from raftkv.kv.catalog.databases import client_name, database_of, prefix_in
from raftkv.kv.catalog.key_specs import key_positions

# Returns the client of a database.
Clients: TypeAlias = Callable[[int], Client[bytes]]


def open_clients(target: Target, stack: contextlib.ExitStack, *, exactly_once: bool) -> Clients:
    """Open the client of database 0 now, and others when they are needed; `stack` closes them."""

    @cache
    def client_of(database: int) -> Client[bytes]:
        urls = tuple(f"redis://{address}/{database}" for address in target.addresses)
        chosen = dataclasses.replace(target, addresses=urls) if database else target
        return stack.enter_context(chosen.open(exactly_once=exactly_once))

    client_of(0)
    return client_of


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
