"""Databases in an export or import: a client for each, and the names in files of release 0.2.0.

That release wrote keys of databases 1 to 15 under their stored names, with the prefix.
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
from raftkv.kv.catalog.key_specs import key_places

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
    """Return the name and database of a key that a file has in `database`."""
    return (key, database) if database else (client_name(key), database_of(prefix_in(key)))


def located_command(command: Command, database: int) -> tuple[Command, int]:
    """Do the same for a command. One with keys of several databases is left for the server."""
    if database or not any(map(prefix_in, command)):
        return command, database
    places = set(key_places(command))
    databases = {located_key(command[place], 0)[1] for place in places}
    if len(databases) != 1:
        return command, 0
    words = (client_name(word) if place in places else word for place, word in enumerate(command))
    return tuple(words), databases.pop()
