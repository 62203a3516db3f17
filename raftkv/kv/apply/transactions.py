"""Transactions: EXEC, TXN and the logged effects of scripts.

A transaction is a single command that contains others, so it is atomic and isolated like any
command. Its conditions are evaluated at apply, on replicated state only. All its changes share one
revision; if it changes nothing, it takes none. A `CommandError` from an inner command becomes one
of its results. An unexpected exception rolls back the whole transaction, and so does exceeding the
limits in `entry_memory`.

An EXEC that `is_one_read` need not be logged: `read` executes it on the applied state.

Transactions do not nest. The layouts in the handlers' docstrings are part of the log format.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterator
from typing import Any, Final

import msgspec

from raftkv.errors import CommandError, ProtocolError
from raftkv.kv.apply.event_recording import RECORDING
from raftkv.kv.apply.fence import is_from_mover
from raftkv.kv.apply.growth import charge_result, lacks_room, limited_sizes, refusal
from raftkv.kv.apply.registry import HANDLERS
from raftkv.kv.catalog.opcodes import (
    CACHE_OPCODES,
    INDEX_OPCODES,
    OUT_OF_MEMORY,
    SESSION_OPCODES,
    SLICED_OPCODES,
    WRITE_OPCODES,
    AnswerKind,
    Command,
    CompareTarget,
    Comparison,
    ErrorReply,
    Opcode,
)
from raftkv.kv.commands.exec_reads import LISTING_OPCODES
from raftkv.kv.commands.operation import ALL_KEYS, NO_KEYS, Cost, Operation
from raftkv.kv.commands.strings import string_of
from raftkv.kv.guard import GUARD
from raftkv.kv.state.entries import CREATE_REVISION, MODIFY_REVISION, VERSION, Entry
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.memory.entry_memory import AbortError
from raftkv.kv.state.memory.memory_accounting import UNLIMITED
from raftkv.kv.state.system.sessions import unpack_result
from raftkv.types import NullArray

_COMPARISONS: Final[dict[int, Callable[[Any, Any], bool]]] = {
    Comparison.EQUAL: operator.eq,
    Comparison.NOT_EQUAL: operator.ne,
    Comparison.LESS: operator.lt,
    Comparison.GREATER: operator.gt,
}
# The entry field that each compare target reads.
_POSITIONS: Final[dict[int, int]] = {
    CompareTarget.CREATE_REVISION: CREATE_REVISION,
    CompareTarget.MODIFY_REVISION: MODIFY_REVISION,
    CompareTarget.VERSION: VERSION,
}
# The watch token of a missing key is this plus the revision at which it was missing.
MISSING_SINCE: Final = 1 << 62
ABORTED_PREFIX: Final = "EXECABORT Transaction discarded because of: "
_ABORTED: Final = ABORTED_PREFIX + OUT_OF_MEMORY
OVERSHOOT: Final = "OOM it would exceed 'maxmemory' by more than 64 MiB."
_EXEC: Final = int(Opcode.EXEC)
_LEASE_REVOKE: Final = int(Opcode.LEASE_REVOKE)
_SCRIPTED: Final = int(Opcode.SCRIPTED)
# The packed result of a script whose reply is not logged.
NO_REPLY: Final = msgspec.msgpack.encode(None)
_RESULT: Final = msgspec.msgpack.Decoder()
# Arguments per compare: key, target, comparison, operand.
_COMPARE_SIZE: Final = 4
_KNOWN_OPCODES: Final = frozenset(map(int, Opcode))
# Excluded: nested transactions, the leader's own commands, session commands, and commands that scan
# many keys, since thousands of those in one entry would stall every node.
_NEVER_INSIDE: Final = frozenset(
    (
        *(Opcode.EXEC, Opcode.TXN, Opcode.CHECKPOINT, Opcode.COMPACT, Opcode.LIMIT_DATASET),
        *(Opcode.SET_LEVEL, Opcode.CONFIGURE, Opcode.SCAN, *SLICED_OPCODES, *SESSION_OPCODES),
        *(Opcode.BACKUP_DONE, Opcode.EVICT, Opcode.LIMIT_MEMORY, *CACHE_OPCODES, *INDEX_OPCODES),
        *(Opcode.SET_WALL_OFFSET, Opcode.POP_TRACED, Opcode.POP_RETURN, Opcode.LIMIT_DATABASE),
        *(Opcode.MOVE_STATE, Opcode.SET_MOVE),
    )
)


def execute(keyspace: Keyspace, command: Command) -> object:
    """Execute a MULTI/EXEC transaction, unless a watched key has changed.

    Operands: number of watched keys, key, watch token, ..., commands.

    The commands are encoded as their count, followed by each one's length, opcode and arguments.
    """
    if _is_aborted(keyspace, command, keyspace.batch.revision_before):
        return NullArray()
    commands, _ = _commands_at(command, 2 + 2 * command[1])
    return _run_within_limits(keyspace, commands)


def is_one_read(command: Command) -> bool:
    """Whether a command is an EXEC that may bypass the log.

    One without commands and watched keys may not: that is how clients test whether writes commit.
    """
    if command[0] != _EXEC:
        return False
    position, end = 3 + 2 * command[1], len(command)
    while position < end:
        if command[position + 1] not in _READS:
            return False
        position += 1 + command[position]
    return end > 3


def read(keyspace: Keyspace, command: Command) -> object:
    """Execute an EXEC that `is_one_read`, between two log entries."""
    if _is_aborted(keyspace, command, keyspace.revision):
        return NullArray()
    results: list[object] = []
    position, end = 3 + 2 * command[1], len(command)
    while position < end:
        start = position + 1
        position = start + command[position]
        if command[start] not in _READS:
            raise TypeError("this transaction must go through the log")
        try:
            handler = keyspace.handlers[command[start]]
            results.append(GUARD.run(handler, keyspace, command[start:position]))
        except CommandError as error:
            results.append(ErrorReply(error.message))
    return results


def _is_aborted(keyspace: Keyspace, command: Command, readable: int) -> bool:
    """Whether a watched key has changed. WATCH has read no revision after `readable`."""
    for position in range(2, 2 + 2 * command[1], 2):
        if _has_changed(keyspace, command[position], command[position + 1], readable):
            return True
    return False


def _has_changed(keyspace: Keyspace, key: bytes, token: int, readable: int) -> bool:
    """Whether a key may have changed since `watch_tokens` or `revisions` returned `token`."""
    entry = keyspace.find(key)
    if token < MISSING_SINCE or not keyspace.rules.keeps_tombstones:
        return _modify_revision(entry) != token
    since = token - MISSING_SINCE
    return (
        entry is not None
        # No WATCH has read such a revision, and a dry run may number them differently.
        or since > readable
        or _modify_revision(keyspace.held(key)) > since
        or keyspace.tombstones.may_have_after(key, since)
    )


def execute_branch(keyspace: Keyspace, command: Command) -> object:
    """Execute KV TXN: run the first branch if all comparisons hold, otherwise the second.

    Operands: number of comparisons, then for each: key, CompareTarget, Comparison, value to compare
    with; then the commands of the first branch and of the second.

    The commands of each branch are encoded as in `execute`.
    """
    compares_end = 2 + _COMPARE_SIZE * command[1]
    chosen, end = _commands_at(command, compares_end)
    others, _ = _commands_at(command, end)
    holds = all(
        _holds(keyspace, *command[position : position + _COMPARE_SIZE])
        for position in range(2, compares_end, _COMPARE_SIZE)
    )
    results = _run_within_limits(keyspace, chosen if holds else others)
    return [int(holds), results, keyspace.revision]


def apply_script_effects(
    keyspace: Keyspace, command: Command, *, is_inside: bool = False
) -> object:
    """Apply the writes that the leader recorded when it ran a script.

    Operands: packed result in MessagePack, commands.

    The commands are encoded as in `execute`. The client gets the reply of the leader's run, so no
    limit may reject the writes here.
    """
    commands, _ = _commands_at(command, 2)
    GUARD.may_stop = False
    if not keyspace.rules.trusts_script_effects:
        _check_room(keyspace, commands)
    if not is_inside or not keyspace.rules.expires_once_per_transaction:
        # Expiry takes a revision, and a transaction has only one.
        _remove_expired(keyspace, commands)
    _run(keyspace, commands, None, UNLIMITED)
    return None if command[1] == NO_REPLY else unpack_result(_RESULT.decode(command[1]))[0]


def _apply_inner_effects(keyspace: Keyspace, command: Command) -> object:
    return apply_script_effects(keyspace, command, is_inside=True)


def revisions(keyspace: Keyspace, command: Command) -> object:
    """Return the modify revision of each key. Operands: key, ..."""
    return [_modify_revision(keyspace.find(key)) for key in command[1:]]


def watch_tokens(keyspace: Keyspace, command: Command) -> object:
    """Return what EXEC needs to tell whether each key has changed. Operands: key, ..."""
    missing = MISSING_SINCE + keyspace.revision
    return [_modify_revision(keyspace.find(key)) or missing for key in command[1:]]


def _modify_revision(entry: Entry | None) -> int:
    return 0 if entry is None else entry[MODIFY_REVISION]


def commands_inside(command: Command) -> list[Command]:
    """Return the commands inside a transaction (both branches of KV TXN) or a script's effects."""
    if command[0] == _SCRIPTED:
        return _commands_at(command, 2)[0]
    if command[0] == _EXEC:
        return _commands_at(command, 2 + 2 * command[1])[0]
    chosen, end = _commands_at(command, 2 + _COMPARE_SIZE * command[1])
    return chosen + _commands_at(command, end)[0]


