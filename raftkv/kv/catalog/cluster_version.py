"""What all members of a cluster understand, as one number: the level.

Members of several versions live together while a cluster is upgraded. An entry or an
image that one of them cannot read would stop it, so the level is a part of the state:
it tells in which formats entries and images are written, and which commands may be in
the log. It only rises: with what older versions wrote without saying it, and by the
entry SET_LEVEL, which a leader proposes when the last member has been upgraded
(replica.level_switch).

A new opcode is of the newest level by itself. Once that has been released, whoever adds an
opcode, or changes a result or a format, adds a level, and lists here what the one before had.
The last released level is 3.

Pure data. Docs: docs/reference/store-formats.md, docs/howto/upgrade.md.
"""

from __future__ import annotations

from typing import Final

from raftkv.kv.catalog.opcodes import Opcode

# Nothing in the log has said it yet.
UNKNOWN: Final = 0
# Batches of version 1, images of version 1.
WITHOUT_HISTORY: Final = 1
# Batches and images of version 2.
WITH_HISTORY: Final = 2
# SET_LEVEL; images of version 3, which say the level.
SAID: Final = 3
# Release 0.3.0, with images of version 4: docs/reference/store-formats.md lists what changes.
VERSION_4: Final = 4

NEWEST: Final = VERSION_4

# The opcodes of the first level, and those that began with the second and the third.
_OF_FIRST: Final = """
SET SET_WITH GET MGET MSET MSETNX GETSET GETDEL GETEX STRLEN APPEND GETRANGE SETRANGE INCRBY
INCRBYFLOAT SET_IF DELEX DEL EXISTS TYPE RENAME RENAMENX COPY OBJECT_ENCODING OBJECT_FREQ
OBJECT_IDLETIME OBJECT_REFCOUNT OBJECT_HELP MEMORY_USAGE MEMORY_HELP EXPIRE PERSIST TTL PTTL
EXPIRETIME PEXPIRETIME KEYS SCAN RANDOMKEY DBSIZE FLUSH COUNTKEYSINSLOT CHECKPOINT SET_LEVEL
HSET HDEL HINCRBY HINCRBYFLOAT HGET HMGET HGETALL HKEYS HVALS HEXISTS HLEN HSTRLEN HSCAN
HRANDFIELD SADD SREM SPOP SMOVE SINTERSTORE SUNIONSTORE SDIFFSTORE SISMEMBER SMISMEMBER SMEMBERS
SCARD SRANDMEMBER SSCAN SINTER SUNION SDIFF SINTERCARD LIST_PUSH LIST_POP LMPOP LMOVE LSET
LINSERT LREM LTRIM LLEN LRANGE LINDEX LPOS ZADD ZREM ZPOP ZMPOP ZREMRANGE ZRANGESTORE
ZUNIONSTORE ZINTERSTORE ZDIFFSTORE ZSCORE ZMSCORE ZCARD ZRANK ZSCAN ZRANDMEMBER ZRANGE ZCOUNT
ZUNION ZINTER ZDIFF ZINTERCARD SETBIT BITOP BITFIELD GETBIT BITCOUNT BITPOS BITFIELD_RO EXEC TXN
REVISIONS KV_GET ANSWER
"""
_OF_SECOND: Final = """
SORT SORT_STORE EXPIRE_IF LIMIT_DATASET LIST_POP_FIRST ZPOP_FIRST COMPACT KV_GET_AT KV_RANGE
HISTORY ONCE OUTCOME SESSION_OPEN SESSION_KEEPALIVE SESSION_CLOSE SESSION_INFO SESSION_LIST
LEASE_GRANT LEASE_KEEPALIVE LEASE_REVOKE LEASE_TTL LEASE_LIST LEASE_ATTACH LEASE_DETACH
LEASE_SET
"""
_OF_THIRD: Final = """
LCS PFADD PFCOUNT PFMERGE RESTORE DUMP MOVE SWAPDB COPY_TO HEXPIRE HPERSIST HTTL HPTTL
HEXPIRETIME HPEXPIRETIME HGETEX HSETEX HGETDEL GEOPOS GEOHASH GEODIST GEOSEARCH GEOSEARCHSTORE
XADD XTRIM XDEL XSETID XLEN XRANGE XREAD XREADGROUP XACK XCLAIM XAUTOCLAIM XGROUP_CREATE
XGROUP_SETID XGROUP_DESTROY XGROUP_CREATECONSUMER XGROUP_DELCONSUMER XPENDING XINFO STREAM_HELP
EVAL EVAL_RO SCRIPTED SCRIPT_LOAD SCRIPT_EXISTS SCRIPT_FLUSH FUNCTION_LOAD FUNCTION_DELETE
FUNCTION_FLUSH FUNCTION_LIST FUNCTION_DUMP FUNCTION_STATS ACL_SETUSER ACL_DELUSER ACL_GETUSER
ACL_LIST ACL_USERS ACL_DRYRUN PART WHOLE MARK
"""
_RELEASED: Final = dict.fromkeys(_OF_SECOND.split(), WITH_HISTORY) | dict.fromkeys(
    _OF_THIRD.split(), SAID
)

# The level with which an opcode began: the newest, unless it is known to be older.
BEGAN: Final[dict[int, int]] = {
    int(opcode): _RELEASED.get(opcode.name, NEWEST)
    for opcode in Opcode
    if opcode.name not in _OF_FIRST.split()
}


def batch_version(level: int) -> int:
    """Return the version of the batches that a leader writes."""
    return 1 if level == WITHOUT_HISTORY else 2


def image_format(level: int) -> int:
    """Return the format of the images that every node writes."""
    return 2 if level == UNKNOWN else min(level, 4)
