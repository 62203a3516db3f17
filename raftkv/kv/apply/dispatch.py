"""The table that maps every opcode in the log to its declaration and its handler."""

from __future__ import annotations

from typing import Final

from raftkv.kv.apply import (
    chunked_commands,
    exactly_once,
    forward_markers,
    gateway_sessions,
    registry,
    returned_pops,
    transactions,
)
from raftkv.kv.apply.batch_codec import MALFORMED
from raftkv.kv.catalog.opcodes import SLICED_OPCODES, Command, Opcode
from raftkv.kv.commands.operation import Cost, Handler, Operation
from raftkv.kv.state.keyspace import Keyspace

_WRAPPERS: Final = (
    transactions,
    exactly_once,
    gateway_sessions,
    chunked_commands,
    forward_markers,
    returned_pops,
)
OPERATIONS: Final[dict[int, Operation]] = {
    int(opcode): one for part in (registry, *_WRAPPERS) for opcode, one in part.OPERATIONS.items()
}


def opcodes_with(cost: Cost) -> frozenset[int]:
    return frozenset(opcode for opcode, one in OPERATIONS.items() if cost in one.cost)


def handler_table() -> dict[int, Handler]:
    """Return today's handlers; `kv.old` has those of earlier cluster versions."""
    table = {opcode: one.handler for opcode, one in OPERATIONS.items()}
    table |= {int(opcode): _unsliced(opcode) for opcode in SLICED_OPCODES}
    table[MALFORMED[0]] = _fail_malformed
    return table


def _unsliced(opcode: Opcode) -> Handler:
    """Wrap an incremental (generator) read in a handler that runs it to completion."""
    start = registry.SLICED_HANDLERS[opcode]

    def run(keyspace: Keyspace, command: Command) -> object:
        steps = start(keyspace, command)
        while True:
            try:
                next(steps)
            except StopIteration as stop:
                return stop.value

    return run


def _fail_malformed(_keyspace: Keyspace, _command: Command) -> object:
    raise TypeError("a logged command has an argument of an invalid type")
