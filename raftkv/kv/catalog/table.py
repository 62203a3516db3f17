"""The command table: one row per command, and the opcodes that identify commands in the log.

Data only. The store, the server, COMMAND, the clients, the CLI, the reference page and the tests
all derive their command lists from it. A new command needs a row, an opcode unless it shares one
(reads need one too), and a parser and an `Operation` in the module of its family; see "Add a
command" in docs/internals/changes.md.

A row has three lines:

1. The syntax. Upper-case words are literal, others are arguments. `[...]` is optional, `|`
   separates alternatives (also inside `(...)`), and `...` repeats. A subcommand is written
   `CONTAINER|SUBCOMMAND`. `kv.catalog.syntax` derives the arity and key positions from this line;
   a key is named `key`, `source`, `destination` or `...-key`.
2. The summary that users see.
3. The first cluster version whose members all know the command, the group, the first version of
   Redis, Valkey or raftkv with it, and the complexity; then Redis' flags; then any of these labels:

* `keys`: Redis' key flags.
* `log`: the opcodes with which it writes, if not just the opcode of the same name.
* `access`: its ACL categories, in place of its group's.
* `arity`: the arity in Redis' notation, if Redis is less strict than the syntax.
* `own`: traits for which Redis has no flag:
  * `read`: reads the store, although Redis does not flag it `readonly`.
  * `sliced`: reads many keys, incrementally.
  * `sliced_when_long`: sliced only if it has optional arguments.
  * `alone`: a read that can take milliseconds; runs one at a time per connection.
  * `watch`: the connection stores the result.
  * `ordered`: handled by the server, after all earlier requests of the connection.
  * `inside`: allowed in a transaction, although the server handles it or it reads many keys.
  * `outside`: not allowed in a transaction.
  * `may_grow`: grows the dataset only with some options.
  * `audited`: the node logs the user and the outcome.
  * `index`: names a search index. It must be `sliced` or `audited` too, so that it runs alone.
  * `harmless`: changes nothing, so clients may retry it.
  * `stateful`: changes the state of its connection.

Tests compare arities, flags and keys with a real server, and derive example requests from the
syntax. If arguments depend on each other, further lines give the examples: `> arguments`. There,
`k:1` and `k:2` are keys that exist, and `k:new` is one that does not.
"""

from __future__ import annotations

import enum
import re
from typing import Final, NamedTuple


@enum.unique
class Opcode(enum.IntEnum):
    """The first field of a command in the log. Each family has its own range of numbers.

    The numbers are part of the log format and never change; a retired number is not reused.
    """

    # Strings: 1 to 49.
    SET = 1  # without options: the hot path
    SET_WITH = 2
    GET = 3
    MGET = 4
    MSET = 5
    MSETNX = 6
    GETSET = 7
    GETDEL = 8
    GETEX = 9
    STRLEN = 10
    APPEND = 11
    GETRANGE = 12
    SETRANGE = 13
    INCRBY = 14
    INCRBYFLOAT = 15
    SET_IF = 16
    DELEX = 17
    LCS = 18
    PFADD = 19
    PFCOUNT = 20
    PFMERGE = 21
    MSETEX = 22

    # Keys of any type: 50 to 79.
    DEL = 50
    EXISTS = 51
    TYPE = 52
    RENAME = 53
    RENAMENX = 54
    COPY = 55
    OBJECT_ENCODING = 56
    OBJECT_FREQ = 57
    OBJECT_IDLETIME = 58
    OBJECT_REFCOUNT = 59
    OBJECT_HELP = 60
    MEMORY_USAGE = 61
    MEMORY_HELP = 62
    SORT = 63
    SORT_STORE = 64
    RESTORE = 65
    DUMP = 66

    MOVE = 67
    SWAPDB = 68
    COPY_TO = 69  # COPY to another database

    # Expiration: 80 to 99.
    EXPIRE = 80
    PERSIST = 81
    TTL = 82
    PTTL = 83
    EXPIRETIME = 84
    PEXPIRETIME = 85
    EXPIRE_IF = 86

    # The whole keyspace: 100 to 119.
    KEYS = 100
    SCAN = 101
    RANDOMKEY = 102
    DBSIZE = 103
    FLUSH = 104
    COUNTKEYSINSLOT = 105
    CHECKPOINT = 106  # proposed by the leader: compare the nodes' snapshots at this entry
    LIMIT_DATASET = 107  # proposed by the leader: its `limits.maxmemory`
    SET_LEVEL = 108  # proposed by the leader: raise the cluster version
    CONFIGURE = 109  # change settings of the whole cluster
    BACKUP_DONE = 110  # submitted by a node for RAFT BACKUP DONE
    LIMIT_MEMORY = 111  # proposed by the leader: the dataset size that the nodes have memory for
    SET_WALL_OFFSET = 112  # proposed by the leader: the wall clocks have been corrected
    LIMIT_DATABASE = 113
    EXEC_TIME = 115  # this and the next two: only inside EXEC and TXN
    EXEC_KEYS = 116
    EXEC_SCAN = 117
    MOVE_STATE = 114
    SET_MOVE = 118
    MOVER = 119  # as the first command of a transaction, lets it pass the fence of a move

    # Hashes: 120 to 149.
    HSET = 120
    HDEL = 121
    HINCRBY = 122
    HINCRBYFLOAT = 123
    HGET = 124
    HMGET = 125
    HGETALL = 126
    HKEYS = 127
    HVALS = 128
    HEXISTS = 129
    HLEN = 130
    HSTRLEN = 131
    HSCAN = 132
    HRANDFIELD = 133
    HSCAN_NOVALUES = 134
    HEXPIRE = 140
    HPERSIST = 141
    HTTL = 142
    HPTTL = 143
    HEXPIRETIME = 144
    HPEXPIRETIME = 145
    HGETEX = 146
    HSETEX = 147
    HGETDEL = 148

    # Sets: 150 to 179.
    SADD = 150
    SREM = 151
    SPOP = 152
    SMOVE = 153
    SINTERSTORE = 154
    SUNIONSTORE = 155
    SDIFFSTORE = 156
    SISMEMBER = 157
    SMISMEMBER = 158
    SMEMBERS = 159
    SCARD = 160
    SRANDMEMBER = 161
    SSCAN = 162
    SINTER = 163
    SUNION = 164
    SDIFF = 165
    SINTERCARD = 166

    # Lists: 180 to 209.
    LIST_PUSH = 180
    LIST_POP = 181
    LMPOP = 182
    LMOVE = 183
    LSET = 184
    LINSERT = 185
    LREM = 186
    LTRIM = 187
    LLEN = 188
    LRANGE = 189
    LINDEX = 190
    LPOS = 191
    LIST_POP_FIRST = 192
    POP_TRACED = 193  # a blocking pop that also tells how to undo it
    POP_RETURN = 194  # proposed by the leader: that pop has reached nobody

    # Sorted sets: 210 to 249.
    ZADD = 210
    ZREM = 211
    ZPOP = 212
    ZMPOP = 213
    ZREMRANGE = 214
    ZRANGESTORE = 215
    ZUNIONSTORE = 216
    ZINTERSTORE = 217
    ZDIFFSTORE = 218
    ZSCORE = 219
    ZMSCORE = 220
    ZCARD = 221
    ZRANK = 222
    ZSCAN = 223
    ZRANDMEMBER = 224
    ZRANGE = 225
    ZCOUNT = 226
    ZUNION = 227
    ZINTER = 228
    ZDIFF = 229
    ZINTERCARD = 230
    ZPOP_FIRST = 231
    ZRANK_WITHSCORE = 232
    ZUNION_COUNT = 233  # this and the next three: with AGGREGATE COUNT
    ZINTER_COUNT = 234
    ZUNIONSTORE_COUNT = 235
    ZINTERSTORE_COUNT = 236

    # Bitmaps: 250 to 259.
    SETBIT = 250
    BITOP = 251
    BITFIELD = 252
    GETBIT = 253
    BITCOUNT = 254
    BITPOS = 255
    BITFIELD_RO = 256
    BITOP_EXTENDED = 257

    # Geo: 260 to 269.
    GEOPOS = 260
    GEOHASH = 261
    GEODIST = 262
    GEOSEARCH = 263
    GEOSEARCHSTORE = 264

    # Streams: 280 to 299, and 390 to 399.
    XADD = 280
    XTRIM = 281
    XDEL = 282
    XSETID = 283
    XLEN = 284
    XRANGE = 285
    XREAD = 286
    XREADGROUP = 287
    XACK = 288
    XCLAIM = 289
    XAUTOCLAIM = 290
    XGROUP_CREATE = 291
    XGROUP_SETID = 292
    XGROUP_DESTROY = 293
    XGROUP_CREATECONSUMER = 294
    XGROUP_DELCONSUMER = 295
    XPENDING = 296
    XINFO = 297
    STREAM_HELP = 298
    XREAD_LAST = 299
    XDELEX = 390
    XACKDEL = 391
    XADD_WITH = 392  # this and the next: with DELREF or ACKED
    XTRIM_WITH = 393
    XREADGROUP_CLAIM = 394
    XNACK = 395
    RESTORE_RELEASED = 396  # of a stream with entries that XNACK has released
    STREAM_IDLE = 397  # read by the leader for blocked clients

    # Transactions and revisions: 270 to 279.
    EXEC = 270
    TXN = 271
    REVISIONS = 272
    KV_GET = 273
    ANSWER = 274  # a fixed result; only inside EXEC and TXN
    COMPACT = 275  # proposed by the leader: drop old revisions, set the retention limits
    KV_GET_AT = 276
    KV_RANGE = 277
    HISTORY = 278
    WATCH_TOKENS = 279

    # Sessions: 310 to 319.
    ONCE = 310
    OUTCOME = 311
    SESSION_OPEN = 312
    SESSION_KEEPALIVE = 313
    SESSION_CLOSE = 314
    SESSION_INFO = 315
    SESSION_LIST = 316
    SESSION_FENCE = 317  # proposed by the leader for a resuming gateway
    SESSION_RETURN = 318

    # Leases: 300 to 309.
    LEASE_GRANT = 300
    LEASE_KEEPALIVE = 301
    LEASE_REVOKE = 302
    LEASE_TTL = 303
    LEASE_LIST = 304
    LEASE_ATTACH = 305
    LEASE_DETACH = 306
    LEASE_SET = 307
    LEASED = 308

    # Scripts: 320 to 339.
    EVAL = 320  # never logged: its effects are, as EXEC or SCRIPTED
    EVAL_RO = 321  # never logged: a read
    SCRIPTED = 322  # a script's result and effects; inside EXEC and ONCE, or after MARK
    SCRIPT_LOAD = 323
    SCRIPT_EXISTS = 324
    SCRIPT_FLUSH = 325
    FUNCTION_LOAD = 326
    FUNCTION_DELETE = 327
    FUNCTION_FLUSH = 328
    FUNCTION_LIST = 329
    FUNCTION_DUMP = 330
    FUNCTION_STATS = 331

    # Users: 340 to 349.
    ACL_SETUSER = 340
    ACL_DELUSER = 341
    ACL_GETUSER = 342
    ACL_LIST = 343
    ACL_USERS = 344
    ACL_DRYRUN = 345
    # Chunks of a command that is too large for one entry: 350 to 359.
    PART = 350
    WHOLE = 351
    SCRIPT_PART = 352  # a PART of a script's effects

    # Precedes commands that the leader executes on behalf of another node.
    MARK = 360

    # Caches: 370 to 379.
    CACHE_ADD = 370
    CACHE_REMOVE = 371
    CACHE_SEED = 372  # this and the next two: proposed by the leader
    CACHE_FULL = 373
    EVICT = 374

    # Also SPUBLISH. Their rows name no opcode, because they are logged only with `durable-pubsub`.
    PUBLISH = 380

    # JSON: 400 to 439.
    JSON_SET_ROOT = 400
    JSON_SET = 401
    JSON_MSET = 402
    JSON_MERGE = 403
    JSON_DEL_ROOT = 404
    JSON_DEL = 405
    JSON_CLEAR = 406
    JSON_TOGGLE = 407
    JSON_NUMINCRBY = 408
    JSON_NUMMULTBY = 409
    JSON_STRAPPEND = 410
    JSON_ARRINSERT = 411
    JSON_ARRPOP = 412
    JSON_ARRTRIM = 413
    JSON_GET_ROOT = 414
    JSON_GET = 415
    JSON_MGET = 416
    JSON_TYPE = 417
    JSON_STRLEN = 418
    JSON_ARRLEN = 419
    JSON_ARRINDEX = 420
    JSON_OBJLEN = 421
    JSON_OBJKEYS = 422
    JSON_MEMORY = 423
    JSON_HELP = 424
    RESTORE_JSON = 430

    # Search: 440 to 459.
    FT_CREATE = 440
    FT_DROPINDEX = 441
    FT_DELETE = 442
    FT_LIST = 443
    FT_SEARCH = 444
    FT_INFO = 445
    FT_AGGREGATE = 446
    FT_CURSOR = 447
    FT_HYBRID = 448
    FT_ALIASADD = 449
    FT_ALIASUPDATE = 450
    FT_ALIASDEL = 451


