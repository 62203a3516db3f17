"""Finds the commands of a batch that depend on the MVCC history.

Such a command sees the history trimmed to its limits, also in the middle of a batch.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from raftkv.kv.catalog.opcodes import Command, Opcode

_COMPOUND: Final = frozenset(map(int, (Opcode.EXEC, Opcode.TXN, Opcode.ONCE, Opcode.SCRIPTED)))
# Commands that read the history or change its bounds, or may contain one that does.
_READS_HISTORY: Final = frozenset(
    map(int, (Opcode.COMPACT, Opcode.HISTORY, Opcode.KV_GET_AT, Opcode.KV_RANGE, Opcode.WHOLE))
)


def after_last_history_read(commands: Sequence[Command]) -> int:
    """Return the position after the batch's last command that depends on the MVCC history.

    An argument that happens to equal such an opcode counts too, which errs on the safe side.
    """
    for position in range(len(commands), 0, -1):
        command = commands[position - 1]
        fields = command if command and command[0] in _COMPOUND else command[:1]
        if any(type(field) is int and field in _READS_HISTORY for field in fields):
            return position
    return 0
