"""Command and result types, sets of opcodes, and the enums used as operands.

A command is the tuple `(opcode, *operands)`. Operands are bytes, int or None, never floats, so that
every node decodes the same values; `kv.apply.batch_codec` enforces this. Each handler's docstring
lists its operands. "Field" positions below count the opcode as the first.
"""

from __future__ import annotations

import enum
from typing import Any, Final

import msgspec

from raftkv.errors import ProtocolError
from raftkv.kv.catalog.table import ROWS
from raftkv.kv.catalog.table import Opcode as Opcode

type Command = tuple[Any, ...]

# The simple string that most writes return.
OK: Final = "OK"


class ErrorReply(msgspec.Struct, frozen=True, gc=False):
    """An expected error of a command, as a result that is replicated like any other.

    Attributes:
        message: The full text, starting with the error code (`ERR`, `WRONGTYPE`, ...).
    """

    message: str


INTERNAL_ERROR: Final = ErrorReply("ERR internal error")
# The reply to a command that took effect, but whose result could not be hashed or encoded.
RESULT_LOST: Final = ErrorReply("UNKNOWN the command was executed, but its result is lost")
OUT_OF_MEMORY: Final = "OOM command not allowed when used memory > 'maxmemory'."
# The start of the error at the limit of a database.
DATABASE_FULL: Final = "OOM command not allowed: database"
# The start of the error for a database that a live move has fenced.
FENCED_DATABASE: Final = "READONLY database"

# Failures of the machine or of the log itself. The command is not at fault, so the node stops.
MACHINE_ERRORS: Final = (MemoryError, OSError, RecursionError, ProtocolError)


# Proposed by a node itself, not by a client.
_LEADER_OPCODES: Final = frozenset(
    (
        *(Opcode.CHECKPOINT, Opcode.COMPACT, Opcode.LIMIT_DATASET, Opcode.SET_LEVEL),
        *(Opcode.PART, Opcode.WHOLE, Opcode.MARK, Opcode.BACKUP_DONE, Opcode.SESSION_FENCE),
        *(Opcode.CACHE_SEED, Opcode.CACHE_FULL, Opcode.EVICT, Opcode.LIMIT_MEMORY),
        *(Opcode.SCRIPT_PART, Opcode.FT_DELETE, Opcode.SET_WALL_OFFSET),
        *(Opcode.POP_TRACED, Opcode.POP_RETURN),
    )
)
# Found only in old logs: no request is parsed into these any more.
_LEGACY_OPCODES: Final = frozenset((Opcode.EXPIRE_IF,))
# These grow the dataset only if a command inside them does.
_COMPOUND: Final = frozenset((Opcode.EXEC, Opcode.TXN, Opcode.ONCE, Opcode.EVAL))

# Commands that go through the log: they may change the store or, like messages and reads of leases,
# depend on their position in the log.
WRITE_OPCODES: Final = (
    _LEADER_OPCODES
    | _LEGACY_OPCODES
    | {Opcode.PUBLISH}
    | {Opcode[name] for row in ROWS for name in row.logged}
)

# Writes that are rejected while the dataset exceeds `maxmemory`: those with Redis' `denyoom` flag,
# which may add more than a deadline. Nodes decide this when they apply the log, so an opcode must
# never move into or out of this set.
GROWING_OPCODES: Final = (
    frozenset(Opcode[name] for row in ROWS if "denyoom" in row.flags for name in row.logged)
    - _COMPOUND
)

# Commands on sessions rather than keys.
SESSION_OPCODES: Final = frozenset(
    (
        Opcode.ONCE,
        Opcode.OUTCOME,
        Opcode.SESSION_OPEN,
        Opcode.SESSION_KEEPALIVE,
        Opcode.SESSION_CLOSE,
        Opcode.SESSION_INFO,
        Opcode.SESSION_LIST,
        Opcode.SESSION_FENCE,
        Opcode.SESSION_RETURN,
    )
)

# Commands that change users.
USER_OPCODES: Final = frozenset((Opcode.ACL_SETUSER, Opcode.ACL_DELUSER))

# Commands that change the cache rules or their headroom.
CACHE_OPCODES: Final = frozenset(
    (Opcode.CACHE_ADD, Opcode.CACHE_REMOVE, Opcode.CACHE_SEED, Opcode.CACHE_FULL)
)