def with_commands(command: Command, commands: list[Command]) -> Command:
    """Return an EXEC with the same watched keys and other commands."""
    fields = [*command[: 2 + 2 * command[1]], len(commands)]
    for one in commands:
        fields += (len(one), *one)
    return tuple(fields)


def compared_keys(command: Command) -> Command:
    """Return the keys in the conditions of KV TXN, or those that EXEC watches."""
    if command[0] == _EXEC:
        return command[2 : 2 + 2 * command[1] : 2]
    return command[2 : 2 + _COMPARE_SIZE * command[1] : _COMPARE_SIZE]


def _commands_at(command: Command, position: int) -> tuple[list[Command], int]:
    """Return the commands encoded at `position`, and the position after them."""
    commands: list[Command] = []
    count, end = command[position], len(command)
    position += 1
    for _ in range(count):
        start = position + 1
        length: int = command[position]
        position = start + length
        if not start < position <= end:
            raise TypeError("a command inside a transaction is cut off")
        commands.append(command[start:position])
    return commands, position


def _holds(keyspace: Keyspace, key: bytes, target: int, comparison: int, operand: Any) -> bool:
    """Evaluate one TXN condition. A missing key has no value; its revisions and version are 0."""
    entry = keyspace.find(key)
    compare = _COMPARISONS[comparison]
    if target == CompareTarget.VALUE:
        value = string_of(entry)
        return value is not None and compare(value, operand)
    if target == CompareTarget.EXISTS:
        return compare(int(entry is not None), operand)
    position = _POSITIONS[target]
    return compare(0 if entry is None else entry[position], operand)


