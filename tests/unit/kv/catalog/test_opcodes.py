"""Opcodes are part of the log format: their numbers and traits are pinned here."""

from __future__ import annotations

from raftkv.kv.apply import dispatch, registry
from raftkv.kv.catalog import opcodes
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.commands.operation import NO_KEYS

# A number that appeared in a log once keeps its meaning. Rows are added, never changed.
NUMBERS = {
    "SET": 1, "SET_WITH": 2, "GET": 3, "MGET": 4, "MSET": 5, "MSETNX": 6, "GETSET": 7,
    "GETDEL": 8, "GETEX": 9, "STRLEN": 10, "APPEND": 11, "GETRANGE": 12, "SETRANGE": 13,
    "INCRBY": 14, "INCRBYFLOAT": 15, "SET_IF": 16, "DELEX": 17,
    "DEL": 50, "EXISTS": 51, "TYPE": 52, "RENAME": 53, "RENAMENX": 54, "COPY": 55,
    "MOVE": 67, "SWAPDB": 68, "COPY_TO": 69,
    "OBJECT_ENCODING": 56, "OBJECT_FREQ": 57, "OBJECT_IDLETIME": 58, "OBJECT_REFCOUNT": 59,
    "OBJECT_HELP": 60, "MEMORY_USAGE": 61, "MEMORY_HELP": 62, "SORT": 63, "SORT_STORE": 64,
    "RESTORE": 65, "DUMP": 66,
    "EXPIRE": 80, "PERSIST": 81, "TTL": 82, "PTTL": 83, "EXPIRETIME": 84, "PEXPIRETIME": 85,
    "EXPIRE_IF": 86,
    "KEYS": 100, "SCAN": 101, "RANDOMKEY": 102, "DBSIZE": 103, "FLUSH": 104,
    "COUNTKEYSINSLOT": 105, "CHECKPOINT": 106, "LIMIT_DATASET": 107, "SET_LEVEL": 108,
    "CONFIGURE": 109, "BACKUP_DONE": 110, "LIMIT_MEMORY": 111,
    "CACHE_ADD": 370, "CACHE_REMOVE": 371, "CACHE_SEED": 372, "CACHE_FULL": 373, "EVICT": 374,
    "PUBLISH": 380,
    "EXEC_TIME": 115, "EXEC_KEYS": 116, "EXEC_SCAN": 117,
    "HSET": 120, "HDEL": 121, "HINCRBY": 122, "HINCRBYFLOAT": 123, "HGET": 124, "HMGET": 125,
    "HGETALL": 126, "HKEYS": 127, "HVALS": 128, "HEXISTS": 129, "HLEN": 130, "HSTRLEN": 131,
    "HSCAN": 132, "HRANDFIELD": 133, "HEXPIRE": 140, "HPERSIST": 141, "HTTL": 142, "HPTTL": 143,
    "HEXPIRETIME": 144, "HPEXPIRETIME": 145, "HGETEX": 146, "HSETEX": 147, "HGETDEL": 148,
    "SADD": 150, "SREM": 151, "SPOP": 152, "SMOVE": 153, "SINTERSTORE": 154, "SUNIONSTORE": 155,
    "SDIFFSTORE": 156, "SISMEMBER": 157, "SMISMEMBER": 158, "SMEMBERS": 159, "SCARD": 160,
    "SRANDMEMBER": 161, "SSCAN": 162, "SINTER": 163, "SUNION": 164, "SDIFF": 165,
    "SINTERCARD": 166,
    "LIST_PUSH": 180, "LIST_POP": 181, "LMPOP": 182, "LMOVE": 183, "LSET": 184, "LINSERT": 185,
    "ZADD": 210, "ZREM": 211, "ZPOP": 212, "ZMPOP": 213, "ZREMRANGE": 214, "ZRANGESTORE": 215,
    "ZUNIONSTORE": 216, "ZINTERSTORE": 217, "ZDIFFSTORE": 218, "ZSCORE": 219, "ZMSCORE": 220,
    "ZCARD": 221, "ZRANK": 222, "ZSCAN": 223, "ZRANDMEMBER": 224, "ZRANGE": 225, "ZCOUNT": 226,
    "ZUNION": 227, "ZINTER": 228, "ZDIFF": 229, "ZINTERCARD": 230,
    "SETBIT": 250, "BITOP": 251, "BITFIELD": 252, "GETBIT": 253, "BITCOUNT": 254, "BITPOS": 255,
    "BITFIELD_RO": 256,
    "GEOPOS": 260, "GEOHASH": 261, "GEODIST": 262, "GEOSEARCH": 263, "GEOSEARCHSTORE": 264,
    "EXEC": 270, "TXN": 271, "REVISIONS": 272, "KV_GET": 273, "ANSWER": 274,
    "LEASE_GRANT": 300, "LEASE_KEEPALIVE": 301, "LEASE_REVOKE": 302, "LEASE_TTL": 303,
    "LEASE_LIST": 304, "LEASE_ATTACH": 305, "LEASE_DETACH": 306, "LEASE_SET": 307,
    "LEASED": 308, "WATCH_TOKENS": 279,
    "COMPACT": 275, "KV_GET_AT": 276, "KV_RANGE": 277, "HISTORY": 278,
    "ONCE": 310, "OUTCOME": 311, "SESSION_OPEN": 312, "SESSION_KEEPALIVE": 313,
    "SESSION_CLOSE": 314, "SESSION_INFO": 315, "SESSION_LIST": 316,
    "SESSION_FENCE": 317,
    "LREM": 186, "LTRIM": 187, "LLEN": 188, "LRANGE": 189, "LINDEX": 190, "LPOS": 191,
    "LIST_POP_FIRST": 192, "ZPOP_FIRST": 231, "LCS": 18,
    "PFADD": 19, "PFCOUNT": 20, "PFMERGE": 21,
    "XADD": 280, "XTRIM": 281, "XDEL": 282, "XSETID": 283, "XLEN": 284, "XRANGE": 285, "XREAD": 286,
    "XREADGROUP": 287, "XACK": 288, "XCLAIM": 289, "XAUTOCLAIM": 290, "XGROUP_CREATE": 291,
    "XGROUP_SETID": 292, "XGROUP_DESTROY": 293, "XGROUP_CREATECONSUMER": 294,
    "XGROUP_DELCONSUMER": 295, "XPENDING": 296, "XINFO": 297, "STREAM_HELP": 298,
    "EVAL": 320, "EVAL_RO": 321, "SCRIPTED": 322, "SCRIPT_LOAD": 323, "SCRIPT_EXISTS": 324,
    "SCRIPT_FLUSH": 325, "FUNCTION_LOAD": 326, "FUNCTION_DELETE": 327, "FUNCTION_FLUSH": 328,
    "FUNCTION_LIST": 329, "FUNCTION_DUMP": 330, "FUNCTION_STATS": 331,
    "ACL_SETUSER": 340, "ACL_DELUSER": 341, "ACL_GETUSER": 342, "ACL_LIST": 343, "ACL_USERS": 344,
    "ACL_DRYRUN": 345,
    "PART": 350, "WHOLE": 351, "MARK": 360,
    "HSCAN_NOVALUES": 134, "ZRANK_WITHSCORE": 232, "XREAD_LAST": 299,
}  # fmt: skip


