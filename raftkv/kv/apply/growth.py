"""The one rule for memory: whether a command may run, and whether it must be undone afterwards.

Apply, dry runs, sessions, chunked commands, transactions and scripts all ask this module, so they
agree. Only `hot_loops` compares sizes itself, to learn whether to ask.

`maxmemory` and the capacity refuse commands by their opcode, before they run. The ceiling lies
above the capacity, and goes by the bytes that a command, transaction or script has added in total.
So it holds for every command, and never refuses one that only reads or removes.

Consumers must add a little in order to free more, so they alone may exceed it by a fixed allowance.

The limit of a database works like the ceiling, on the bytes that were added to that database. Its
allowance also serves the commands that `maxmemory` lets pass, so that a key can still get its TTL.

The fence of a live move (`fence`) undoes commands in the same places.

These rules are part of the log format. Design: docs/adr/0085-memory-capacity.md.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from raftkv.errors import CommandError
from raftkv.kv.algorithms import persistent_list
from raftkv.kv.apply import fence
from raftkv.kv.catalog.opcodes import (
    DATABASE_FULL,
    GROWING_OPCODES,
    INDEX_OPCODES,
    OUT_OF_MEMORY,
    Command,
    ErrorReply,
    Opcode,
)
from raftkv.kv.commands.operation import Handler
from raftkv.kv.commands.streams.value import Stream
from raftkv.kv.guard import GUARD
from raftkv.kv.state.entries import VALUE, Entry
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.memory.entry_memory import WRITTEN_BYTES_FREE, AbortError
from raftkv.kv.state.memory.memory_accounting import consumer_ceiling

# A consumer of a stream keeps up if it has at most this many pending entries before it reads.
_PENDING_ENTRIES_MAX: Final = 100
_DELIVERIES: Final = frozenset(map(int, (Opcode.XREADGROUP, Opcode.XREADGROUP_CLAIM)))
# With these, a worker takes a job or finishes it.
_TAKING: Final = frozenset(
    (
        *(Opcode.LIST_POP, Opcode.LIST_POP_FIRST, Opcode.LMPOP, Opcode.LMOVE, Opcode.LREM),
        *(Opcode.ZPOP, Opcode.ZPOP_FIRST, Opcode.ZMPOP, Opcode.ZREM, Opcode.ZREMRANGE),
        *(Opcode.SPOP, Opcode.SREM, Opcode.XCLAIM, Opcode.XAUTOCLAIM),
        *(Opcode.XACK, Opcode.XACKDEL, Opcode.XDEL, Opcode.XDELEX),
    )
)
# These check the commands inside them; SCRIPTED was checked when its script ran.
_WRAPPERS: Final = frozenset(
    (Opcode.EXEC, Opcode.TXN, Opcode.ONCE, Opcode.WHOLE, Opcode.EVAL, Opcode.SCRIPTED)
)
# These add only what a pop has removed, and an element would be lost if they were refused.
_RETURNS: Final = frozenset((Opcode.POP_RETURN, Opcode.SESSION_RETURN))
_NEVER_REFUSED: Final = frozenset(map(int, _WRAPPERS | _RETURNS))
# Their results are not counted against the memory limit: they count those of their inner commands
# themselves, or return nothing that could be a copy.
_CHARGED_INSIDE: Final = frozenset(
    map(int, (Opcode.EXEC, Opcode.TXN, Opcode.SCRIPTED, Opcode.EVAL, Opcode.EVAL_RO))
)
# These change state that `Keyspace.roll_back` does not restore.
_NEVER_ABORTED: Final = frozenset(
    map(int, (Opcode.ONCE, Opcode.OUTCOME, Opcode.SESSION_FENCE, Opcode.WHOLE, *INDEX_OPCODES))
) | frozenset(map(int, _RETURNS))
_GROWING: Final = frozenset(map(int, GROWING_OPCODES))
# These get a database's allowance only together with a consumer.
_FILLING: Final = _GROWING | _DELIVERIES | {int(Opcode.MOVE), int(Opcode.SWAPDB)}


def execute_within_limits(keyspace: Keyspace, handler: Handler, command: Command) -> object:
    """Return a command's result or its error; a command that exceeds a limit is undone."""
    dataset = keyspace.dataset
    revision, used = keyspace.revision, dataset.used
    is_fenced = keyspace.system.move.fenced != 0
    is_limited = (is_fenced or dataset.database_limits) and command[0] not in _NEVER_REFUSED
    sizes = keyspace.database_sizes() if is_limited else None
    try:
        if used > dataset.bound or is_fenced:
            check_room(keyspace, command)
        is_tried = GUARD.is_active
        result = GUARD.run(handler, keyspace, command) if is_tried else handler(keyspace, command)
        if dataset.used > dataset.ceiling or (
            sizes is not None and (is_fenced or is_above_a_ceiling(keyspace))
        ):
            check_growth(keyspace, command, used, sizes)
        if keyspace.batch.usage.written > WRITTEN_BYTES_FREE:
            charge_result(keyspace, command, result)
    except AbortError as error:
        keyspace.roll_back(revision)
        return ErrorReply(error.message)
    except CommandError as error:
        return ErrorReply(error.message)
    return result