def _check_room(keyspace: Keyspace, commands: list[Command]) -> None:
    """Raise `CommandError` if the dataset is at `maxmemory` and a command may add data."""
    if lacks_room(keyspace, commands):
        raise CommandError(_ABORTED)


def _run_within_limits(keyspace: Keyspace, commands: list[Command]) -> list[object]:
    """Execute the commands of a client's transaction and return their results.

    Raises:
        CommandError: They need too much memory, or a move keeps them out; nothing has changed.
    """
    GUARD.may_stop = False
    passes_fence = is_from_mover(keyspace, commands)
    _check_room(keyspace, commands)
    results: list[object] = []
    revision, scripts, users = keyspace.revision, keyspace.system.scripts, keyspace.system.users
    random_state = keyspace.batch.random_state
    # Do this before computing the limit: a dry run holds more expired keys, and must not gain room
    # from them.
    _remove_expired(keyspace, commands)
    dataset = keyspace.dataset
    used, sizes = dataset.used, limited_sizes(keyspace)
    bytes_max = _dataset_limit(keyspace, commands) if dataset.limit else UNLIMITED
    try:
        keyspace.batch.passes_fence = passes_fence
        _run(keyspace, commands, results, bytes_max)
        if (sizes is not None or dataset.used > dataset.ceiling) and not _had_dry_run(commands):
            if why := refusal(keyspace, [*commands, *keyspace.batch.script_effects], used, sizes):
                raise AbortError(why)
    except AbortError as error:
        keyspace.roll_back(revision)
        keyspace.system.scripts, keyspace.system.users, keyspace.batch.random_state = (
            scripts,
            users,
            random_state,
        )
        raise CommandError(ABORTED_PREFIX + error.message) from None
    finally:
        keyspace.batch.passes_fence = False
    return results


def _had_dry_run(commands: list[Command]) -> bool:
    """Whether a transaction holds the effects of scripts, so its limits were already enforced."""
    return any(command[0] == _SCRIPTED for command in commands)


def _dataset_limit(keyspace: Keyspace, commands: list[Command]) -> int:
    """Return the dataset size above which a client's transaction is aborted."""
    if not keyspace.rules.limits_overshoot or _had_dry_run(commands):
        return UNLIMITED
    return keyspace.dataset.overshoot_limit()