def test_opcode_numbers_never_change() -> None:
    assert {opcode.name: opcode.value for opcode in Opcode} == NUMBERS


def test_flag_bits_never_change() -> None:
    assert [flag.value for flag in opcodes.SetFlag] == [1, 2, 4, 8, 16]
    assert [flag.value for flag in opcodes.ExpireFlag] == [1, 2, 4, 8]
    assert [kind.value for kind in opcodes.Extension] == [0, 1, 2]
    assert [flag.value for flag in opcodes.CopyFlag] == [1]
    assert [flag.value for flag in opcodes.GetexFlag] == [1]
    assert [flag.value for flag in opcodes.HashFlag] == [1, 2]
    assert [flag.value for flag in opcodes.FieldFlag] == [1, 2, 4, 8]
    assert [flag.value for flag in opcodes.ListFlag] == [1]
    assert [flag.value for flag in opcodes.ZaddFlag] == [1, 2, 4, 8, 16, 32]
    assert [flag.value for flag in opcodes.RangeFlag] == [1, 2]
    assert [flag.value for flag in opcodes.SortFlag] == [1, 2]
    assert [flag.value for flag in opcodes.GeoFlag] == [1, 2, 4, 8, 16, 32]
    assert [kind.value for kind in opcodes.TrimKind] == [0, 1, 2]
    assert [kind.value for kind in opcodes.InfoKind] == [0, 1, 2, 3, 4]
    assert [kind.value for kind in opcodes.RangeKind] == [0, 1, 2]
    assert [kind.value for kind in opcodes.Aggregate] == [0, 1, 2]
    assert [kind.value for kind in opcodes.BitOperation] == [0, 1, 2, 3]
    assert [kind.value for kind in opcodes.BitfieldKind] == [0, 1, 2]
    assert [kind.value for kind in opcodes.Overflow] == [0, 1, 2]
    assert [kind.value for kind in opcodes.AnswerKind] == [0, 1, 2]
    assert [target.value for target in opcodes.CompareTarget] == [0, 1, 2, 3, 4]
    assert [kind.value for kind in opcodes.Comparison] == [0, 1, 2, 3]
    assert [flag.value for flag in opcodes.RangeReadFlag] == [1, 2, 4]
    assert [kind.value for kind in opcodes.ValueCondition] == [0, 1, 2]


