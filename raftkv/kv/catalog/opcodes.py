"""What the log may ask of the store: commands, results and their traits.

A command is the tuple `(opcode, *arguments)`; arguments are bytes, int or
None, never floats, so that every node decodes the same thing; `kv.apply.batch_codec` checks it. The
docstring of each handler gives the order of its fields.

Owns no state and executes nothing: `store` binds the opcodes of `catalog` to handlers.

Users: the parsers of `server`, `kv.apply.batch_codec`, `kv.store`.
"""

from __future__ import annotations

import enum
from typing import Any, Final, TypeAlias

import msgspec

from raftkv.errors import ProtocolError
from raftkv.kv.catalog.table import ROWS
from raftkv.kv.catalog.table import Opcode as Opcode

Command: TypeAlias = tuple[Any, ...]

# The simple string that most writes answer with.
OK: Final = "OK"


class ErrorReply(msgspec.Struct, frozen=True, gc=False):
    """A declared error of a command, as a result which is replicated like any other.

    Attributes:
        message: Whole text, starting with the code word (`ERR`, `WRONGTYPE`, ...).
    """

    message: str


INTERNAL_ERROR: Final = ErrorReply("ERR internal error")
# Answers a command whose change stays, but whose result could not be hashed or encoded.
RESULT_LOST: Final = ErrorReply("UNKNOWN the command was executed, but its result is lost")
OUT_OF_MEMORY: Final = "OOM command not allowed when used memory > 'maxmemory'."

# An error of the machine, or of the log itself, says nothing about the command: the
# node stops.
MACHINE_ERRORS: Final = (MemoryError, OSError, RecursionError, ProtocolError)


# Written by the leader itself, not for a client.
_OF_THE_LEADER: Final = frozenset(
    (
        *(Opcode.CHECKPOINT, Opcode.COMPACT, Opcode.LIMIT_DATASET, Opcode.SET_LEVEL),
        *(Opcode.PART, Opcode.WHOLE, Opcode.MARK),
    )
)
# No request becomes one of them any more.
_OF_OLD_LOGS: Final = frozenset((Opcode.EXPIRE_IF,))
# They grow only if a command inside them does.
_COMPOUND: Final = frozenset((Opcode.EXEC, Opcode.TXN, Opcode.ONCE, Opcode.EVAL))

# Commands that may change the store or, as the reads of leases, depend on the moment at
# which the log has them.
WRITE_OPCODES: Final = (
    _OF_THE_LEADER | _OF_OLD_LOGS | {Opcode[name] for row in ROWS for name in row.logged}
)

# Writes that are refused while the dataset exceeds its limit: those of Redis' flag
# `denyoom`, which may make it larger by more than a deadline. Nodes decide it when they
# apply the log, so it never changes for an opcode.
GROWING_OPCODES: Final = (
    frozenset(Opcode[name] for row in ROWS if "denyoom" in row.flags for name in row.logged)
    - _COMPOUND
)

# Commands that are about sessions, not about keys.
SESSION_OPCODES: Final = frozenset(
    (
        Opcode.ONCE,
        Opcode.OUTCOME,
        Opcode.SESSION_OPEN,
        Opcode.SESSION_KEEPALIVE,
        Opcode.SESSION_CLOSE,
        Opcode.SESSION_INFO,
        Opcode.SESSION_LIST,
    )
)

# Changes of users.
USER_OPCODES: Final = frozenset((Opcode.ACL_SETUSER, Opcode.ACL_DELUSER))

# Writes that `ONCE` takes: all of clients that are about keys.
ONCE_OPCODES: Final = WRITE_OPCODES - SESSION_OPCODES - USER_OPCODES - _OF_THE_LEADER

# Reads which look at many keys or changes and therefore run in slices, as of one moment.
SLICED_OPCODES: Final = frozenset(
    (Opcode.KEYS, Opcode.COUNTKEYSINSLOT, Opcode.KV_GET_AT, Opcode.KV_RANGE)
)


def is_write(command: Command) -> bool:
    """Whether the command may change the store and must go through the log."""
    return command[0] in WRITE_OPCODES


def is_sliced(command: Command) -> bool:
    """Whether the command is a read that should run in slices (`KvStore.sliced`)."""
    return command[0] in SLICED_OPCODES


class SetFlag(enum.IntFlag):
    """Fourth field of `Opcode.SET_WITH`; part of the log format."""

    NX = 1  # only if there is no such key
    XX = 2  # only if there is such a key
    KEEPTTL = 4
    GET = 8  # answer with the old value
    INTEGER = 16  # answer 1 or 0 (SETNX)


class ExpireFlag(enum.IntFlag):
    """Fifth field of `Opcode.EXPIRE`; part of the log format."""

    NX = 1  # only if the key has no deadline
    XX = 2  # only if the key has a deadline
    GT = 4  # only if later than the present deadline; none counts as infinite
    LT = 8  # only if earlier