# Writes that `ONCE` may wrap: all client writes to keys.
ONCE_OPCODES: Final = (
    WRITE_OPCODES
    - SESSION_OPCODES
    - USER_OPCODES
    - _LEADER_OPCODES
    - CACHE_OPCODES
    - {Opcode.CONFIGURE, Opcode.LIMIT_DATABASE, Opcode.SET_MOVE}
)

# Commands that change the definitions of indexes.
INDEX_OPCODES: Final = frozenset(
    (
        *(Opcode.FT_CREATE, Opcode.FT_DROPINDEX, Opcode.FT_DELETE),
        *(Opcode.FT_ALIASADD, Opcode.FT_ALIASUPDATE, Opcode.FT_ALIASDEL),
    )
)

# Reads of the contents of an index, which the store does not hold.
SEARCH_OPCODES: Final = frozenset(
    (Opcode.FT_SEARCH, Opcode.FT_INFO, Opcode.FT_AGGREGATE, Opcode.FT_CURSOR, Opcode.FT_HYBRID)
)

# Reads that examine many keys or changes, and so run incrementally over a consistent view.
SLICED_OPCODES: Final = frozenset(
    (Opcode.KEYS, Opcode.COUNTKEYSINSLOT, Opcode.KV_GET_AT, Opcode.KV_RANGE, *SEARCH_OPCODES)
)


def is_write(command: Command) -> bool:
    """Whether the command may change the store and must go through the log."""
    return command[0] in WRITE_OPCODES


def is_sliced(command: Command) -> bool:
    """Whether the command is a long read that should run incrementally (`KvStore.sliced`)."""
    return command[0] in SLICED_OPCODES


class SetFlag(enum.IntFlag):
    """SET options: the fourth field of `Opcode.SET_WITH`; part of the log format."""

    NX = 1  # only if the key does not exist
    XX = 2  # only if the key exists
    KEEPTTL = 4
    GET = 8  # return the old value
    INTEGER = 16  # return 1 or 0 (SETNX)


class ExpireFlag(enum.IntFlag):
    """EXPIRE conditions: the fifth field of `Opcode.EXPIRE`; part of the log format."""

    NX = 1  # only if the key has no deadline
    XX = 2  # only if the key has a deadline
    GT = 4  # only if later than the current deadline; no deadline counts as infinite
    LT = 8  # only if earlier


class Extension(enum.IntEnum):
    """How `Opcode.EXPIRE_IF` changes the current deadline; part of the log format."""

    REPLACE = 0  # even if the key has no deadline
    REPLACE_PRESENT = 1  # only if it has one
    ADD = 2  # extend an existing deadline


class CopyFlag(enum.IntFlag):
    """COPY options: the fourth field of `Opcode.COPY`; part of the log format."""

    REPLACE = 1


class GetexFlag(enum.IntFlag):
    """GETEX options: the third field of `Opcode.GETEX`; part of the log format."""

    PERSIST = 1


class HashFlag(enum.IntFlag):
    """Selects the HSET variant: the third field of `Opcode.HSET`; part of the log format."""

    NX = 1  # only if the field does not exist (HSETNX)
    OK = 2  # return OK (HMSET)


class FieldFlag(enum.IntFlag):
    """Options in the third field of `Opcode.HGETEX` and `HSETEX`; part of the log format."""

    PERSIST = 1
    KEEPTTL = 2
    FNX = 4  # only if none of the fields exists
    FXX = 8  # only if all of the fields exist


class ListFlag(enum.IntFlag):
    """Push options: the fourth field of `Opcode.LIST_PUSH`; part of the log format."""

    XX = 1  # only if the list exists


class ZaddFlag(enum.IntFlag):
    """ZADD options: the third field of `Opcode.ZADD`; part of the log format."""

    NX = 1  # only new members
    XX = 2  # only existing members
    GT = 4  # only to a higher score
    LT = 8  # only to a lower score
    CH = 16  # return the number of added and changed members
    INCR = 32  # add to the score and return the new score


class SortFlag(enum.IntFlag):
    """SORT options: the third field of `Opcode.SORT`; part of the log format."""

    DESCENDING = 1
    ALPHA = 2  # compare bytewise instead of numerically


class RangeKind(enum.IntEnum):
    """The type of the bounds of a sorted set range; part of the log format."""

    RANK = 0
    SCORE = 1
    NAME = 2