# Nodes refuse these when they apply the log: another answer for one of them would make two
# versions differ. New opcodes are added.
GROWING = """
 APPEND BITFIELD BITOP COPY COPY_TO FUNCTION_LOAD GEOSEARCHSTORE GETSET HINCRBY HINCRBYFLOAT HSET
HSETEX INCRBY INCRBYFLOAT LEASE_SET LINSERT LIST_PUSH LMOVE LSET MSET MSETNX PFADD PFMERGE RESTORE
SADD SDIFFSTORE SET SETBIT SETRANGE SET_IF SET_WITH SINTERSTORE SORT_STORE SUNIONSTORE XADD
XGROUP_CREATE XGROUP_CREATECONSUMER XSETID ZADD ZDIFFSTORE ZINTERSTORE ZRANGESTORE ZUNIONSTORE
"""


def test_what_is_refused_while_the_dataset_is_full_never_changes() -> None:
    assert {opcode.name for opcode in opcodes.GROWING_OPCODES} == set(GROWING.split())


def test_every_opcode_is_declared_once():
    modules = (*registry._DATA, *registry._OTHERS, *dispatch._WRAPPERS)
    declared = [Opcode.WHOLE, *(opcode for module in modules for opcode in module.OPERATIONS)]
    wrong = [name for name, opcode in Opcode.__members__.items() if declared.count(opcode) != 1]
    assert not wrong, "list each in OPERATIONS of one module, and a new module in registry.py"


def test_every_write_to_a_key_declares_its_keyspace_events():
    silent = {
        Opcode(opcode).name
        for opcode, one in dispatch.OPERATIONS.items()
        if opcode in opcodes.ONCE_OPCODES and one.keys != NO_KEYS and one.events is None
    }
    assert silent == {"EVAL", "LEASE_ATTACH", "LEASE_DETACH", "XACK"}, (
        "give its Operation `events`; if Redis emits none for it, list it here"
    )


def test_sliced_opcodes_are_reads():
    assert not opcodes.SLICED_OPCODES & opcodes.WRITE_OPCODES
    assert opcodes.is_write((Opcode.SET, b"k", b"v"))
    assert opcodes.is_write((1, b"k", b"v"))
    assert not opcodes.is_write((Opcode.GET, b"k"))
    assert opcodes.is_sliced((int(Opcode.KEYS), b"*"))
    assert not opcodes.is_sliced((Opcode.GET, b"k"))