class Extension(enum.IntEnum):
    """What `Opcode.EXPIRE_IF` does with the present deadline; part of the log format."""

    REPLACE = 0  # also where there is none
    REPLACE_PRESENT = 1  # only where there is one
    ADD = 2  # to one that is there


class CopyFlag(enum.IntFlag):
    """Fourth field of `Opcode.COPY`; part of the log format."""

    REPLACE = 1


class GetexFlag(enum.IntFlag):
    """Third field of `Opcode.GETEX`; part of the log format."""

    PERSIST = 1


class HashFlag(enum.IntFlag):
    """Third field of `Opcode.HSET`; part of the log format."""

    NX = 1  # only if there is no such field (HSETNX)
    OK = 2  # answer OK (HMSET)


class FieldFlag(enum.IntFlag):
    """Third field of `Opcode.HGETEX` and `HSETEX`; part of the log format."""

    PERSIST = 1
    KEEPTTL = 2
    FNX = 4  # only if none of the fields is there
    FXX = 8  # only if all of them are


class ListFlag(enum.IntFlag):
    """Fourth field of `Opcode.LIST_PUSH`; part of the log format."""

    XX = 1  # only if there is such a list


class ZaddFlag(enum.IntFlag):
    """Third field of `Opcode.ZADD`; part of the log format."""

    NX = 1  # only new members
    XX = 2  # only members that are there
    GT = 4  # only to a higher score
    LT = 8  # only to a lower score
    CH = 16  # answer with the number of changes
    INCR = 32  # add to the score, and answer with it


class SortFlag(enum.IntFlag):
    """Second field of `Opcode.SORT`; part of the log format."""

    DESCENDING = 1
    ALPHA = 2  # by bytes instead of by number


class RangeKind(enum.IntEnum):
    """What the bounds of a range of a sorted set are; part of the log format."""

    RANK = 0
    SCORE = 1
    NAME = 2


class RangeFlag(enum.IntFlag):
    """How a range of a sorted set is returned; part of the log format."""

    REVERSE = 1
    WITH_SCORES = 2


class TrimKind(enum.IntEnum):
    """What `Opcode.XADD` and `XTRIM` keep of a stream; part of the log format."""

    NONE = 0  # everything
    LENGTH = 1  # so many entries
    ID = 2  # those from an id on


class InfoKind(enum.IntEnum):
    """What `Opcode.XINFO` describes; part of the log format."""

    STREAM = 0
    GROUPS = 1
    CONSUMERS = 2
    NEWS = 3  # how many entries a group has not got; for those who wait
    LAST = 4  # the last id; likewise


class GeoFlag(enum.IntFlag):
    """What a search for places returns or stores; part of the log format."""

    WITH_DISTANCE = 1
    WITH_SCORE = 2
    WITH_PLACE = 4
    ANY = 8  # the first ones found, not the nearest
    DISTANCES = 16  # stored as scores


class Aggregate(enum.IntEnum):
    """What becomes of several scores of a member; part of the log format."""

    SUM = 0
    MIN = 1
    MAX = 2


class BitOperation(enum.IntEnum):
    """Second field of `Opcode.BITOP`; part of the log format."""

    AND = 0
    OR = 1
    XOR = 2
    NOT = 3


class BitfieldKind(enum.IntEnum):
    """What an operation of `Opcode.BITFIELD` does; part of the log format."""

    GET = 0
    SET = 1
    INCRBY = 2


class Overflow(enum.IntEnum):
    """What becomes of a number that does not fit its field; part of the log format."""

    WRAP = 0
    SAT = 1
    FAIL = 2


class AnswerKind(enum.IntEnum):
    """Second field of `Opcode.ANSWER`; part of the log format."""

    TEXT = 0  # a simple string
    BYTES = 1
    ERROR = 2


class ScriptKind(enum.IntEnum):
    """Second field of `Opcode.EVAL` and `EVAL_RO`, which are never in the log."""

    TEXT = 0
    DIGEST = 1
    LOAD = 2  # only compile it, and remember it
    FUNCTION = 3  # of a library, by its name
    LIBRARY = 4  # add a library
    LIBRARIES = 5  # add those of a payload


class CompareTarget(enum.IntEnum):
    """What a compare of `Opcode.TXN` looks at; part of the log format."""

    VALUE = 0
    EXISTS = 1
    CREATE_REVISION = 2
    MODIFY_REVISION = 3
    VERSION = 4


class Comparison(enum.IntEnum):
    """How a compare of `Opcode.TXN` compares; part of the log format."""

    EQUAL = 0
    NOT_EQUAL = 1
    LESS = 2
    GREATER = 3


class RangeReadFlag(enum.IntFlag):
    """Sixth field of `Opcode.KV_RANGE`; part of the log format."""

    KEYS_ONLY = 1
    COUNT = 2  # answer with the number of keys
    ONE_DATABASE = 4  # only keys of the database that the range starts in


class ValueCondition(enum.IntEnum):
    """When `SET_IF`, `DELEX` and `LEASE_SET` act; part of the log format."""

    ALWAYS = 0  # not SET_IF
    EQUAL = 1
    NOT_EQUAL = 2