_COMMANDS: Final = """\
SET key value [NX | XX | IFEQ value | IFNE value] [GET] \
[EX seconds | PX milliseconds | EXAT unix-seconds | PXAT unix-milliseconds | KEEPTTL]
    Set a key to a string, with an optional condition and TTL
    v1 string 1.0.0 O(1); write denyoom; keys RW access update variable_flags; \
    log SET SET_WITH SET_IF
GET key
    Return the string at a key
    v1 string 1.0.0 O(1); readonly fast; keys RO access
MGET key [key ...]
    Return the strings at several keys
    v1 string 1.0.0 O(N); readonly fast; keys RO access
MSET key value [key value ...]
    Set several keys at once
    v1 string 1.0.1 O(N); write denyoom; keys OW update
MSETNX key value [key value ...]
    Set several keys if none of them exists
    v1 string 1.0.1 O(N); write denyoom; keys OW insert
MSETEX numkeys key value [key value ...] [NX | XX] \
[EX seconds | PX milliseconds | EXAT unix-seconds | PXAT unix-milliseconds | KEEPTTL]
    Set several keys at once, with an optional condition and a common TTL
    v6 string 8.4.0 O(N); write denyoom movablekeys; keys OW update
SETNX key value
    Set a key if it does not exist
    v1 string 1.0.0 O(1); write denyoom fast; keys OW insert; log SET_WITH
SETEX key seconds value
    Set a key with a TTL in seconds
    v1 string 2.0.0 O(1); write denyoom; keys OW update; log SET_WITH
PSETEX key milliseconds value
    Set a key with a TTL in milliseconds
    v1 string 2.6.0 O(1); write denyoom; keys OW update; log SET_WITH
GETSET key value
    Set a key and return its previous value
    v1 string 1.0.0 O(1); write denyoom fast; keys RW access update
GETDEL key
    Return the string at a key and delete the key
    v1 string 6.2.0 O(1); write fast; keys RW access delete
GETEX key [EX seconds | PX milliseconds | EXAT unix-seconds | PXAT unix-milliseconds | PERSIST]
    Return the string at a key and optionally change its TTL
    v1 string 6.2.0 O(1); write fast; keys RW access update
STRLEN key
    Return the length of a string in bytes
    v1 string 2.2.0 O(1); readonly fast; keys RO
APPEND key value
    Append to the string at a key
    v1 string 2.0.0 O(1); write denyoom fast; keys RW insert
GETRANGE key first last
    Return a range of bytes from a string
    v1 string 2.4.0 O(N); readonly; keys RO access
SUBSTR key first last
    Return a range of bytes from a string (old name of GETRANGE)
    v1 string 1.0.0 O(N); readonly; keys RO access
LCS key key [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]
    Compute the longest common subsequence of two strings
    v3 string 7.0.0 O(N*M); readonly; keys RO access; own alone
SETRANGE key position value
    Overwrite a string from a byte offset, padding with zeros if needed
    v1 string 2.2.0 O(1); write denyoom; keys RW update
INCR key
    Add one to the integer at a key
    v1 string 1.0.0 O(1); write denyoom fast; keys RW access update; log INCRBY
DECR key
    Subtract one from the integer at a key
    v1 string 1.0.0 O(1); write denyoom fast; keys RW access update; log INCRBY
INCRBY key amount
    Add to the integer at a key
    v1 string 1.0.0 O(1); write denyoom fast; keys RW access update
DECRBY key amount
    Subtract from the integer at a key
    v1 string 1.0.0 O(1); write denyoom fast; keys RW access update; log INCRBY
INCRBYFLOAT key amount
    Add to the decimal number at a key
    v1 string 2.6.0 O(1); write denyoom fast; keys RW access update
DELEX key [IFEQ value | IFNE value]
    Delete a key, optionally only if its value equals or differs from a given one
    v1 string 8.4.0 O(1); write fast; keys RW delete variable_flags
DELIFEQ key value
    Delete a key if it holds a given string (Valkey's form of DELEX IFEQ)
    v6 string 9.0.0 O(1); write fast; keys RM delete; log DELEX

GETBIT key position
    Return one bit of a string
    v1 bitmap 2.2.0 O(1); readonly fast; keys RO access
SETBIT key position 0|1
    Set one bit of a string and return its previous value
    v1 bitmap 2.2.0 O(1); write denyoom; keys RW access update
BITCOUNT key [start end [BYTE | BIT]]
    Count the bits that are set
    v1 bitmap 2.6.0 O(N); readonly; keys RO access
BITPOS key bit [start [end [BYTE | BIT]]]
    Return the offset of the first 1 bit or 0 bit
    v1 bitmap 2.8.7 O(N); readonly; keys RO access
BITOP AND|OR|XOR|NOT|DIFF|DIFF1|ANDOR|ONE destination key [key ...]
    Combine strings bit by bit and store the result
    v1 bitmap 2.6.0 O(N); write denyoom; keys OW update; log BITOP BITOP_EXTENDED
    > AND k:new k:1 k:2
    > OR k:new k:1
    > XOR k:new k:1
    > NOT k:new k:1
    > DIFF k:new k:1 k:2
    > DIFF1 k:new k:1 k:2
    > ANDOR k:new k:1 k:2
    > ONE k:new k:1 k:2
BITFIELD key [GET type position | [OVERFLOW WRAP|SAT|FAIL] SET|INCRBY type position number ...]
    Read, write and increment integer fields of up to 64 bits in a string
    v1 bitmap 3.2.0 O(1); write denyoom; keys RW access update variable_flags
BITFIELD_RO key [GET type position ...]
    Read integer fields of up to 64 bits from a string
    v1 bitmap 6.0.0 O(1); readonly fast; keys RO access

DEL key [key ...]
    Delete keys
    v1 generic 1.0.0 O(N); write; keys RM delete
UNLINK key [key ...]
    Delete keys (same as DEL)
    v1 generic 4.0.0 O(1); write fast; keys RM delete; log DEL
EXISTS key [key ...]
    Count how many of the keys exist
    v1 generic 1.0.0 O(N); readonly fast; keys RO
EXPIRE key seconds [NX | XX | GT | LT]
    Set a key's TTL in seconds
    v1 generic 1.0.0 O(1); write fast; keys RW update
PEXPIRE key milliseconds [NX | XX | GT | LT]
    Set a key's TTL in milliseconds
    v1 generic 2.6.0 O(1); write fast; keys RW update; log EXPIRE
EXPIREAT key unix-seconds [NX | XX | GT | LT]
    Set when a key expires, as a Unix time in seconds
    v1 generic 1.2.0 O(1); write fast; keys RW update; log EXPIRE
PEXPIREAT key unix-milliseconds [NX | XX | GT | LT]
    Set when a key expires, as a Unix time in milliseconds
    v1 generic 2.6.0 O(1); write fast; keys RW update; log EXPIRE
TTL key
    Return a key's remaining TTL in seconds
    v1 generic 1.0.0 O(1); readonly fast; keys RO access
PTTL key
    Return a key's remaining TTL in milliseconds
    v1 generic 2.6.0 O(1); readonly fast; keys RO access
EXPIRETIME key
    Return when a key expires, as a Unix time in seconds
    v1 generic 7.0.0 O(1); readonly fast; keys RO access
PEXPIRETIME key
    Return when a key expires, as a Unix time in milliseconds
    v1 generic 7.0.0 O(1); readonly fast; keys RO access
PERSIST key
    Remove a key's TTL
    v1 generic 2.2.0 O(1); write fast; keys RW update
TYPE key
    Return the type of the value at a key
    v1 generic 1.0.0 O(1); readonly fast; keys RO
KEYS pattern
    Return all keys that match a pattern
    v1 generic 1.0.0 O(N); readonly; access keyspace dangerous; own sliced inside
SCAN cursor [MATCH pattern] [COUNT count] [TYPE kind]
    List the keys one page at a time, using a cursor
    v1 generic 2.8.0 O(1); readonly; own alone inside
RANDOMKEY
    Return a key chosen at random
    v1 generic 1.0.0 O(1); readonly
RENAME key new-key
    Rename a key, replacing the target
    v1 generic 1.0.0 O(1); write; keys RW access delete
RENAMENX key new-key
    Rename a key if the target does not exist
    v1 generic 1.0.0 O(1); write fast; keys RW access delete
MOVE key database
    Move a key to another database
    v3 generic 1.0.0 O(1); write fast; keys RW access update
COPY source destination [DB database] [REPLACE]
    Copy a key
    v1 generic 6.2.0 O(N); write denyoom; keys RO access; log COPY COPY_TO
DUMP key
    Serialize a value in Redis' format, for RESTORE
    v3 generic 2.6.0 O(N); readonly; keys RO access
RESTORE key ttl payload [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]
    Create a key from a DUMP payload of raftkv or Redis
    v3 generic 2.6.0 O(N); write denyoom; keys OW update; access keyspace dangerous; \
    log RESTORE RESTORE_RELEASED RESTORE_JSON
    > k:new 0 PAYLOAD
    > k:1 9000000000000 PAYLOAD REPLACE ABSTTL IDLETIME 1
    > k:new 9000000 PAYLOAD FREQ 1
SORT key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC | DESC] [ALPHA] \
[STORE destination]
    Sort a list, set or sorted set, and return or store the result
    v2 generic 1.0.0 O(N+M*log(M)); write denyoom movablekeys; keys RO access; \
    log SORT_STORE; access list set sortedset dangerous; own may_grow
SORT_RO key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC | DESC] [ALPHA]
    Sort a list, set or sorted set and return the result (read-only SORT)
    v2 generic 7.0.0 O(N+M*log(M)); readonly movablekeys; keys RO access; \
    access list set sortedset dangerous
TOUCH key [key ...]
    Count how many of the keys exist
    v1 generic 3.2.1 O(N); readonly fast; keys RO
OBJECT subcommand [argument ...]
    Inspect how a value is stored
    v1 generic 2.2.3 -; -; own harmless
OBJECT|ENCODING key
    Return the encoding that Redis would use for a value
    v1 generic 2.2.3 O(1); readonly; keys RO
OBJECT|FREQ key
    Return an error if the key exists: access frequency is not tracked
    v1 generic 4.0.0 O(1); readonly; keys RO
OBJECT|IDLETIME key
    Return 0 if the key exists: access times are not tracked
    v1 generic 2.2.3 O(1); readonly; keys RO
OBJECT|REFCOUNT key
    Return 1 if the key exists: references are not counted
    v1 generic 2.2.3 O(1); readonly; keys RO
OBJECT|HELP
    List the subcommands
    v1 generic 6.2.0 O(1); loading stale; own read

HSET key field value [field value ...]
    Set fields of a hash
    v1 hash 2.0.0 O(1); write denyoom fast; keys RW update
HSETNX key field value
    Set a field of a hash if it does not exist
    v1 hash 2.0.0 O(1); write denyoom fast; keys RW insert; log HSET
HMSET key field value [field value ...]
    Set fields of a hash (old form of HSET)
    v1 hash 2.0.0 O(N); write denyoom fast; keys RW update; log HSET
HSETEX key [FNX | FXX] \
[EX seconds | PX milliseconds | EXAT unix-seconds | PXAT unix-milliseconds | KEEPTTL] \
FIELDS numfields field value [field value ...]
    Set hash fields and their TTL, with an optional condition
    v3 hash 8.0.0 O(N); write denyoom fast; keys RW update
HGET key field
    Return the value of a hash field
    v1 hash 2.0.0 O(1); readonly fast; keys RO access
HMGET key field [field ...]
    Return the values of several hash fields
    v1 hash 2.0.0 O(N); readonly fast; keys RO access
HGETEX key \
[EX seconds | PX milliseconds | EXAT unix-seconds | PXAT unix-milliseconds | PERSIST] \
FIELDS numfields field [field ...]
    Return the values of hash fields and optionally change their TTL
    v3 hash 8.0.0 O(N); write fast; keys RW access update
HGETDEL key FIELDS numfields field [field ...]
    Delete hash fields and return their values
    v3 hash 8.0.0 O(N); write fast; keys RW access delete
HEXPIRE key seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]
    Set the TTL of hash fields in seconds
    v3 hash 7.4.0 O(N); write fast; keys RW update
HPEXPIRE key milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]
    Set the TTL of hash fields in milliseconds
    v3 hash 7.4.0 O(N); write fast; keys RW update; log HEXPIRE
HEXPIREAT key unix-seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]
    Set when hash fields expire, as a Unix time in seconds
    v3 hash 7.4.0 O(N); write fast; keys RW update; log HEXPIRE
HPEXPIREAT key unix-milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]
    Set when hash fields expire, as a Unix time in milliseconds
    v3 hash 7.4.0 O(N); write fast; keys RW update; log HEXPIRE
HPERSIST key FIELDS numfields field [field ...]
    Remove the TTL of hash fields
    v3 hash 7.4.0 O(N); write fast; keys RW update
HTTL key FIELDS numfields field [field ...]
    Return the remaining TTL of hash fields in seconds
    v3 hash 7.4.0 O(N); readonly fast; keys RO access
HPTTL key FIELDS numfields field [field ...]
    Return the remaining TTL of hash fields in milliseconds
    v3 hash 7.4.0 O(N); readonly fast; keys RO access
HEXPIRETIME key FIELDS numfields field [field ...]
    Return when hash fields expire, as a Unix time in seconds
    v3 hash 7.4.0 O(N); readonly fast; keys RO access
HPEXPIRETIME key FIELDS numfields field [field ...]
    Return when hash fields expire, as a Unix time in milliseconds
    v3 hash 7.4.0 O(N); readonly fast; keys RO access
HGETALL key
    Return all fields and values of a hash
    v1 hash 2.0.0 O(N); readonly; keys RO access
HDEL key field [field ...]
    Delete fields of a hash
    v1 hash 2.0.0 O(N); write fast; keys RW delete
HEXISTS key field
    Check whether a hash has a field
    v1 hash 2.0.0 O(1); readonly fast; keys RO
HLEN key
    Count the fields of a hash
    v1 hash 2.0.0 O(1); readonly fast; keys RO
HSTRLEN key field
    Return the length in bytes of a hash field's value
    v1 hash 3.2.0 O(1); readonly fast; keys RO
HKEYS key
    Return all field names of a hash
    v1 hash 2.0.0 O(N); readonly; keys RO access
HVALS key
    Return all values of a hash
    v1 hash 2.0.0 O(N); readonly; keys RO access
HINCRBY key field amount
    Add to the integer in a hash field
    v1 hash 2.0.0 O(1); write denyoom fast; keys RW access update
HINCRBYFLOAT key field amount
    Add to the decimal number in a hash field
    v1 hash 2.6.0 O(1); write denyoom fast; keys RW access update
HRANDFIELD key [count [WITHVALUES]]
    Return hash fields chosen at random
    v1 hash 6.2.0 O(N); readonly; keys RO access
HSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES]
    List the fields and values of a hash one page at a time
    v1 hash 2.8.0 O(1); readonly; keys RO access

LPUSH key element [element ...]
    Add elements at the head of a list
    v1 list 1.0.0 O(1); write denyoom fast; keys RW insert; log LIST_PUSH
RPUSH key element [element ...]
    Add elements at the tail of a list
    v1 list 1.0.0 O(1); write denyoom fast; keys RW insert; log LIST_PUSH
LPUSHX key element [element ...]
    Add elements at the head of a list, only if the list exists
    v1 list 2.2.0 O(1); write denyoom fast; keys RW insert; log LIST_PUSH
RPUSHX key element [element ...]
    Add elements at the tail of a list, only if the list exists
    v1 list 2.2.0 O(1); write denyoom fast; keys RW insert; log LIST_PUSH
LPOP key [count]
    Remove and return the first elements of a list
    v1 list 1.0.0 O(N); write fast; keys RW access delete; log LIST_POP
RPOP key [count]
    Remove and return the last elements of a list
    v1 list 1.0.0 O(N); write fast; keys RW access delete; log LIST_POP
LMPOP numkeys key [key ...] LEFT|RIGHT [COUNT count]
    Pop elements from the first of several lists that is not empty
    v1 list 7.0.0 O(N+M); write movablekeys; keys RW access delete
BLPOP key [key ...] seconds
    Pop the head of the first non-empty list, or wait for an element
    v2 list 2.0.0 O(N); write blocking; keys RW access delete; log LIST_POP_FIRST
BRPOP key [key ...] seconds
    Pop the tail of the first non-empty list, or wait for an element
    v2 list 2.0.0 O(N); write blocking; keys RW access delete; log LIST_POP_FIRST
BLMPOP seconds numkeys key [key ...] LEFT|RIGHT [COUNT count]
    Pop elements from the first non-empty list, or wait for some
    v2 list 7.0.0 O(N+M); write blocking movablekeys; keys RW access delete; log LMPOP
LLEN key
    Return the length of a list
    v1 list 1.0.0 O(1); readonly fast; keys RO
LRANGE key first last
    Return the list elements between two indexes
    v1 list 1.0.0 O(S+N); readonly; keys RO access
LINDEX key index
    Return the list element at an index
    v1 list 1.0.0 O(N); readonly; keys RO access
LSET key index element
    Replace the list element at an index
    v1 list 1.0.0 O(N); write denyoom; keys RW update
LINSERT key BEFORE|AFTER pivot element
    Insert an element next to the first occurrence of a pivot
    v1 list 2.2.0 O(N); write denyoom; keys RW insert
LREM key count element
    Remove occurrences of an element from a list
    v1 list 1.0.0 O(N+M); write; keys RW delete
LTRIM key first last
    Keep only the list elements between two indexes
    v1 list 1.0.0 O(N); write; keys RW delete
LMOVE source destination LEFT|RIGHT LEFT|RIGHT
    Move an element from either end of a list to either end of another
    v1 list 6.2.0 O(1); write denyoom; keys RW access delete
RPOPLPUSH source destination
    Move the tail of a list to the head of another (old form of LMOVE)
    v1 list 1.2.0 O(1); write denyoom; keys RW access delete; log LMOVE
BLMOVE source destination LEFT|RIGHT LEFT|RIGHT seconds
    Like LMOVE, but wait for an element if the source is empty
    v2 list 6.2.0 O(1); write denyoom blocking; keys RW access delete; log LMOVE
BRPOPLPUSH source destination seconds
    Like RPOPLPUSH, but wait for an element if the source is empty (old form of BLMOVE)
    v2 list 2.2.0 O(1); write denyoom blocking; keys RW access delete; log LMOVE
LPOS key element [RANK rank] [COUNT count] [MAXLEN length]
    Find the indexes at which an element occurs in a list
    v1 list 6.0.6 O(N); readonly; keys RO access

SADD key member [member ...]
    Add members to a set
    v1 set 1.0.0 O(1); write denyoom fast; keys RW insert
SREM key member [member ...]
    Remove members from a set
    v1 set 1.0.0 O(N); write fast; keys RW delete
SISMEMBER key member
    Check whether a set contains a member
    v1 set 1.0.0 O(1); readonly fast; keys RO
SMISMEMBER key member [member ...]
    Check which of several members a set contains
    v1 set 6.2.0 O(N); readonly fast; keys RO access
SMEMBERS key
    Return all members of a set
    v1 set 1.0.0 O(N); readonly; keys RO access
SCARD key
    Count the members of a set
    v1 set 1.0.0 O(1); readonly fast; keys RO
SPOP key [count]
    Remove and return set members chosen at random
    v1 set 1.0.0 O(1); write fast; keys RW access delete
SRANDMEMBER key [count]
    Return set members chosen at random
    v1 set 1.0.0 O(1); readonly; keys RO access
SMOVE source destination member
    Move a member from one set to another
    v1 set 1.0.0 O(1); write fast; keys RW access delete
SINTER key [key ...]
    Compute the intersection of sets
    v1 set 1.0.0 O(N*M); readonly; keys RO access
SINTERCARD numkeys key [key ...] [LIMIT limit]
    Count the members in the intersection of sets
    v1 set 7.0.0 O(N*M); readonly movablekeys; keys RO access
SINTERSTORE destination key [key ...]
    Compute the intersection of sets and store it
    v1 set 1.0.0 O(N*M); write denyoom; keys RW update
SUNION key [key ...]
    Compute the union of sets
    v1 set 1.0.0 O(N); readonly; keys RO access
SUNIONSTORE destination key [key ...]
    Compute the union of sets and store it
    v1 set 1.0.0 O(N); write denyoom; keys OW update
SDIFF key [key ...]
    Return the members of the first set that are in none of the others
    v1 set 1.0.0 O(N); readonly; keys RO access
SDIFFSTORE destination key [key ...]
    Store the members of the first set that are in none of the others
    v1 set 1.0.0 O(N); write denyoom; keys OW update
SSCAN key cursor [MATCH pattern] [COUNT count]
    List the members of a set one page at a time
    v1 set 2.8.0 O(1); readonly; keys RO access

ZADD key [NX | XX] [GT | LT] [CH] [INCR] score member [score member ...]
    Add members to a sorted set, or change their scores
    v1 sorted-set 1.2.0 O(log(N)); write denyoom fast; keys RW update
ZINCRBY key amount member
    Add to the score of a member
    v1 sorted-set 1.2.0 O(log(N)); write denyoom fast; keys RW access update; log ZADD
ZREM key member [member ...]
    Remove members from a sorted set
    v1 sorted-set 1.2.0 O(M*log(N)); write fast; keys RW delete
ZSCORE key member
    Return the score of a member
    v1 sorted-set 1.2.0 O(1); readonly fast; keys RO access
ZMSCORE key member [member ...]
    Return the scores of several members
    v1 sorted-set 6.2.0 O(N); readonly fast; keys RO access
ZCARD key
    Count the members of a sorted set
    v1 sorted-set 1.2.0 O(1); readonly fast; keys RO
ZCOUNT key min max
    Count the members in a score range
    v1 sorted-set 2.0.0 O(log(N)); readonly fast; keys RO access
ZLEXCOUNT key min max
    Count the members in a lexicographic range
    v1 sorted-set 2.8.9 O(log(N)); readonly fast; keys RO access
ZRANK key member [WITHSCORE]
    Return the rank of a member, lowest score first
    v1 sorted-set 2.0.0 O(log(N)); readonly fast; keys RO access
ZREVRANK key member [WITHSCORE]
    Return the rank of a member, highest score first
    v1 sorted-set 2.0.0 O(log(N)); readonly fast; keys RO access
ZRANGE key min max [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]
    Return the members in a rank, score or lexicographic range
    v1 sorted-set 1.2.0 O(log(N)+M); readonly; keys RO access
    > k:1 [m [z BYLEX
    > k:1 0 (2 BYSCORE LIMIT 0 2
    > k:1 0 1 REV WITHSCORES
ZRANGESTORE destination source min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]
    Store the members in a rank, score or lexicographic range
    v1 sorted-set 6.2.0 O(log(N)+M); write denyoom; keys OW update
    > k:new k:1 [m [z BYLEX
    > k:new k:1 0 2 BYSCORE LIMIT 0 2
    > k:new k:1 0 1 REV
ZREVRANGE key first last [WITHSCORES]
    Return the members in a rank range, highest score first
    v1 sorted-set 1.2.0 O(log(N)+M); readonly; keys RO access
ZRANGEBYSCORE key min max [WITHSCORES] [LIMIT offset count]
    Return the members in a score range
    v1 sorted-set 1.0.5 O(log(N)+M); readonly; keys RO access
ZREVRANGEBYSCORE key max min [WITHSCORES] [LIMIT offset count]
    Return the members in a score range, highest first
    v1 sorted-set 2.2.0 O(log(N)+M); readonly; keys RO access
ZRANGEBYLEX key min max [LIMIT offset count]
    Return the members in a lexicographic range
    v1 sorted-set 2.8.9 O(log(N)+M); readonly; keys RO access
ZREVRANGEBYLEX key max min [LIMIT offset count]
    Return the members in a lexicographic range, highest first
    v1 sorted-set 2.8.9 O(log(N)+M); readonly; keys RO access
ZREMRANGEBYRANK key first last
    Remove the members in a rank range
    v1 sorted-set 2.0.0 O(log(N)+M); write; keys RW delete; log ZREMRANGE
ZREMRANGEBYSCORE key min max
    Remove the members in a score range
    v1 sorted-set 1.2.0 O(log(N)+M); write; keys RW delete; log ZREMRANGE
ZREMRANGEBYLEX key min max
    Remove the members in a lexicographic range
    v1 sorted-set 2.8.9 O(log(N)+M); write; keys RW delete; log ZREMRANGE
ZPOPMIN key [count]
    Remove and return the members with the lowest scores
    v1 sorted-set 5.0.0 O(log(N)*M); write fast; keys RW access delete; log ZPOP
ZPOPMAX key [count]
    Remove and return the members with the highest scores
    v1 sorted-set 5.0.0 O(log(N)*M); write fast; keys RW access delete; log ZPOP
ZMPOP numkeys key [key ...] MIN|MAX [COUNT count]
    Pop members from the first of several sorted sets that is not empty
    v1 sorted-set 7.0.0 O(K); write movablekeys; keys RW access delete
BZPOPMIN key [key ...] seconds
    Pop the lowest-scored member of the first non-empty sorted set, or wait for one
    v2 sorted-set 5.0.0 O(log(N)); write blocking fast; keys RW access delete; log ZPOP_FIRST
BZPOPMAX key [key ...] seconds
    Pop the highest-scored member of the first non-empty sorted set, or wait for one
    v2 sorted-set 5.0.0 O(log(N)); write blocking fast; keys RW access delete; log ZPOP_FIRST
BZMPOP seconds numkeys key [key ...] MIN|MAX [COUNT count]
    Pop members from the first non-empty sorted set, or wait for some
    v2 sorted-set 7.0.0 O(K)+O(M*log(N)); write blocking movablekeys; keys RW access delete; \
    log ZMPOP
ZRANDMEMBER key [count [WITHSCORES]]
    Return sorted set members chosen at random
    v1 sorted-set 6.2.0 O(N); readonly; keys RO access
ZSCAN key cursor [MATCH pattern] [COUNT count]
    List the members and scores of a sorted set one page at a time
    v1 sorted-set 2.8.0 O(1); readonly; keys RO access
ZUNION numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX|COUNT] [WITHSCORES]
    Compute the union of sorted sets
    v1 sorted-set 6.2.0 O(N); readonly movablekeys; keys RO access
ZUNIONSTORE destination numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX|COUNT]
    Compute the union of sorted sets and store it
    v1 sorted-set 2.0.0 O(N); write denyoom movablekeys; keys OW update; \
    log ZUNIONSTORE ZUNIONSTORE_COUNT
ZINTER numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX|COUNT] [WITHSCORES]
    Compute the intersection of sorted sets
    v1 sorted-set 6.2.0 O(N*K); readonly movablekeys; keys RO access
ZINTERCARD numkeys key [key ...] [LIMIT limit]
    Count the members in the intersection of sorted sets
    v1 sorted-set 7.0.0 O(N*K); readonly movablekeys; keys RO access
ZINTERSTORE destination numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX|COUNT]
    Compute the intersection of sorted sets and store it
    v1 sorted-set 2.0.0 O(N*K); write denyoom movablekeys; keys OW update; \
    log ZINTERSTORE ZINTERSTORE_COUNT
ZDIFF numkeys key [key ...] [WITHSCORES]
    Return the members of the first sorted set that are in none of the others
    v1 sorted-set 6.2.0 O(L + (N-K)log(N)); readonly movablekeys; keys RO access
ZDIFFSTORE destination numkeys key [key ...]
    Store the members of the first sorted set that are in none of the others
    v1 sorted-set 6.2.0 O(L + (N-K)log(N)); write denyoom movablekeys; keys OW update

PFADD key [element ...]
    Record elements in a HyperLogLog, to estimate how many are distinct
    v3 hyperloglog 2.8.9 O(1); write denyoom fast; keys RW insert
PFCOUNT key [key ...]
    Estimate the number of distinct elements across HyperLogLogs
    v3 hyperloglog 2.8.9 O(N); readonly; keys RW access
PFMERGE destination [key ...]
    Combine HyperLogLogs into the destination key
    v3 hyperloglog 2.8.9 O(N); write denyoom; keys RW access insert

XADD key [NOMKSTREAM] [KEEPREF|DELREF|ACKED] [(MAXLEN length | MINID id) [LIMIT count]] \
id field value [field value ...]
    Add an entry to a stream
    v3 stream 5.0.0 O(1); write denyoom fast; keys RW update; log XADD XADD_WITH
    > k:1 3-1 m m
    > k:1 NOMKSTREAM MAXLEN 2 3-* m m
    > k:1 MINID ~ 0 LIMIT 2 3-1 m m
    > k:1 KEEPREF 3-1 m m
    > k:1 DELREF MAXLEN 1 3-1 m m
    > k:1 ACKED MINID 3 3-1 m m
XTRIM key MAXLEN|MINID threshold [LIMIT count] [KEEPREF|DELREF|ACKED]
    Remove the oldest entries of a stream
    v3 stream 5.0.0 O(N); write; keys RW delete; log XTRIM XTRIM_WITH
    > k:1 MAXLEN 1
    > k:1 MINID = 2
    > k:1 MAXLEN ~ 9 LIMIT 2
    > k:1 MAXLEN 1 KEEPREF
    > k:1 MAXLEN 1 DELREF
    > k:1 MINID 3 ACKED
XDEL key id [id ...]
    Remove stream entries by id
    v3 stream 5.0.0 O(N); write fast; keys RW delete
XDELEX key [KEEPREF|DELREF|ACKED] IDS numids id [id ...]
    Remove stream entries by id, with a rule for those that consumer groups refer to
    v6 stream 8.2.0 O(N); write fast; keys RW delete
    > k:1 IDS 1 1-1
    > k:1 KEEPREF IDS 1 1-1
    > k:1 DELREF IDS 2 1-1 3-1
    > k:1 ACKED IDS 1 2-1
XSETID key id [ENTRIESADDED count] [MAXDELETEDID id]
    Set the last id of a stream
    v3 stream 5.0.0 O(1); write denyoom fast; keys RW update
XLEN key
    Count the entries of a stream
    v3 stream 5.0.0 O(1); readonly fast; keys RO
XRANGE key start end [COUNT count]
    Return the stream entries in an id range
    v3 stream 5.0.0 O(N); readonly; keys RO access
XREVRANGE key end start [COUNT count]
    Return the stream entries in an id range, newest first
    v3 stream 5.0.0 O(N); readonly; keys RO access
XREAD [COUNT count] [BLOCK milliseconds] STREAMS stream [stream ...] id [id ...]
    Return the stream entries after given ids, optionally waiting for new ones
    v3 stream 5.0.0 O(N); readonly blocking movablekeys; keys RO access; arity -4
XREADGROUP GROUP group consumer [COUNT count] [BLOCK milliseconds] [CLAIM milliseconds] [NOACK] \
STREAMS stream [stream ...] id [id ...]
    Deliver new entries to a consumer in a group, or redeliver its pending entries
    v3 stream 5.0.0 O(N); write blocking movablekeys; keys RO access; arity -7; \
    log XREADGROUP XREADGROUP_CLAIM
    > GROUP m m STREAMS k:1 >
    > GROUP m m COUNT 2 BLOCK 1 NOACK STREAMS k:1 k:2 0 >
    > GROUP m m CLAIM 9000000 STREAMS k:1 k:2 0 >
XACK key group id [id ...]
    Acknowledge entries that were delivered to a consumer group
    v3 stream 5.0.0 O(N); write fast; keys RW update
XACKDEL key group [KEEPREF|DELREF|ACKED] IDS numids id [id ...]
    Acknowledge pending entries and remove them from the stream
    v6 stream 8.2.0 O(N); write fast; keys RW update delete
    > k:1 m IDS 1 1-1
    > k:1 m KEEPREF IDS 1 1-1
    > k:1 m DELREF IDS 2 1-1 2-1
    > k:1 m ACKED IDS 1 1-1
XNACK key group SILENT|FAIL|FATAL IDS numids id [id ...] [RETRYCOUNT count] [FORCE]
    Release pending entries, so that any consumer can claim them at once
    v6 stream 8.8.0 O(N); write fast; keys RW update
    > k:1 m SILENT IDS 1 1-1
    > k:1 m FAIL IDS 2 1-1 2-1 RETRYCOUNT 3 FORCE
    > k:1 m FATAL IDS 1 1-1
XPENDING key group [[IDLE milliseconds] start end count [consumer]]
    List a consumer group's delivered but unacknowledged entries
    v3 stream 5.0.0 O(N); readonly; keys RO access
XCLAIM key group consumer milliseconds id [id ...] [IDLE milliseconds] \
[TIME unix-milliseconds] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID id]
    Reassign pending entries to a consumer, by id
    v3 stream 5.0.0 O(log(N)); write fast; keys RW update
XAUTOCLAIM key group consumer milliseconds start [COUNT count] [JUSTID]
    Reassign pending entries that have been idle too long to a consumer
    v3 stream 6.2.0 O(1); write fast; keys RW delete
XGROUP subcommand [argument ...]
    Manage the consumer groups of a stream
    v3 stream 5.0.0 -; -
XGROUP|CREATE key group id [MKSTREAM] [ENTRIESREAD count]
    Add a consumer group to a stream
    v3 stream 5.0.0 O(1); write denyoom; keys RW insert; log XGROUP_CREATE
XGROUP|SETID key group id [ENTRIESREAD count]
    Set the id after which a consumer group continues reading
    v3 stream 5.0.0 O(1); write; keys RW update; log XGROUP_SETID
XGROUP|DESTROY key group
    Remove a consumer group
    v3 stream 5.0.0 O(N); write; keys RW delete; log XGROUP_DESTROY
XGROUP|CREATECONSUMER key group consumer
    Add a consumer to a group
    v3 stream 6.2.0 O(1); write denyoom; keys RW insert; log XGROUP_CREATECONSUMER
XGROUP|DELCONSUMER key group consumer
    Remove a consumer and its pending entries from a group
    v3 stream 5.0.0 O(1); write; keys RW delete; log XGROUP_DELCONSUMER
XGROUP|HELP
    List the subcommands
    v3 stream 5.0.0 O(1); loading stale; own read
XINFO subcommand [argument ...]
    Inspect a stream and its consumer groups
    v3 stream 5.0.0 -; -
XINFO|STREAM key [FULL [COUNT count]]
    Describe a stream
    v3 stream 5.0.0 O(1); readonly; keys RO access
    > k:1
    > k:1 FULL COUNT 2
XINFO|GROUPS key
    Describe the consumer groups of a stream
    v3 stream 5.0.0 O(1); readonly; keys RO access
XINFO|CONSUMERS key group
    Describe the consumers of a group
    v3 stream 5.0.0 O(1); readonly; keys RO access
XINFO|HELP
    List the subcommands
    v3 stream 5.0.0 O(1); loading stale; own read

JSON.SET key path value [NX | XX]
    Set a JSON document, or the values at a path
    v7 json 8.0.0 O(N); write denyoom; keys RW access update variable_flags; \
    log JSON_SET_ROOT JSON_SET
    > k:new $ '{"a":1}' NX
    > k:1 $.n 2 XX
    > k:1 . [1]
JSON.MSET key path value [key path value ...]
    Set values in several JSON documents at once
    v7 json 8.0.0 O(N); write denyoom; keys RW access update variable_flags; log JSON_MSET
    > k:1 $.n 2 k:new $ [1]
JSON.MERGE key path value
    Apply a merge patch to the values at a path
    v7 json 8.0.0 O(N); write denyoom; keys RW access update; log JSON_MERGE; arity -4
    > k:1 $ '{"n":null,"m":1}'
JSON.GET key [INDENT indent] [NEWLINE newline] [SPACE space] [path ...]
    Return a JSON document, or the values at some paths
    v7 json 8.0.0 O(N); readonly; keys RO access
    > k:1
    > k:1 $
    > k:1 INDENT _ NEWLINE / SPACE _ $.n $.a
JSON.MGET key [key ...] path
    Return the values at one path in several JSON documents
    v7 json 8.0.0 O(N); readonly; keys RO access
    > k:1 k:2 $.n
JSON.DEL key [path]
    Delete a JSON document, or the values at a path
    v7 json 8.0.0 O(N); write; keys RW access delete variable_flags; log JSON_DEL_ROOT JSON_DEL
    > k:1
    > k:1 $.n
JSON.FORGET key [path]
    Delete a JSON document, or the values at a path (another name of JSON.DEL)
    v7 json 8.0.0 O(N); write; keys RW access delete variable_flags; log JSON_DEL_ROOT JSON_DEL
    > k:1
    > k:1 $.n
JSON.TYPE key [path]
    Return the types of the values at a path
    v7 json 8.0.0 O(N); readonly; keys RO access
    > k:1 $.n
JSON.CLEAR key [path]
    Empty the arrays and objects at a path, and set its numbers to 0
    v7 json 8.0.0 O(N); write; keys RW access update; log JSON_CLEAR
    > k:1 $.a
JSON.TOGGLE key path
    Negate the booleans at a path
    v7 json 8.0.0 O(N); write denyoom; keys RW access update; log JSON_TOGGLE
    > k:1 $.b
JSON.NUMINCRBY key path number
    Add to the numbers at a path
    v7 json 8.0.0 O(N); write; keys RW access update; log JSON_NUMINCRBY
    > k:1 $.n 2
JSON.NUMMULTBY key path number
    Multiply the numbers at a path
    v7 json 8.0.0 O(N); write; keys RW access update; log JSON_NUMMULTBY
    > k:1 $.n 2
JSON.STRAPPEND key [path] string
    Append to the strings at a path
    v7 json 8.0.0 O(N); write denyoom; keys RW access update; log JSON_STRAPPEND
    > k:1 $.s '"x"'
JSON.STRLEN key [path]
    Return the lengths in bytes of the strings at a path
    v7 json 8.0.0 O(N); readonly; keys RO access
    > k:1 $.s
JSON.ARRAPPEND key path value [value ...]
    Append to the arrays at a path
    v7 json 8.0.0 O(N); write denyoom; keys RW access update; log JSON_ARRINSERT
    > k:1 $.a 4 5
JSON.ARRINSERT key path index value [value ...]
    Insert into the arrays at a path, before an index
    v7 json 8.0.0 O(N); write denyoom; keys RW access update; log JSON_ARRINSERT
    > k:1 $.a 0 4 5
JSON.ARRPOP key [path [index]]
    Remove and return an element of the arrays at a path
    v7 json 8.0.0 O(N); write; keys RW access update; log JSON_ARRPOP
    > k:1 $.a 0
JSON.ARRTRIM key path first last
    Keep only a range of the arrays at a path
    v7 json 8.0.0 O(N); write; keys RW access update; log JSON_ARRTRIM
    > k:1 $.a 0 1
JSON.ARRINDEX key path value [start [stop]]
    Return the first index of a value in the arrays at a path
    v7 json 8.0.0 O(N); readonly; keys RO access
    > k:1 $.a 2 0 3
JSON.ARRLEN key [path]
    Return the lengths of the arrays at a path
    v7 json 8.0.0 O(N); readonly; keys RO access
    > k:1 $.a
JSON.OBJKEYS key [path]
    Return the names in the objects at a path
    v7 json 8.0.0 O(N); readonly; keys RO access
    > k:1 $
JSON.OBJLEN key [path]
    Return the number of members of the objects at a path
    v7 json 8.0.0 O(N); readonly; keys RO access
    > k:1 $
JSON.DEBUG subcommand [argument ...]
    Inspect how a JSON document is stored
    v7 json 8.0.0 -; -; own harmless
JSON.DEBUG|MEMORY key [path]
    Return the sizes in bytes of the values at a path
    v7 json 8.0.0 O(N); readonly; keys RO access
    > k:1 $.a
JSON.DEBUG|HELP
    List the subcommands
    v7 json 8.0.0 O(1); loading stale; own read

FT.CREATE index [option ...] SCHEMA field type [argument ...]
    Create a search index on hashes or JSON documents
    v7 search 8.0.0 O(N); write denyoom noscript; log FT_CREATE; own index outside audited
    > i ON HASH PREFIX 1 k: SCHEMA f TAG
FT.DROPINDEX index [DD]
    Drop a search index, and optionally delete its documents
    v7 search 8.0.0 O(N); write noscript; log FT_DROPINDEX; own index outside audited
FT.ALIASADD alias index
    Give a search index another name
    v8 search 8.0.0 O(N); write noscript; log FT_ALIASADD; own index outside audited
    > alias i
FT.ALIASUPDATE alias index
    Add an alias, or move it to another search index
    v8 search 8.0.0 O(N); write noscript; log FT_ALIASUPDATE; own index outside audited
    > alias i
FT.ALIASDEL alias
    Remove an alias of a search index
    v8 search 8.0.0 O(N); write noscript; log FT_ALIASDEL; own index outside audited
    > alias
FT.SEARCH index query [option ...]
    Return the documents that match a query
    v7 search 8.0.0 O(N); readonly noscript; own index sliced
    > i * LIMIT 0 1
FT.AGGREGATE index query [option ...]
    Group, transform and sort the documents that match a query
    v8 search 8.0.0 O(N); readonly noscript; own index sliced
    > i * GROUPBY 1 @f REDUCE COUNT 0
FT.CURSOR (READ | DEL) index cursor [COUNT count]
    Read the next rows of an aggregation, or discard them
    v8 search 8.0.0 O(N); readonly noscript; own index sliced
    > READ i 1
FT.HYBRID index SEARCH query option [option ...]
    Combine the results of a text search and of a vector search
    v8 search 8.4.0 O(N); readonly noscript; own index sliced
    > i SEARCH * VSIM @f $v
FT.INFO index
    Return the definition and the size of a search index
    v7 search 8.0.0 O(1); readonly noscript; own index sliced
FT._LIST
    List the search indexes
    v7 search 8.0.0 O(N); readonly

GEOADD key [NX | XX] [CH] longitude latitude member [longitude latitude member ...]
    Add members with coordinates to a sorted set, or update their coordinates
    v3 geo 3.2.0 O(log(N)); write denyoom; keys RW update; log ZADD
GEOPOS key [member ...]
    Return the coordinates of members
    v3 geo 3.2.0 O(N); readonly; keys RO access
GEOHASH key [member ...]
    Return the coordinates of members as standard geohashes
    v3 geo 3.2.0 O(N); readonly; keys RO access
GEODIST key member member [M | KM | FT | MI]
    Return the distance between two members
    v3 geo 3.2.0 O(1); readonly; keys RO access
GEOSEARCH key (FROMMEMBER member | FROMLONLAT longitude latitude) \
(BYRADIUS radius unit | BYBOX width height unit) [ASC | DESC] [COUNT count [ANY]] \
[WITHCOORD] [WITHDIST] [WITHHASH]
    Return the members within a circle or a box
    v3 geo 6.2.0 O(N+log(M)); readonly; keys RO access
GEOSEARCHSTORE destination source (FROMMEMBER member | FROMLONLAT longitude latitude) \
(BYRADIUS radius unit | BYBOX width height unit) [ASC | DESC] [COUNT count [ANY]] [STOREDIST]
    Store the members within a circle or a box
    v3 geo 6.2.0 O(N+log(M)); write denyoom; keys OW update
GEORADIUS key longitude latitude radius unit [WITHCOORD] [WITHDIST] [WITHHASH] \
[COUNT count [ANY]] [ASC | DESC] \
[STORE destination | STOREDIST destination]
    Return or store the members within a circle (old form of GEOSEARCH)
    v3 geo 3.2.0 O(N+log(M)); write denyoom movablekeys; keys RO access; \
    log GEOSEARCHSTORE; own may_grow
GEORADIUS_RO key longitude latitude radius unit [WITHCOORD] [WITHDIST] [WITHHASH] \
[COUNT count [ANY]] [ASC | DESC]
    Return the members within a circle (old form of GEOSEARCH)
    v3 geo 3.2.10 O(N+log(M)); readonly; keys RO access
GEORADIUSBYMEMBER key member radius unit [WITHCOORD] [WITHDIST] [WITHHASH] \
[COUNT count [ANY]] [ASC | DESC] \
[STORE destination | STOREDIST destination]
    Return or store the members within a radius of a member (old form of GEOSEARCH)
    v3 geo 3.2.0 O(N+log(M)); write denyoom movablekeys; keys RO access; \
    log GEOSEARCHSTORE; own may_grow
GEORADIUSBYMEMBER_RO key member radius unit [WITHCOORD] [WITHDIST] [WITHHASH] \
[COUNT count [ANY]] [ASC | DESC]
    Return the members within a radius of a member (old form of GEOSEARCH)
    v3 geo 3.2.10 O(N+log(M)); readonly; keys RO access

WATCH key [key ...]
    Make the next EXEC abort if any of the keys changes
    v1 transactions 2.2.0 O(1); noscript loading stale fast allow_busy; keys RO; own watch stateful
MULTI
    Queue the commands that follow, until EXEC
    v1 transactions 1.2.0 O(1); noscript loading stale fast allow_busy; own stateful
EXEC
    Execute the queued commands atomically
    v1 transactions 1.2.0 O(N); noscript loading stale skip_slowlog; own stateful
DISCARD
    Drop the queued commands and leave MULTI
    v1 transactions 2.0.0 O(N); noscript loading stale fast allow_busy; own stateful
UNWATCH
    Stop watching all keys
    v1 transactions 2.2.0 O(N); noscript loading stale fast allow_busy; own inside stateful

EVAL script numkeys [key ...] [argument ...]
    Run a Lua script
    v2 scripting 2.6.0 -; noscript stale skip_monitor no_mandatory_keys movablekeys; \
    keys RW access update; log EVAL SCRIPTED
EVALSHA digest numkeys [key ...] [argument ...]
    Run a cached Lua script by its SHA-1 digest
    v2 scripting 2.6.0 -; noscript stale skip_monitor no_mandatory_keys movablekeys; \
    keys RW access update; log EVAL SCRIPTED
EVAL_RO script numkeys [key ...] [argument ...]
    Run a Lua script that may not write
    v3 scripting 7.0.0 -; readonly noscript stale skip_monitor no_mandatory_keys movablekeys; \
    keys RO access; own alone
EVALSHA_RO digest numkeys [key ...] [argument ...]
    Run a cached Lua script that may not write, by its SHA-1 digest
    v3 scripting 7.0.0 -; readonly noscript stale skip_monitor no_mandatory_keys movablekeys; \
    keys RO access; own alone
SCRIPT subcommand [argument ...]
    Manage the script cache
    v2 scripting 2.6.0 -; -
SCRIPT|LOAD script
    Cache a script on all nodes and return its SHA-1 digest
    v2 scripting 2.6.0 O(N); noscript stale; log EVAL SCRIPT_LOAD
SCRIPT|EXISTS digest [digest ...]
    Check which scripts are cached
    v2 scripting 2.6.0 O(N); noscript; own read
SCRIPT|FLUSH [ASYNC | SYNC]
    Empty the script cache
    v2 scripting 2.6.0 O(N); noscript; log SCRIPT_FLUSH
SCRIPT|KILL
    Always reply NOTBUSY: scripts are stopped by their limits instead
    v3 scripting 2.6.0 O(1); noscript allow_busy
SCRIPT|DEBUG YES|SYNC|NO
    Accept only NO: there is no debugger
    v3 scripting 3.2.0 O(1); noscript
SCRIPT|HELP
    List the subcommands
    v2 scripting 5.0.0 O(1); loading stale
FCALL function numkeys [key ...] [argument ...]
    Call a function from a loaded library
    v3 scripting 7.0.0 -; noscript stale skip_monitor no_mandatory_keys movablekeys; \
    keys RW access update; log EVAL SCRIPTED
FCALL_RO function numkeys [key ...] [argument ...]
    Call a read-only function from a loaded library
    v3 scripting 7.0.0 -; readonly noscript stale skip_monitor no_mandatory_keys movablekeys; \
    keys RO access; own alone
FUNCTION subcommand [argument ...]
    Manage function libraries
    v3 scripting 7.0.0 -; -
FUNCTION|LOAD [REPLACE] code
    Load a library on all nodes and return its name
    v3 scripting 7.0.0 O(1); write denyoom noscript; log EVAL FUNCTION_LOAD
FUNCTION|DELETE library
    Remove a library
    v3 scripting 7.0.0 O(1); write noscript; log FUNCTION_DELETE
FUNCTION|FLUSH [ASYNC | SYNC]
    Remove all libraries
    v3 scripting 7.0.0 O(N); write noscript; log FUNCTION_FLUSH
FUNCTION|LIST [LIBRARYNAME pattern] [WITHCODE]
    List the libraries and their functions
    v3 scripting 7.0.0 O(N); noscript; own read
FUNCTION|DUMP
    Serialize all libraries into one payload in Redis' format
    v3 scripting 7.0.0 O(N); noscript; own read
FUNCTION|RESTORE payload [FLUSH | APPEND | REPLACE]
    Load the libraries in a FUNCTION DUMP payload
    v3 scripting 7.0.0 O(N); write denyoom noscript; log EVAL FUNCTION_LOAD
FUNCTION|STATS
    Count the libraries and functions
    v3 scripting 7.0.0 O(1); noscript allow_busy; own read
FUNCTION|KILL
    Always reply NOTBUSY: functions are stopped by their limits instead
    v3 scripting 7.0.0 O(1); noscript allow_busy
FUNCTION|HELP
    List the subcommands
    v3 scripting 7.0.0 O(1); loading stale

SUBSCRIBE channel [channel ...]
    Subscribe to channels
    v2 pubsub 2.0.0 O(N); pubsub noscript loading stale; own ordered stateful
UNSUBSCRIBE [channel ...]
    Unsubscribe from the given channels, or from all
    v2 pubsub 2.0.0 O(N); pubsub noscript loading stale; own ordered stateful
PSUBSCRIBE pattern [pattern ...]
    Subscribe to channel patterns
    v2 pubsub 2.0.0 O(N); pubsub noscript loading stale; own ordered stateful
PUNSUBSCRIBE [pattern ...]
    Unsubscribe from the given patterns, or from all
    v2 pubsub 2.0.0 O(N); pubsub noscript loading stale; own ordered stateful
PUBLISH channel message
    Send a message to a channel's subscribers on every node
    v2 pubsub 2.0.0 O(N+M); pubsub loading stale fast; own ordered
SSUBSCRIBE shardchannel [shardchannel ...]
    Subscribe to shard channels, which have their own namespace
    v2 pubsub 7.0.0 O(N); pubsub noscript loading stale; keys not_key; own ordered stateful
SUNSUBSCRIBE [shardchannel ...]
    Unsubscribe from the given shard channels, or from all
    v2 pubsub 7.0.0 O(N); pubsub noscript loading stale; keys not_key; own ordered stateful
SPUBLISH shardchannel message
    Send a message to a shard channel's subscribers on every node
    v2 pubsub 7.0.0 O(N); pubsub loading stale fast; keys not_key; own ordered
PUBSUB subcommand [argument ...]
    Inspect the subscriptions on all nodes
    v2 pubsub 2.8.0 -; -
PUBSUB|CHANNELS [pattern]
    List the channels with subscribers on all nodes
    v2 pubsub 2.8.0 O(N); pubsub loading stale
PUBSUB|NUMSUB [channel ...]
    Count the subscribers of channels on all nodes
    v2 pubsub 2.8.0 O(N); pubsub loading stale
PUBSUB|NUMPAT
    Count the patterns with subscribers on all nodes
    v2 pubsub 2.8.0 O(1); pubsub loading stale
PUBSUB|SHARDCHANNELS [pattern]
    List the shard channels with subscribers on all nodes
    v2 pubsub 7.0.0 O(N); pubsub loading stale
PUBSUB|SHARDNUMSUB [channel ...]
    Count the subscribers of shard channels on all nodes
    v2 pubsub 7.0.0 O(N); pubsub loading stale
PUBSUB|HELP
    List the subcommands
    v2 pubsub 6.2.0 O(1); loading stale

PING [message]
    Reply with PONG or the given message
    v1 connection 1.0.0 O(1); fast; own inside harmless
ECHO message
    Reply with the given message
    v1 connection 1.0.0 O(1); loading stale fast; own inside harmless
QUIT
    Close the connection after sending all pending replies
    v1 connection 1.0.0 O(1); noscript loading stale fast no_auth allow_busy; arity -1; own stateful
RESET
    Return the connection to its initial state
    v1 connection 6.2.0 O(1); noscript loading stale fast no_auth allow_busy; own ordered stateful
SELECT database
    Choose a database, 0 to 15
    v1 connection 1.0.0 O(1); loading stale fast; own inside stateful
HELLO [2 | 3 [AUTH username password] [SETNAME name]]
    Choose the protocol version, log in and name the connection
    v1 connection 6.0.0 O(1); noscript loading stale fast no_auth allow_busy; own stateful
AUTH [username] password
    Log in
    v1 connection 1.0.0 O(N); noscript loading stale fast no_auth allow_busy; own stateful
CLIENT subcommand [argument ...]
    Inspect and manage connections
    v1 connection 2.4.0 -; -; own stateful
CLIENT|ID
    Return the id of this connection
    v1 connection 5.0.0 O(1); noscript loading stale
CLIENT|GETNAME
    Return the name of this connection
    v1 connection 2.6.9 O(1); noscript loading stale
CLIENT|SETNAME name
    Name this connection
    v1 connection 2.6.9 O(1); noscript loading stale
CLIENT|LIST [TYPE type | ID id [id ...]]
    List the connections of this node, and the named ones of other nodes
    v1 connection 2.4.0 O(N); admin noscript loading stale
CLIENT|SETINFO LIB-NAME|LIB-VER value
    Record the name or version of this connection's client library
    v1 connection 7.2.0 O(1); noscript loading stale
CLIENT|INFO
    Describe this connection
    v1 connection 6.2.0 O(1); noscript loading stale
CLIENT|KILL address|option [value] [option value ...]
    Close connections of this node
    v1 connection 2.4.0 O(N); admin noscript loading stale; own audited
CLIENT|UNBLOCK id [TIMEOUT | ERROR]
    Wake a client that is waiting in a blocking command
    v2 connection 5.0.0 O(log N); admin noscript loading stale
CLIENT|PAUSE milliseconds [WRITE | ALL]
    Pause this node's clients, immediately or at their next write
    v3 connection 2.9.50 O(1); admin noscript loading stale
CLIENT|UNPAUSE
    End a CLIENT PAUSE
    v3 connection 6.2.0 O(N); admin noscript loading stale
CLIENT|REPLY ON|OFF|SKIP
    Turn replies on or off for this connection, or skip the next one
    v3 connection 3.2.0 O(1); noscript loading stale; own ordered
CLIENT|TRACKING ON|OFF [REDIRECT id] [PREFIX prefix ...] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]
    Turn invalidation messages for client-side caching on or off
    v3 connection 6.0.0 O(1); noscript loading stale
CLIENT|TRACKINGINFO
    Describe the tracking settings of this connection
    v3 connection 6.2.0 O(1); noscript loading stale
CLIENT|CACHING YES|NO
    Choose whether the keys of the next command are tracked
    v3 connection 6.0.0 O(1); noscript loading stale
CLIENT|GETREDIR
    Return the id of the connection that receives this one's invalidations
    v3 connection 6.0.0 O(1); noscript loading stale
CLIENT|NO-EVICT ON|OFF
    Accepted for compatibility; has no effect
    v1 connection 7.0.0 O(1); admin noscript loading stale
CLIENT|NO-TOUCH ON|OFF
    Accepted for compatibility: access times are not tracked
    v1 connection 7.2.0 O(1); noscript loading stale
CLIENT|HELP
    List the subcommands
    v1 connection 5.0.0 O(1); loading stale

DBSIZE
    Count the keys in the selected database
    v1 server 1.0.0 O(1); readonly fast; access keyspace
SWAPDB database database
    Exchange the contents of two databases
    v3 server 4.0.0 O(N); write fast; access keyspace dangerous; own audited
FLUSHDB [ASYNC | SYNC]
    Delete all keys in the selected database
    v1 server 1.0.0 O(N); write; log FLUSH; access keyspace dangerous; own audited
FLUSHALL [ASYNC | SYNC]
    Delete all keys in all databases
    v1 server 1.0.0 O(N); write; log FLUSH; access keyspace dangerous; own audited
MEMORY subcommand [argument ...]
    Inspect memory usage
    v1 server 4.0.0 -; -; own harmless
MEMORY|USAGE key [SAMPLES count]
    Estimate the memory used by a key, in bytes
    v1 server 4.0.0 O(N); readonly; keys RO
MEMORY|STATS
    Return a breakdown of this node's memory usage
    v3 server 4.0.0 O(1); -
MEMORY|DOCTOR
    Report memory problems of this node
    v3 server 4.0.0 O(1); -
MEMORY|MALLOC-STATS
    Accepted for compatibility: the allocator has no statistics
    v3 server 4.0.0 O(1); -
MEMORY|PURGE
    Return this node's free memory to the operating system
    v3 server 4.0.0 O(N); -
MEMORY|HELP
    List the subcommands
    v1 server 4.0.0 O(1); loading stale
SAVE
    Write a snapshot of this node and wait until it is complete
    v3 server 1.0.0 O(N); admin noscript no_async_loading no_multi; own audited
BGSAVE [SCHEDULE]
    Start a snapshot of this node in the background
    v3 server 1.0.0 O(1); admin noscript no_async_loading; own audited
WAIT replicas timeout
    Return how many other nodes are guaranteed to have this connection's writes
    v3 connection 3.0.0 O(1); ; access connection blocking; own ordered harmless
WAITAOF local replicas timeout
    Return how many nodes are guaranteed to have this connection's writes on disk
    v4 connection 7.2.0 O(1); ; access connection blocking; own ordered harmless
LASTSAVE
    Return the Unix time at which this node's snapshot was last up to date
    v3 server 1.0.0 O(1); loading stale fast; access admin dangerous; own harmless
SLOWLOG subcommand [argument ...]
    Inspect the log of slow requests on this node
    v3 server 2.2.12 -; -
SLOWLOG|GET [count]
    Return the most recent slow requests
    v3 server 2.2.12 O(N); admin loading stale
SLOWLOG|LEN
    Count the entries in the slow log
    v3 server 2.2.12 O(1); admin loading stale
SLOWLOG|RESET
    Empty the slow log
    v3 server 2.2.12 O(N); admin loading stale
SLOWLOG|HELP
    List the subcommands
    v3 server 6.2.0 O(1); loading stale
LATENCY subcommand [argument ...]
    Inspect request latency on this node
    v3 server 2.8.13 -; -
LATENCY|LATEST
    Return the most recent latency spike
    v3 server 2.8.13 O(1); admin noscript loading stale
LATENCY|HISTORY event
    List the recorded latency spikes, at most one per second
    v3 server 2.8.13 O(1); admin noscript loading stale
LATENCY|RESET [event ...]
    Delete the recorded latency spikes
    v3 server 2.8.13 O(1); admin noscript loading stale
LATENCY|HISTOGRAM [name ...]
    Return a histogram of write latency
    v3 server 7.0.0 O(N); admin noscript loading stale
LATENCY|DOCTOR
    Summarize request latency as text
    v3 server 2.8.13 O(1); admin noscript loading stale
LATENCY|HELP
    List the subcommands
    v3 server 2.8.13 O(1); loading stale
MODULE subcommand [argument ...]
    Inspect the built-in modules
    v3 server 4.0.0 -; -; own harmless
MODULE|LIST
    List the built-in modules
    v3 server 4.0.0 O(N); admin noscript
MODULE|HELP
    List the subcommands
    v3 server 5.0.0 O(1); loading stale
MONITOR
    Stream the requests of this node's clients to this connection
    v3 server 1.0.0 O(N); admin noscript loading stale; own ordered stateful
LOLWUT [VERSION version]
    Return the server version
    v3 server 5.0.0 O(1); readonly fast; arity -1; own harmless
TIME
    Return the wall-clock time of this node
    v1 server 2.6.0 O(1); loading stale fast; own inside harmless
COMMAND [subcommand] [argument ...]
    Describe all commands
    v1 server 2.8.13 O(N); loading stale; access connection; own harmless
COMMAND|COUNT
    Return the number of commands
    v1 server 2.8.13 O(1); loading stale; access connection
COMMAND|INFO [name ...]
    Describe commands
    v1 server 2.8.13 O(N); loading stale; access connection
COMMAND|DOCS [name ...]
    Return the summary and arguments of commands
    v1 server 7.0.0 O(N); loading stale; access connection
COMMAND|GETKEYS command argument [argument ...]
    Return the keys that a request would access
    v1 server 2.8.13 O(N); loading stale; access connection
COMMAND|GETKEYSANDFLAGS command argument [argument ...]
    Return the keys that a request would access, and how
    v5 server 7.0.0 O(N); loading stale; access connection
COMMAND|LIST [FILTERBY MODULE|ACLCAT|PATTERN value]
    List the names of all commands
    v1 server 7.0.0 O(N); loading stale; access connection
COMMAND|HELP
    List the subcommands
    v1 server 5.0.0 O(1); loading stale; access connection
ACL subcommand [argument ...]
    Manage users and their permissions
    v3 server 6.0.0 -; -
ACL|SETUSER username [rule ...]
    Create or change a user on all nodes
    v3 server 6.0.0 O(N); admin noscript loading stale; log ACL_SETUSER; own audited outside
ACL|DELUSER username [username ...]
    Remove users and close their connections
    v3 server 6.0.0 O(N); admin noscript loading stale; log ACL_DELUSER; own audited outside
ACL|GETUSER username
    Describe a user
    v3 server 6.0.0 O(N); admin noscript loading stale; own read outside
ACL|LIST
    List the users with their rules
    v3 server 6.0.0 O(N); admin noscript loading stale; own read outside
ACL|USERS
    List the user names
    v3 server 6.0.0 O(N); admin noscript loading stale; own read outside
ACL|DRYRUN username command [argument ...]
    Check whether a user may send a request, without executing it
    v3 server 7.0.0 O(N); admin noscript loading stale; own read outside
ACL|WHOAMI
    Return the user of this connection
    v3 server 6.0.0 O(1); noscript loading stale
ACL|CAT [category]
    List the command categories, or the commands in one
    v3 server 6.0.0 O(N); noscript loading stale
ACL|GENPASS [bits]
    Generate a random password
    v3 server 6.0.0 O(1); noscript loading stale
ACL|LOG [count | RESET]
    Return or clear this node's recent access denials
    v3 server 6.0.0 O(N); admin noscript loading stale
ACL|SAVE
    Accepted for compatibility: users are stored in the replicated log
    v3 server 6.0.0 O(1); admin noscript loading stale
ACL|LOAD
    Always fail: there is no ACL file
    v3 server 6.0.0 O(1); admin noscript loading stale
ACL|HELP
    List the subcommands
    v3 server 6.0.0 O(1); loading stale
CONFIG subcommand [argument ...]
    Inspect and change settings
    v1 server 2.0.0 -; -
CONFIG|GET pattern [pattern ...]
    Return settings that match patterns
    v1 server 2.0.0 O(N); admin noscript loading stale
CONFIG|SET name value [name value ...]
    Change settings at run time
    v1 server 2.0.0 O(N); admin noscript loading stale; own audited
CONFIG|RESETSTAT
    Reset the INFO counters
    v1 server 2.0.0 O(1); admin noscript loading stale
CONFIG|HELP
    List the subcommands
    v1 server 5.0.0 O(1); loading stale
INFO [section ...]
    Return the status and counters of this node
    v1 server 1.0.0 O(1); loading stale; access dangerous; own harmless
ROLE
    Return this node's role in the format of Redis replication
    v1 server 2.8.12 O(1); noscript loading stale fast; access admin dangerous; own harmless

CLUSTER subcommand [argument ...]
    Inspect the cluster in the format of Redis Cluster
    v1 cluster 3.0.0 -; -; own harmless
CLUSTER|SLOTS
    Map the hash slots to nodes, with the leader first
    v1 cluster 3.0.0 O(N); stale
CLUSTER|SHARDS
    Describe the single shard and its nodes
    v1 cluster 7.0.0 O(N); stale
CLUSTER|NODES
    List the nodes as text
    v1 cluster 3.0.0 O(N); stale
CLUSTER|INFO
    Return the state of the cluster
    v1 cluster 3.0.0 O(1); stale
CLUSTER|MYID
    Return the id of this node
    v1 cluster 3.0.0 O(1); stale
CLUSTER|MYSHARDID
    Return the id of the only shard
    v4 cluster 7.2.0 O(1); stale
CLUSTER|KEYSLOT name
    Compute the hash slot of a key
    v1 cluster 3.0.0 O(N); stale
CLUSTER|COUNTKEYSINSLOT slot
    Count the keys in a hash slot on this node
    v1 cluster 3.0.0 O(1); stale
CLUSTER|HELP
    List the subcommands
    v1 cluster 5.0.0 O(1); loading stale
READONLY
    Allow stale reads from a follower on this connection
    v1 cluster 3.0.0 O(1); loading stale fast; access connection; own stateful
READWRITE
    Undo READONLY
    v1 cluster 3.0.0 O(1); loading stale fast; access connection; own stateful
ASKING
    Accepted for compatibility: slots never move
    v1 cluster 3.0.0 O(1); fast; access connection; own stateful

SENTINEL subcommand [argument ...]
    Emulate a Redis Sentinel that monitors this cluster
    v1 sentinel 2.8.4 -; loading stale
SENTINEL|GET-MASTER-ADDR-BY-NAME name
    Return the leader's host and port
    v1 sentinel 2.8.4 O(1); loading stale
SENTINEL|MASTERS
    List the leader as the only master
    v1 sentinel 2.8.4 O(1); loading stale
SENTINEL|MASTER name
    Describe the leader
    v1 sentinel 2.8.4 O(1); loading stale
SENTINEL|REPLICAS name
    Describe the other members as replicas
    v1 sentinel 5.0.0 O(N); loading stale
SENTINEL|SLAVES name
    Describe the other members as replicas (old name of SENTINEL REPLICAS)
    v1 sentinel 2.8.0 O(N); loading stale
SENTINEL|SENTINELS name
    Describe the other members as Sentinels
    v1 sentinel 2.8.4 O(N); loading stale
SENTINEL|CKQUORUM name
    Check whether a leader is known
    v1 sentinel 2.8.4 O(N); loading stale
SENTINEL|HELP
    List the subcommands
    v1 sentinel 6.2.0 O(1); loading stale

RAFT subcommand [argument ...]
    Inspect and manage the Raft log and cluster membership
    v1 raft 0.1.0 -; -
RAFT|STATUS
    Return this node's role, term, log indexes and members
    v1 raft 0.1.0 O(N); loading stale; own harmless
RAFT|MEMBERS
    List the members of the cluster
    v1 raft 0.1.0 O(N); loading stale; own harmless
RAFT|ROUTING [redirect | proxy]
    Get or set whether a follower redirects or proxies this connection's requests
    v1 raft 0.1.0 O(1); loading stale fast; own stateful
RAFT|READS [linearizable | lease | bounded milliseconds | stale | default]
    Get or set the read level of this connection
    v1 raft 0.1.0 O(1); loading stale fast; own stateful
RAFT|STALENESS
    Return an upper bound on the staleness of this node's data, in milliseconds
    v1 raft 0.1.0 O(1); loading stale fast; own harmless
RAFT|TOKEN
    Return a token for the state that this connection has seen, for RAFT AFTER
    v1 raft 0.1.0 O(1); loading stale fast; own ordered
RAFT|AFTER token
    Wait until this node has caught up with a token, so that later reads are not older
    v1 raft 0.1.0 O(1); loading stale
RAFT|TRACE NEXT|LAST
    Trace this connection's next request, or return the last trace with its timings
    v3 raft 0.2.0 O(1); loading stale fast; own stateful
RAFT|SNAPSHOT
    Write a snapshot of this node and return its index
    v1 raft 0.1.0 O(N); admin loading stale; own audited
RAFT|BACKUP (BEGIN [KEEPLOG] | READ index offset | LOG index | ENCRYPTED \
    | DONE BACKUP|ARCHIVE time-ms)
    Fetch this node's snapshot and committed log, or record a backup; used by `raftkv backup`
    v4 raft 0.3.0 O(N); admin noscript loading stale
RAFT|CONFIG SET|RESET name [argument ...]
    Override settings of the whole cluster (name value ...), or return to the leader's config file
    v4 raft 0.3.0 O(N); admin noscript loading stale; log CONFIGURE; own audited outside
RAFT|SETTINGS [pattern ...]
    Return the settings that can change at run time, with the scope and source of each value
    v4 raft 0.3.0 O(N); admin noscript loading stale
RAFT|CACHE ADD|REMOVE db prefix [size]
    Let the keys with a prefix be evicted above a size, or never if it is KEEP; or remove that rule
    v5 raft 0.4.0 O(N); admin noscript loading stale; log CACHE_ADD CACHE_REMOVE; \
    own audited outside
RAFT|CACHES
    Return the cache rules, with the size, hits and evictions of each
    v5 raft 0.4.0 O(N); admin noscript loading stale; own harmless ordered
RAFT|DBLIMIT db [size]
    Return or set the memory limit of a database; 0 means no limit
    v9 raft 0.8.0 O(1); admin noscript loading stale; log LIMIT_DATABASE; own audited outside
RAFT|MOVESTATE
    Return the state of a live move from or to Redis; used by `raftkv import --follow`
    v9 raft 0.8.0 O(1); admin noscript loading stale; own read harmless outside
RAFT|MOVEROUTE
    Return whether Redis or the cluster serves the applications; used by `raftkv gateway`
    v9 raft 0.8.0 O(1); noscript loading stale; own read harmless outside
RAFT|MOVESET number mover fenced routes notes
    Replace the state of a live move, if it still has this number
    v9 raft 0.8.0 O(1); admin noscript loading stale; log SET_MOVE; own audited outside
RAFT|MOVER token
    As the first command of a transaction, let it write to the databases that a move has fenced
    v9 raft 0.8.0 O(1); admin noscript loading stale; log MOVER
RAFT|RESETUSER [username record proof]
    Reset a user's password with proof of the peer secret; used by `raftkv acl reset`
    v3 raft 0.2.0 O(1); no_auth noscript loading stale
RAFT|MEMBER ADD|PROMOTE|DEMOTE|REMOVE|MOVE|CONFIG node [client-address peer-address [role]]
    Add, promote, demote, remove or move a member, or return a config file for it
    v1 raft 0.1.0 O(N); admin loading stale; own audited
RAFT|TRANSFER [node]
    Transfer leadership to another voter
    v1 raft 0.1.0 O(1); admin loading stale; own audited
RAFT|TOP [count]
    Return this node's busiest clients and hottest keys of the last seconds
    v4 raft 0.3.0 O(N); admin noscript loading stale; own harmless
RAFT|BUSY
    List the commands that other nodes have been executing for over a second
    v6 raft 0.5.0 O(N); admin noscript loading stale; own harmless
RAFT|KILL id
    Stop a long command on another node, unless it is in the log
    v6 raft 0.5.0 O(N); admin noscript loading stale; own audited
RAFT|GATEWAY INFO|CONNECT|OPEN|RENEW|RETURN|CLOSE|RESTORED|AWAIT|SETUP|TRUNK [argument ...]
    Serve the clients of a resuming gateway; used by `raftkv gateway`
    v5 raft 0.4.0 O(N); admin noscript loading stale; own ordered
RAFT|ON node command [argument ...]
    Run an administrative command on another member, on the leader or on all members
    v4 raft 0.3.0 O(N); admin noscript loading stale
RAFT|HELP
    List the subcommands
    v1 raft 0.1.0 O(1); loading stale

KV subcommand [argument ...]
    Commands that Redis lacks: revisions, ranges, watches, leases and sessions
    v1 kv 0.2.0 -; -
KV|GET key [REV revision | SINCE revision]
    Return a value and its revisions, now or at a past revision
    v1 kv 0.2.0 O(1); readonly fast; keys RO access; own sliced_when_long
KV|RANGE (start end | PREFIX prefix) [FROM key] [LIMIT count] [REV revision] [KEYSONLY] [COUNT]
    Return keys in order, with values and revisions, one page at a time
    v2 kv 0.2.0 O(N); readonly; own sliced
KV|HISTORY
    Return the revisions that can still be read and watched, and their size
    v2 kv 0.2.0 O(1); readonly fast
KV|REVISIONS key [key ...]
    Return the modify revisions of keys
    v1 kv 0.2.0 O(N); readonly fast; keys RO
KV|TOKENS key [key ...]
    Return the watch tokens of keys, for KV EXEC
    v5 kv 0.4.0 O(N); readonly fast; keys RO
KV|TXN compares [key target op operand ...] commands [argc arg ...] commands [argc arg ...]
    Evaluate comparisons, then atomically execute one of two command lists
    v1 kv 0.2.0 O(N); write denyoom; log TXN; own outside
KV|EXEC keys [key revision ...] commands [argc arg ...]
    Execute a whole MULTI transaction in one request
    v1 kv 0.2.0 O(N); write denyoom; log EXEC; own outside
KV|LEASE GRANT|KEEPALIVE|REVOKE|TTL|LIST|ATTACH|DETACH [argument ...]
    Grant, renew, revoke and inspect leases, and attach keys to them
    v2 kv 0.2.0 O(N); write fast; \
    log LEASE_GRANT LEASE_KEEPALIVE LEASE_REVOKE LEASE_TTL LEASE_LIST LEASE_ATTACH LEASE_DETACH
KV|LEASED key
    Return the TTL and the remaining time of a key's lease
    v4 kv 0.3.0 O(1); readonly fast; keys RO
KV|SET key value LEASE lease [option ...]
    Set a key to a string and attach it to a lease
    v2 kv 0.2.0 O(1); write denyoom fast; keys RW access update variable_flags; log LEASE_SET
KV|WATCH (KEY name | PREFIX prefix) [FROM revision] [PREV]
    Subscribe to changes of a key or prefix, optionally from a past revision
    v2 kv 0.2.0 O(1); noscript loading stale; own ordered
KV|UNWATCH [watch ...]
    Cancel the given watches of this connection, or all of them
    v2 kv 0.2.0 O(N); noscript loading stale; own ordered
KV|PROGRESS [watch ...]
    Request the revision up to which this connection's watches have sent all changes
    v2 kv 0.2.0 O(N); noscript loading stale; own ordered
KV|DBSIZE database
    Count the keys in a given database
    v3 kv 0.2.0 O(1); readonly
KV|RANDOMKEY database
    Return a random key from a given database
    v3 kv 0.2.0 O(N); readonly
KV|FLUSHDB database [ASYNC | SYNC]
    Delete all keys in a given database
    v3 kv 0.2.0 O(N); write; log FLUSH; own audited
KV|EVAL database EVAL|EVALSHA|FCALL script numkeys [key ...] [argument ...]
    Run a script in a given database
    v3 kv 0.2.0 -; noscript movablekeys; log EVAL SCRIPTED
KV|EVAL_RO database EVAL_RO|EVALSHA_RO|FCALL_RO script numkeys [key ...] [argument ...]
    Run a read-only script in a given database
    v3 kv 0.2.0 -; readonly noscript movablekeys; own alone
KV|HELP
    List the subcommands
    v1 kv 0.2.0 O(1); loading stale; own harmless

KV|ONCE session number lowest command [argument ...]
    Execute a numbered write exactly once, even if it is retried
    v2 sessions 0.2.0 O(N); write denyoom; log ONCE; own outside
KV|OUTCOME session number
    Return the outcome of a numbered write, and fence it if it was not executed
    v2 sessions 0.2.0 O(1); write fast; log OUTCOME; own outside
KV|SESSION OPEN|KEEPALIVE|CLOSE|INFO|LIST|RETURN [argument ...]
    Open, renew, close and inspect sessions, or undo a blocking pop
    v2 sessions 0.2.0 O(1); write fast; log SESSION_OPEN SESSION_KEEPALIVE SESSION_CLOSE \
    SESSION_RETURN; own outside
"""


