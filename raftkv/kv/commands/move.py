"""The commands that read and change the state of a live move; `apply.fence` enforces it."""

from __future__ import annotations

from typing import Final

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.catalog.arguments import Parser, integer_argument
from raftkv.kv.catalog.opcodes import OK, Command, Opcode
from raftkv.kv.commands.operation import NO_KEYS, Cost, Operation
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.system.move import ALL_DATABASES, Move

NOT_THE_MOVER: Final = "ERR another process has taken over the move, or the move has ended"
# Limit: the routes and the notes together.
MOVE_BYTES_MAX: Final = 256 * 1024
_TYPES: Final = [int, int, int, bytes, bytes]


def move_state(keyspace: Keyspace, command: Command) -> object:
    """Return the state of the move. Operands: 1 for only its routes, or else 0."""
    move = keyspace.system.move
    return move.routes if command[1] else list(move)


def set_move(keyspace: Keyspace, command: Command) -> object:
    """Replace the state of the move if it has the given number; return the state afterwards.

    Operands: number, token of the mover, fenced databases as bits, routes, notes.
    """
    if [type(one) for one in command[1:]] != _TYPES or not 0 <= command[3] <= ALL_DATABASES:
        raise TypeError("the logged state of a move is invalid")
    if command[1] == keyspace.system.move.number:
        keyspace.system.move = Move(command[1] + 1, *command[2:])
    return list(keyspace.system.move)


def check_mover(keyspace: Keyspace, command: Command) -> object:
    """Fail unless the move has this mover. Operands: token."""
    if not command[1] or command[1] != keyspace.system.move.mover:
        raise CommandError(NOT_THE_MOVER)
    return OK


def _parse_moveset(arguments: list[bytes], _limits: Limits) -> Command:
    """RAFT MOVESET number mover fenced routes notes"""
    number, mover, fenced = map(integer_argument, arguments[2:5])
    if not 0 <= fenced <= ALL_DATABASES:
        raise CommandError("ERR the fenced databases must be a mask of 16 bits")
    if sum(map(len, arguments[5:])) > MOVE_BYTES_MAX:
        raise CommandError(f"ERR the state of a move may have at most {MOVE_BYTES_MAX} bytes")
    return (int(Opcode.SET_MOVE), number, mover, fenced, *arguments[5:])


RAFT_PARSERS: Final[dict[bytes, Parser]] = {
    b"MOVESTATE": lambda _arguments, _limits: (int(Opcode.MOVE_STATE), 0),
    b"MOVEROUTE": lambda _arguments, _limits: (int(Opcode.MOVE_STATE), 1),
    b"MOVESET": _parse_moveset,
    b"MOVER": lambda arguments, _limits: (int(Opcode.MOVER), integer_argument(arguments[2])),
}
OPERATIONS: Final = {
    Opcode.MOVE_STATE: Operation(move_state, NO_KEYS, Cost.SMALL),
    Opcode.SET_MOVE: Operation(set_move, NO_KEYS, Cost.SMALL),
    Opcode.MOVER: Operation(check_mover, NO_KEYS, Cost.SMALL),
}