def limited_sizes(keyspace: Keyspace) -> list[int] | None:
    """Return the `sizes_before` of a command that starts now; None without limits and fences."""
    is_limited = keyspace.dataset.database_limits or keyspace.system.move.fenced
    return keyspace.database_sizes() if is_limited else None


def is_above_a_ceiling(keyspace: Keyspace) -> bool:
    """Whether the dataset is above its ceiling, or a database above its limit."""
    dataset, sizes = keyspace.dataset, keyspace.database_sizes()
    for database, limit in dataset.database_limits.items():
        if sizes[database] > limit.bytes_max:
            return True
    return dataset.used > dataset.ceiling


def is_full(keyspace: Keyspace) -> bool:
    """Whether commands that may add data are refused."""
    return keyspace.dataset.used > keyspace.dataset.bound


def may_grow(command: Command) -> bool:
    return command[0] in _GROWING


def lacks_room(keyspace: Keyspace, commands: Sequence[Command]) -> bool:
    """Whether commands that run together must be refused before the first one starts."""
    return is_full(keyspace) and any(may_grow(command) for command in commands)


def check_room(keyspace: Keyspace, command: Command) -> None:
    """Raise `CommandError` if a command must be refused before it starts."""
    if lacks_room(keyspace, (command,)):
        raise CommandError(OUT_OF_MEMORY)
    if error := fence.library_refusal(keyspace, (command,)):
        raise CommandError(error)


def charge_result(keyspace: Keyspace, command: Command, result: object) -> None:
    """Count a command's result against the limit of a log entry that has written much.

    Raises:
        AbortError: The entry's results are too large.
    """
    opcode, usage = command[0], keyspace.batch.usage
    if usage.written <= WRITTEN_BYTES_FREE or opcode in _CHARGED_INSIDE or opcode in _NEVER_ABORTED:
        return
    if keyspace.rules.limits_results:
        usage.charge_result(result)


def refusal(
    keyspace: Keyspace,
    commands: Sequence[Command],
    used_before: int,
    sizes_before: list[int] | None,
) -> str:
    """Return the error with which commands that have just run must be undone together, or ''.

    Args:
        keyspace: Holds their changes.
        commands: The commands.
        used_before: The size of the dataset when they started.
        sizes_before: The result of `limited_sizes` at that time.
    """
    if exceeds_ceiling(keyspace, commands, used_before):
        return OUT_OF_MEMORY
    if sizes_before is None:
        return ""
    if keyspace.system.move.fenced and (error := fence.refusal(keyspace, commands, sizes_before)):
        return error
    sizes = keyspace.database_sizes()
    for database, limit in keyspace.dataset.database_limits.items():
        size = sizes[database]
        if size <= limit.bytes_max or size <= sizes_before[database]:
            continue
        is_filling = any(command[0] in _FILLING for command in commands)
        if size > consumer_ceiling(limit.ceiling) or (
            is_filling and not _has_consumer(keyspace, commands)
        ):
            return f"{DATABASE_FULL} {database} would exceed its limit of {limit.bytes_max} bytes"
    return ""


def exceeds_ceiling(keyspace: Keyspace, commands: Sequence[Command], used_before: int) -> bool:
    """Whether commands that have just run have added too much to the dataset."""
    dataset = keyspace.dataset
    if dataset.used <= dataset.ceiling or dataset.used <= used_before:
        return False
    if dataset.used > consumer_ceiling(dataset.ceiling):
        return True
    return not _has_consumer(keyspace, commands)


def check_growth(
    keyspace: Keyspace, command: Command, used_before: int, sizes_before: list[int] | None
) -> None:
    """Check a command that has just run against the ceiling and the limits of the databases.

    Raises:
        AbortError: The command must be undone.
    """
    if command[0] not in _NEVER_REFUSED and (
        error := refusal(keyspace, (command,), used_before, sizes_before)
    ):
        raise AbortError(error)


def _has_consumer(keyspace: Keyspace, commands: Sequence[Command]) -> bool:
    """Whether a command takes work, other than for a consumer that does not acknowledge."""
    if any(command[0] in _TAKING for command in commands):
        return True
    reads = [command for command in commands if command[0] in _DELIVERIES]
    if not reads:
        return False
    before = keyspace.undo.entries_before()
    return any(_keeps_up(keyspace, read, before) for read in reads)


def _keeps_up(keyspace: Keyspace, read: Command, before: dict[bytes, Entry | None]) -> bool:
    """Whether the consumer of a read had few pending entries; `before` has the changed keys."""
    _, count, _, group, consumer, key_count = read[:6]
    for key in read[6 : 6 + key_count]:
        entry = keyspace.peek(key)
        if _pending_count(before.get(key, entry), group, consumer) > _PENDING_ENTRIES_MAX:
            return False
        # A transaction or script may have read several batches.
        if count and _pending_count(entry, group, consumer) > count + _PENDING_ENTRIES_MAX:
            return False
    return True


def _pending_count(entry: Entry | None, group_name: bytes, name: bytes) -> int:
    stream = None if entry is None else entry[VALUE]
    group = stream.groups.get(group_name) if isinstance(stream, Stream) else None
    consumer = None if group is None else group.consumers.get(name)
    return 0 if consumer is None else persistent_list.size_of(consumer.pending)
