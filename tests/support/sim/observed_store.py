"""Lets a checker see the commands that its own store applies."""

from __future__ import annotations

from collections.abc import Callable, Container

from raftkv.kv.apply.chunked_commands import assembled
from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.commands.operation import Handler
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.store import KvStore

Observer = Callable[[Handler, Keyspace, Command], object]


def observe(store: KvStore, opcodes: Container[int], observer: Observer) -> None:
    """Have `observer` call the handler of each such command, also of one that came in chunks.

    It does not see the commands inside transactions and sessions.
    """

    def execute(keyspace: Keyspace, command: Command) -> object:
        def handler(_keyspace: Keyspace, _command: Command) -> object:
            return keyspace.handlers[command[0]](keyspace, command)

        seen = assembled(keyspace.system.chunks, command) if command[0] == Opcode.WHOLE else command
        if seen is None or seen[0] not in opcodes:
            return handler(keyspace, command)
        return observer(handler, keyspace, seen)

    store._handlers = dict.fromkeys(store._handlers, execute)
