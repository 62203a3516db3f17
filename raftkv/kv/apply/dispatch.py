"""The table that maps every opcode in the log to its handler."""

from __future__ import annotations

from raftkv.kv.apply import (
    chunked_commands,
    exactly_once,
    forward_markers,
    gateway_sessions,
    transactions,
)
from raftkv.kv.apply.batch_codec import MALFORMED
from raftkv.kv.apply.event_recording import outermost, recording
from raftkv.kv.apply.registry import HANDLERS, SLICED_HANDLERS
from raftkv.kv.catalog.opcodes import SLICED_OPCODES, Command, Opcode
from raftkv.kv.commands.strings import Handler
from raftkv.kv.state.keyspace import Keyspace


def handler_table() -> dict[int, Handler]:
    by_opcode = (
        HANDLERS
        | transactions.HANDLERS
        | exactly_once.HANDLERS
        | gateway_sessions.HANDLERS
        | chunked_commands.HANDLERS
        | forward_markers.HANDLERS
    )
    table = {int(opcode): handler for opcode, handler in by_opcode.items()}
    table |= {int(opcode): _unsliced(opcode) for opcode in SLICED_OPCODES}
    table[MALFORMED[0]] = _fail_malformed
    table[int(Opcode.WHOLE)] = chunked_commands.whole_handler(table)
    return table


def recording_table() -> dict[int, Handler]:
    """Return the handlers for batches whose keyspace events are recorded."""
    table = recording(handler_table())
    table[int(Opcode.WHOLE)] = chunked_commands.whole_handler(table)
    return {opcode: outermost(handler) for opcode, handler in table.items()}


def _unsliced(opcode: Opcode) -> Handler:
    """Wrap an incremental (generator) read in a handler that runs it to completion."""
    start = SLICED_HANDLERS[opcode]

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
