"""The command with which backup tools report their progress.

Invariants: a recorded time never decreases, and is never after log time. No key changes, so a
report takes no revision.
"""

from __future__ import annotations

from typing import Final

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.catalog.arguments import SYNTAX_ERROR
from raftkv.kv.catalog.opcodes import OK, Command, Opcode
from raftkv.kv.commands.operation import NO_KEYS, Cost, Operation
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.system.backup_times import BackupKind, BackupTimes

_KINDS: Final = {kind.name.encode(): int(kind) for kind in BackupKind}
_DIGITS_MAX: Final = 18


def backup_done(keyspace: Keyspace, command: Command) -> object:
    """Record a backup tool's report.

    Operands: 0 for a backup or 1 for the archive, log time up to which it is complete.
    """
    _, kind, time_ms = command
    if type(time_ms) is not int:
        raise TypeError("the logged time of a backup is not an integer")
    position, times = BackupKind(kind), list(keyspace.system.backup_times)
    # The time is some node's estimate, which may be a little ahead of the leader's.
    times[position] = max(times[position], min(time_ms, keyspace.log_time_ms))
    keyspace.system.backup_times = BackupTimes(*times)
    return OK


def parse_backup_done(arguments: list[bytes], _limits: Limits) -> Command:
    """RAFT BACKUP DONE BACKUP|ARCHIVE time_ms"""
    match [arg.upper() for arg in arguments[2:]]:
        case [b"DONE", kind, time_ms] if kind in _KINDS:
            if not time_ms.isdigit() or len(time_ms) > _DIGITS_MAX:
                raise CommandError("ERR the time must be a Unix time in milliseconds")
            return (int(Opcode.BACKUP_DONE), _KINDS[kind], int(time_ms))
    raise CommandError(SYNTAX_ERROR)


OPERATIONS: Final = {Opcode.BACKUP_DONE: Operation(backup_done, NO_KEYS, Cost.SMALL)}