class RangeFlag(enum.IntFlag):
    """Options for returning a sorted set range; part of the log format."""

    REVERSE = 1
    WITH_SCORES = 2


class TrimKind(enum.IntEnum):
    """The trimming strategy of `Opcode.XADD` and `XTRIM`; part of the log format."""

    NONE = 0  # no trimming
    LENGTH = 1  # MAXLEN
    ID = 2  # MINID


class RefPolicy(enum.IntEnum):
    """How the deletion of a stream entry treats consumer groups; part of the log format."""

    KEEPREF = 0  # it stays pending
    DELREF = 1  # it is no longer pending in any group
    ACKED = 2  # it is deleted only if every group has read and acknowledged it


class InfoKind(enum.IntEnum):
    """Selects what `Opcode.XINFO` reports; part of the log format."""

    STREAM = 0
    GROUPS = 1
    CONSUMERS = 2
    NEWS = 3  # number of entries not yet delivered to a group; for blocked clients
    LAST = 4  # the last id; for blocked clients


class GeoFlag(enum.IntFlag):
    """Options of a geo search; part of the log format."""

    WITH_DISTANCE = 1
    WITH_SCORE = 2
    WITH_COORDINATES = 4
    ANY = 8  # the first matches found instead of the nearest
    DISTANCES = 16  # store distances as scores (STOREDIST)
    BY_RADIUS = 32  # stored by GEORADIUS or GEORADIUSBYMEMBER; only names the keyspace event


class Aggregate(enum.IntEnum):
    """How ZUNION and ZINTER combine a member's scores; part of the log format."""

    SUM = 0
    MIN = 1
    MAX = 2


class BitOperation(enum.IntEnum):
    """The bitwise operator: the second field of `Opcode.BITOP`; part of the log format."""

    AND = 0
    OR = 1
    XOR = 2
    NOT = 3


class ExtendedBitOperation(enum.IntEnum):
    """The second field of `Opcode.BITOP_EXTENDED`; part of the log format."""

    DIFF = 0  # the bits of the first key that no other has
    DIFF1 = 1  # the bits of the other keys that the first lacks
    ANDOR = 2  # the bits of the first key that another has too
    ONE = 3  # the bits that exactly one key has


class BitfieldKind(enum.IntEnum):
    """The type of an operation in `Opcode.BITFIELD`; part of the log format."""

    GET = 0
    SET = 1
    INCRBY = 2


class Overflow(enum.IntEnum):
    """The OVERFLOW mode of a BITFIELD operation; part of the log format."""

    WRAP = 0
    SAT = 1
    FAIL = 2


class AnswerKind(enum.IntEnum):
    """The type of the fixed result that `Opcode.ANSWER` returns; part of the log format."""

    TEXT = 0  # a simple string
    BYTES = 1
    ERROR = 2


class ScriptKind(enum.IntEnum):
    """What an `EVAL` or `EVAL_RO` command should do; these commands never enter the log."""

    TEXT = 0
    DIGEST = 1
    LOAD = 2  # compile and cache it without running it
    FUNCTION = 3  # call a library function by name
    LIBRARY = 4  # load a library
    LIBRARIES = 5  # load the libraries in a FUNCTION DUMP payload


class CompareTarget(enum.IntEnum):
    """The key property that a comparison in `Opcode.TXN` tests; part of the log format."""

    VALUE = 0
    EXISTS = 1
    CREATE_REVISION = 2
    MODIFY_REVISION = 3
    VERSION = 4


class Comparison(enum.IntEnum):
    """The operator of a comparison in `Opcode.TXN`; part of the log format."""

    EQUAL = 0
    NOT_EQUAL = 1
    LESS = 2
    GREATER = 3


class RangeReadFlag(enum.IntFlag):
    """KV RANGE options: the sixth field of `Opcode.KV_RANGE`; part of the log format."""

    KEYS_ONLY = 1
    COUNT = 2  # return the number of keys
    ONE_DATABASE = 4  # only keys of the database that the range starts in


class ValueCondition(enum.IntEnum):
    """The condition of `SET_IF`, `DELEX` and `LEASE_SET`; part of the log format."""

    ALWAYS = 0  # not used by SET_IF
    EQUAL = 1
    NOT_EQUAL = 2
