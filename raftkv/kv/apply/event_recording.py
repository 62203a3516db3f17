"""Runs command handlers so that they queue keyspace events.

The two tables here stand in for the store's handlers only while `keyspace.local.events` is set.
Commands therefore pay nothing while notifications are off.

Invariant: recording changes neither state nor results, not even if a rule fails, because other
nodes apply the same entry without it.
"""

from __future__ import annotations

from typing import Final

from raftkv.kv.apply.batch_codec import MALFORMED
from raftkv.kv.apply.registry import OPERATIONS
from raftkv.kv.catalog.opcodes import MACHINE_ERRORS, Command, Opcode
from raftkv.kv.commands.events import Effect, EventRule
from raftkv.kv.commands.operation import Handler, Keys
from raftkv.kv.state.history.history import BEFORE
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.local.event_queue import EventQueue

_EVENT_RULES: Final[dict[int, tuple[Keys, EventRule]]] = {
    int(opcode): (one.keys, one.events)
    for opcode, one in OPERATIONS.items()
    if one.events is not None
}


def _record_outermost(keyspace: Keyspace, command: Command) -> object:
    """Execute a top-level command, so that a rollback drops only that command's events."""
    assert keyspace.local.events is not None
    keyspace.local.events.begin_command()
    return _record(keyspace, command)


def record_set_run(keyspace: Keyspace, queue: EventQueue, count: int) -> None:
    """Queue keyspace events for the `count` SET commands that the fast path has just executed."""
    for change in keyspace.history.changes_after(keyspace.revision - count, count):
        if change[BEFORE] is None:
            queue.add("n", b"new", change[2])
        queue.add("$", b"set", change[2])


def _record(keyspace: Keyspace, command: Command) -> object:
    handler, declaration = keyspace.handlers[command[0]], _EVENT_RULES.get(command[0])
    if declaration is None:
        return handler(keyspace, command)
    declared, rule = declaration
    queue = keyspace.local.events
    assert queue is not None
    try:
        keys = declared.of(command)
        before = list(map(keyspace.peek, keys))
    except TypeError, IndexError:
        # The command is malformed, and must fail as it does on the other nodes.
        return handler(keyspace, command)
    result = handler(keyspace, command)
    try:
        effects = list(map(Effect, keys, before, map(keyspace.peek, keys), strict=False))
        for event in rule(command, result, effects):
            queue.add(*event)
    except MACHINE_ERRORS:
        raise
    except Exception as error:
        queue.fail(error)
    return result


_OPCODES: Final = (*map(int, Opcode), MALFORMED[0])
# For commands inside others, and for the commands of a batch.
RECORDING: Final[dict[int, Handler]] = dict.fromkeys(_OPCODES, _record)
RECORDING_OUTERMOST: Final[dict[int, Handler]] = dict.fromkeys(_OPCODES, _record_outermost)
