"""Executes commands under a savepoint, as `KvStore.apply` would, without recording history."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from raftkv.kv.apply import chunked_commands
from raftkv.kv.apply.batch_codec import DecodedBatch
from raftkv.kv.apply.growth import execute_within_limits
from raftkv.kv.catalog.opcodes import (
    INTERNAL_ERROR,
    MACHINE_ERRORS,
    Command,
    Opcode,
)
from raftkv.kv.commands.operation import Handler
from raftkv.kv.state.entries import Entry
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.savepoints import Savepoint

# A savepoint cannot undo these; they change no key.
IRREVERSIBLE: Final = (Opcode.COMPACT, Opcode.PART, Opcode.SCRIPT_PART)
# These reads need a history that is as new as the keys, and tentative changes are not in it. A
# range read would also copy them into the sorted key index, which no rollback restores.
NEEDS_HISTORY: Final = frozenset(map(int, (Opcode.KV_GET_AT, Opcode.KV_RANGE)))


def expire_due(keyspace: Keyspace, keys_max: int) -> None:
    """Remove expired keys, sessions and command chunks, as the start of an entry does."""
    keyspace.expire_due(keys_max)
    keyspace.system.sessions.expire_due(keyspace.lease_time_ms)
    keyspace.system.sessions.expired.clear()
    if keyspace.system.chunks:
        chunked_commands.discard_overdue(keyspace)


def execute(
    keyspace: Keyspace,
    handlers: Mapping[int, Handler],
    command: Command,
    report: Callable[[Command, Exception], None],
) -> object:
    """Execute one command and return its result; `report` receives unexpected exceptions.

    A command in `NEEDS_HISTORY` is skipped, and its result is None.
    """
    if command[0] in NEEDS_HISTORY:
        return None
    revision = keyspace.revision
    try:
        return execute_within_limits(keyspace, handlers[command[0]], command)
    except MACHINE_ERRORS:
        raise
    except Exception as error:
        keyspace.roll_back(revision)
        report(command, error)
        return INTERNAL_ERROR


def commands_up_to(
    keyspace: Keyspace,
    handlers: Mapping[int, Handler],
    batch: DecodedBatch,
    keys_max: int,
    revision: int,
) -> int | None:
    """Count the commands of a batch that precede the first change of a key after `revision`.

    Revoking a lease counts as a change: it hides its keys before their removal takes a revision.

    Args:
        keyspace: At or below `revision`; left unchanged.
        handlers: The command handlers, by opcode.
        batch: The next batch.
        keys_max: The number of expired keys that the batch removes first.
        revision: The last revision to include.

    Returns:
        None if the removal of expired keys, before the first command, already passes `revision`.
    """
    savepoint = Savepoint(keyspace, (batch.log_time_ms, batch.lease_time_ms, batch.seed))
    try:
        expire_due(keyspace, keys_max)
        if keyspace.revision > revision:
            return None
        for position, command in enumerate(batch.commands):
            savepoint.end_command()
            if command and command[0] in IRREVERSIBLE:
                continue
            key_count = keyspace.key_count() if keyspace.revision == revision else 0
            execute(keyspace, handlers, command, lambda _command, _error: None)
            if keyspace.revision > revision or (key_count and keyspace.key_count() < key_count):
                return position
        return len(batch.commands)
    finally:
        savepoint.roll_back()


class BatchStep(NamedTuple):
    """The state after one step of a batch.

    Attributes:
        has_flushed: Whether the step flushed any keys.
        entry: That of the observed key; None if it does not exist.
    """

    revision: int
    has_flushed: bool
    entry: Entry | None


def steps_of(
    keyspace: Keyspace,
    handlers: Mapping[int, Handler],
    batch: DecodedBatch,
    keys_max: int,
    key: bytes,
) -> list[BatchStep]:
    """Return the state after a batch has removed expired keys, and after each of its commands.

    `key` is the key to observe; the other arguments are those of `commands_up_to`.
    """
    savepoint = Savepoint(keyspace, (batch.log_time_ms, batch.lease_time_ms, batch.seed))
    try:
        expire_due(keyspace, keys_max)
        steps = [BatchStep(keyspace.revision, False, keyspace.find(key))]
        for command in batch.commands:
            savepoint.end_command()
            flush_count = keyspace.local.flush_count
            if command and command[0] not in IRREVERSIBLE:
                execute(keyspace, handlers, command, lambda _command, _error: None)
            has_changed = keyspace.revision > steps[-1].revision
            has_flushed = has_changed and keyspace.local.flush_count > flush_count
            steps.append(BatchStep(keyspace.revision, has_flushed, keyspace.find(key)))
        return steps
    finally:
        savepoint.roll_back()
