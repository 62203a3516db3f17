"""The declaration of an opcode, which each family lists in `OPERATIONS` beside its handlers.

Positions are indexes into the command tuple, so 1 is the first operand.
"""

from __future__ import annotations

import enum
from collections.abc import Callable
from typing import Final, NamedTuple

from raftkv.kv.catalog.opcodes import Command
from raftkv.kv.commands.events import EventRule
from raftkv.kv.state.keyspace import Keyspace

type Handler = Callable[[Keyspace, Command], object]


class Keys(NamedTuple):
    """Which operands are keys. A transaction or another wrapper declares none."""

    first: int = 1
    last: int = 0  # -1 is the last operand
    step: int = 1
    count_at: int = 0  # the position of a count, which that many further keys follow

    def of(self, command: Command) -> tuple[bytes, ...]:
        keys = command[self.first : self.last + 1 or None : self.step]
        start = self.count_at + 1
        return keys + command[start : start + command[self.count_at]] if self.count_at else keys


NO_KEYS: Final = Keys()
ONE_KEY: Final = Keys(1, 1)
TWO_KEYS: Final = Keys(1, 2)
ALL_KEYS: Final = Keys(1, -1)


class Cost(enum.Flag):
    """What bounds the work of a command; `kv.apply.small_commands` acts on it."""

    UNKNOWN = 0  # always safe, but slower: the leader tries the command before it logs it
    SMALL = 1  # bounded by the size of the request, or of what the command removes
    PLAIN = SMALL | 2  # and its reply is short, so a follower forwards many at once
    LINEAR = 4  # at most proportional to the value of its first key
    LINEAR_IN_BYTES = LINEAR | 8  # visits few elements, which may be long
    TRIM = SMALL | LINEAR  # linear in a transaction, whose rollback restores what it removed
    MAP = 16  # in addition: may copy, split or merge a leaf of a persistent map
    MOVE = 32  # in addition: may add its value to another key


class Operation(NamedTuple):
    """How the store executes an opcode."""

    handler: Handler  # a generator function for `SLICED_OPCODES`
    keys: Keys
    cost: Cost = Cost.UNKNOWN
    events: EventRule | None = None  # gets one effect for each of `keys`
    limit_at: int = 0  # the position of a COUNT; if that is low, the command is small or linear