class Row(NamedTuple):
    """One command or subcommand.

    Attributes:
        name: In upper case; a subcommand is `CONTAINER|SUBCOMMAND`.
        syntax: The arguments after the name.
        summary: One-line description.
        cluster_version: The first cluster version whose members all know the command.
        group: The command family.
        since: The first version that has the command.
        complexity: In Redis' notation.
        flags: Redis' command flags.
        key_flags: Redis' key flags.
        logged: Names of the opcodes with which it writes.
        categories: The ACL categories from the `access` label, or None.
        arity: The arity from the `arity` label; 0 if it follows from the syntax.
        traits: The traits from the `own` label.
        examples: The arguments of valid requests; empty if they follow from the syntax.
    """

    name: str
    syntax: str
    summary: str
    cluster_version: int
    group: str
    since: str
    complexity: str
    flags: tuple[str, ...]
    key_flags: tuple[str, ...]
    logged: tuple[str, ...]
    categories: tuple[str, ...] | None
    arity: int
    traits: frozenset[str]
    examples: tuple[str, ...]

    @property
    def is_container(self) -> bool:
        """Whether the command requires a subcommand."""
        return self.syntax.startswith("subcommand")


def _row(syntax: str, summary: str, facts: str, *examples: str) -> Row:
    name, _, arguments = syntax.partition(" ")
    origin, flag_text, *others = (part.strip() for part in facts.split(";"))
    version, group, since, complexity = origin.split(" ", 3)
    flags = tuple(flag for flag in flag_text.split() if flag != "-")
    labelled = {label: rest.split() for label, _, rest in (one.partition(" ") for one in others)}
    own_opcode = [name] if "write" in flags and name in Opcode.__members__ else []
    return Row(
        name=name,
        syntax=arguments,
        summary=summary.strip(),
        cluster_version=int(version.removeprefix("v")),
        group=group,
        since=since,
        complexity=complexity,
        flags=flags,
        key_flags=tuple(labelled.get("keys", ())),
        logged=tuple(labelled.get("log", own_opcode)),
        categories=tuple(labelled["access"]) if "access" in labelled else None,
        arity=int(labelled.get("arity", ["0"])[0]),
        traits=frozenset(labelled.get("own", ())),
        examples=tuple(line.removeprefix("    > ") for line in examples),
    )


ROWS: Final = tuple(_row(*text.splitlines()) for text in re.split(r"\n+(?=\S)", _COMMANDS))
