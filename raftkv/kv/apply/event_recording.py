"""Wraps command handlers so that they queue keyspace events.

Each table of handlers has a wrapped copy, which is used only while `keyspace.local.events` is
set. Commands therefore pay nothing while notifications are off.

Invariant: recording changes neither state nor results, not even if a rule fails, because other
nodes apply the same entry without it.
"""

from __future__ import annotations

from collections.abc import Mapping

from raftkv.kv.apply.registry import OPERATIONS
from raftkv.kv.catalog.opcodes import MACHINE_ERRORS, Command
from raftkv.kv.commands.events import Effect, EventRule
from raftkv.kv.commands.operation import Handler, Keys
from raftkv.kv.state.history.history import BEFORE
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.local.event_queue import EventQueue


def recording(handlers: Mapping[int, Handler]) -> dict[int, Handler]:
    """Return a copy of the handler table whose handlers also queue keyspace events."""
    return dict(handlers) | {
        int(opcode): _recording(handlers[opcode], one.keys, one.events)
        for opcode, one in OPERATIONS.items()
        if one.events is not None and opcode in handlers
    }


def outermost(handler: Handler) -> Handler:
    """Wrap a top-level command's handler, so that a rollback drops only that command's events."""

    def run(keyspace: Keyspace, command: Command) -> object:
        assert keyspace.local.events is not None
        keyspace.local.events.begin_command()
        return handler(keyspace, command)

    return run


def record_set_run(keyspace: Keyspace, queue: EventQueue, count: int) -> None:
    """Queue keyspace events for the `count` SET commands that the fast path has just executed."""
    for change in keyspace.history.changes_after(keyspace.revision - count, count):
        if change[BEFORE] is None:
            queue.add("n", b"new", change[2])
        queue.add("$", b"set", change[2])


def _recording(handler: Handler, declared: Keys, rule: EventRule) -> Handler:
    def run(keyspace: Keyspace, command: Command) -> object:
        queue = keyspace.local.events
        assert queue is not None
        try:
            keys = declared.of(command)
            before = list(map(keyspace.peek, keys))
        except (TypeError, IndexError):
            # The command is malformed, and must fail as it does on the other nodes.
            return handler(keyspace, command)
        result = handler(keyspace, command)
        try:
            effects = list(map(Effect, keys, before, map(keyspace.peek, keys)))
            for event in rule(command, result, effects):
                queue.add(*event)
        except MACHINE_ERRORS:
            raise
        except Exception as error:
            queue.fail(error)
        return result

    return run