def _run(
    keyspace: Keyspace, commands: list[Command], results: list[object] | None, bytes_max: int
) -> None:
    """Execute commands under one revision. Call `_remove_expired` first.

    Args:
        keyspace: The keyspace.
        commands: The commands.
        results: Receives their results. If None, no memory limit applies.
        bytes_max: The size that the dataset may reach.

    Raises:
        AbortError: A memory limit was exceeded.
    """
    names: frozenset[bytes] | None = None
    before, usage = keyspace.revision, keyspace.batch.usage
    written, changed, is_tried = usage.written, False, GUARD.is_active
    handlers = keyspace.handlers if keyspace.local.events is None else RECORDING
    for command in commands:
        opcode = command[0]
        if opcode not in _INSIDE:
            raise _opcode_error(opcode)
        try:
            handler = _apply_inner_effects if opcode == _SCRIPTED else handlers[opcode]
            result = (
                GUARD.run(handler, keyspace, command) if is_tried else handler(keyspace, command)
            )
        except AbortError:
            raise
        except CommandError as error:
            result = ErrorReply(error.message)
        if results is not None:
            if usage.written or keyspace.dataset.used > bytes_max:
                if keyspace.dataset.used + usage.flushed_since(written) > bytes_max:
                    raise AbortError(OVERSHOOT)
                charge_result(keyspace, command, result)
            results.append(result)
        if opcode == _LEASE_REVOKE:
            if names is None:
                names = frozenset(_names(commands))
            if _remove_revoked(keyspace, command[1], names):
                keyspace.revision = before + 1
        if keyspace.revision != before:
            # Reset it, so that every command takes the same next revision.
            keyspace.revision = before
            changed = True
    if changed:
        keyspace.revision = before + 1


def _remove_expired(keyspace: Keyspace, commands: list[Command]) -> None:
    """Remove expired keys before a transaction starts, under revisions of their own.

    Removes every expired key that the commands name, and one more per command, because each may
    create a deadline and expired keys must not pile up. The effects of scripts count as commands.
    """
    if not commands or not keyspace.has_due():
        return
    count = len(commands)
    if keyspace.rules.expires_once_per_transaction:
        count += sum(command[2] for command in commands if command[0] == _SCRIPTED)
    keyspace.expire_due(count)
    if keyspace.has_due():
        for name in _names(commands):
            keyspace.find_for_write(name)


def _remove_revoked(keyspace: Keyspace, lease_id: int, names: frozenset[bytes]) -> bool:
    """Delete the keys in `names` that were bound to a lease which this transaction revoked.

    They get no revision of their own, because a later command may create them again. If the lease
    had ended before the transaction, these keys are already gone.

    Returns:
        Whether any key was deleted.
    """
    if keyspace.leases.find(lease_id, keyspace.lease_time_ms) is not None:
        return False  # The user was not allowed to revoke it.
    # The intersection costs only the smaller set; a transaction may revoke thousands of leases.
    lost = keyspace.leases.keys_of(lease_id) & names
    for name in sorted(lost):
        keyspace.remove(name)
        if keyspace.local.events is not None:
            keyspace.local.events.add("x", b"expired", name)
    return bool(lost)


def _names(commands: list[Command]) -> Iterator[bytes]:
    """Yield every argument that could be a key."""
    for command in commands:
        yield from [arg for arg in command[1:] if type(arg) is bytes]


def _opcode_error(opcode: object) -> Exception:
    """Return the exception for an opcode that is not allowed in a transaction."""
    if isinstance(opcode, int) and opcode in _KNOWN_OPCODES:
        return TypeError("this command is not allowed in a transaction")
    return ProtocolError(f"opcode {opcode!r} is not known to this version")


def _answer(_keyspace: Keyspace, command: Command) -> object:
    """Return a precomputed result from inside a transaction. Operands: AnswerKind, reply text."""
    _, kind, text = command
    if kind == AnswerKind.ERROR:
        raise CommandError(text.decode("utf-8", "replace"))
    return text if kind == AnswerKind.BYTES else text.decode("utf-8", "replace")


OPERATIONS: Final = {
    Opcode.EXEC: Operation(execute, NO_KEYS),
    Opcode.TXN: Operation(execute_branch, NO_KEYS),
    Opcode.SCRIPTED: Operation(apply_script_effects, NO_KEYS),
    Opcode.REVISIONS: Operation(revisions, ALL_KEYS, Cost.SMALL),
    Opcode.WATCH_TOKENS: Operation(watch_tokens, ALL_KEYS, Cost.SMALL),
    Opcode.ANSWER: Operation(_answer, NO_KEYS, Cost.SMALL),
}
# Everything that another command may wrap.
WRAPPABLE: Final = frozenset(map(int, (*HANDLERS, *OPERATIONS)))
_INSIDE: Final = WRAPPABLE - _NEVER_INSIDE
# Scripts need a dry run, and the limits on KEYS and SCAN are those of a log entry.
_NEED_AN_ENTRY: Final = WRITE_OPCODES | LISTING_OPCODES | {Opcode.EVAL_RO}
_READS: Final = _INSIDE - _NEED_AN_ENTRY
