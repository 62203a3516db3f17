"""The fence of a live move: whether commands have changed a database that only the mover may write.

`growth` asks this wherever it may undo a command. The fence goes by what was changed, so it holds
for every command, and lets expiry and writes without an effect pass.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from raftkv.kv.catalog.databases import database_of, prefix_in
from raftkv.kv.catalog.opcodes import FENCED_DATABASE, INDEX_OPCODES, Command, Opcode
from raftkv.kv.commands.move import check_mover
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.system.move import ALL_DATABASES

_MOVER: Final = int(Opcode.MOVER)
_LIBRARY_WRITES: Final = frozenset(
    map(int, (Opcode.FUNCTION_LOAD, Opcode.FUNCTION_DELETE, Opcode.FUNCTION_FLUSH))
)


def is_from_mover(keyspace: Keyspace, commands: Sequence[Command]) -> bool:
    """Whether a transaction begins with RAFT MOVER; raises `CommandError` for a wrong token."""
    return bool(commands and commands[0][0] == _MOVER and check_mover(keyspace, commands[0]))


def library_refusal(keyspace: Keyspace, commands: Sequence[Command]) -> str:
    """Return the error for a change of functions, which move with all databases; or ''."""
    is_fenced = keyspace.system.move.fenced == ALL_DATABASES
    return _error(0) if is_fenced and any(one[0] in _LIBRARY_WRITES for one in commands) else ""


def refusal(keyspace: Keyspace, commands: Sequence[Command], sizes_before: list[int]) -> str:
    """Return the error with which commands that have just run must be undone together, or ''."""
    # Indexes are not fenced, because no transaction can change them.
    if keyspace.batch.passes_fence or not commands or commands[0][0] in INDEX_OPCODES:
        return ""
    fenced = keyspace.system.move.fenced
    for key, _, expiry, _ in keyspace.undo.records:
        if key is None:
            sizes = keyspace.database_sizes()
            changed = [one for one, size in enumerate(sizes_before) if size and not sizes[one]]
        else:
            changed = [] if expiry else [database_of(key) if prefix_in(key) else 0]
        for database in changed:
            if fenced >> database & 1:
                return _error(database)
    return library_refusal(keyspace, commands)


def _error(database: int) -> str:
    return f"{FENCED_DATABASE} {database} takes no writes, because Redis serves it during a move"
