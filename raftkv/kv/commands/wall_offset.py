"""The command with which the leader follows a correction of the wall clocks.

Wall time is log time plus `Keyspace.wall_offset_ms`. Stored times are log times, so a step changes
no key and takes no revision.
"""

from __future__ import annotations

from typing import Final

from raftkv.kv.catalog.opcodes import OK, Command, Opcode
from raftkv.kv.commands.operation import NO_KEYS, Cost, Operation
from raftkv.kv.state.keyspace import Keyspace

# Limit: about 9,000 years in either direction.
WALL_OFFSET_MS_MAX: Final = 1 << 48


def set_wall_offset(keyspace: Keyspace, command: Command) -> object:
    """Set the difference between wall time and log time.

    Operands: wall time minus log time, in ms.
    """
    _, offset_ms = command
    if type(offset_ms) is not int or abs(offset_ms) > WALL_OFFSET_MS_MAX:
        raise TypeError("the logged offset of wall time is not an integer within its limit")
    if offset_ms != keyspace.wall_offset_ms:
        keyspace.set_wall_offset(offset_ms, keyspace.log_time_ms)
    return OK


OPERATIONS: Final = {Opcode.SET_WALL_OFFSET: Operation(set_wall_offset, NO_KEYS, Cost.SMALL)}
