"""Every command, one row each, and the numbers under which the log knows what they do.

Data only. The store, the server's table, COMMAND, the clients, the command line, the
reference page and the tests take from here what they need. To add a command: its row, an opcode
unless it shares one (reads need one, too), and its parser and handler in the module of its
family. The tests name what else has to know the opcode.

A row has three lines. First the syntax: words in capitals are typed as they are, others are
arguments, `[...]` may be left out, `|` separates alternatives, also in `(...)`, and `...` repeats.
How many words a request has and which of them are keys follows from it (`kv.catalog.syntax`). A
subcommand is written `CONTAINER|SUBCOMMAND`. Then what the command does. Then its group, the
first version of Redis (of raftkv for our own) that knows it and its complexity; Redis' flags; and
if they apply:

* `keys`: what is done to them, in Redis' words.
* `log`: the opcodes by which it writes, where that is not the one of its own name.
* `access`: the categories of its group in the rules of access, where they are others.
* `words`: how many there are, in Redis' notation, where Redis is less strict than the syntax.
* `own`: facts that Redis has no word for.
  `read`: it reads, although Redis does not say so. `sliced`: it looks at many keys, in slices;
  `sliced_when_long`: if it has more words than it needs. `alone`: a read that takes milliseconds,
  one at a time on each connection. `watch`: the connection keeps what it finds out.
  `ordered`: the server itself answers it, after everything before it.
  `inside`: a transaction takes it, although the server itself answers it. `outside`: no
  transaction takes it. `may_grow`: it makes the dataset larger only with some options.
  `audited`: the log of the node tells who did it, and what came of it.
  `harmless`: it changes nothing, so that clients may repeat it. `stateful`: it changes its
  connection.

A test compares words, flags and keys with a real redis-server.
"""

from __future__ import annotations

import enum
from typing import Final, NamedTuple


class Opcode(enum.IntEnum):
    """First field of a command in the log, grouped with gaps.

    The numbers are part of the log format and frozen for ever; a retired one is not used
    again.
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

    # Deadlines: 80 to 99.
    EXPIRE = 80
    PERSIST = 81
    TTL = 82
    PTTL = 83
    EXPIRETIME = 84
    PEXPIRETIME = 85
    EXPIRE_IF = 86

    # The whole store: 100 to 119.
    KEYS = 100
    SCAN = 101
    RANDOMKEY = 102
    DBSIZE = 103
    FLUSH = 104
    COUNTKEYSINSLOT = 105
    CHECKPOINT = 106  # of the leader itself: compare the images as of this entry
    LIMIT_DATASET = 107  # of the leader itself: what `limits.maxmemory` says
    SET_LEVEL = 108  # of the leader itself: all members read the formats of a level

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

    # Bits of strings: 250 to 259.
    SETBIT = 250
    BITOP = 251
    BITFIELD = 252
    GETBIT = 253
    BITCOUNT = 254
    BITPOS = 255
    BITFIELD_RO = 256

    # Places: 260 to 269.
    GEOPOS = 260
    GEOHASH = 261
    GEODIST = 262
    GEOSEARCH = 263
    GEOSEARCHSTORE = 264

    # Streams: 280 to 299.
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

    # Transactions and revisions: 270 to 279.
    EXEC = 270
    TXN = 271
    REVISIONS = 272
    KV_GET = 273
    ANSWER = 274  # only inside the two first
    COMPACT = 275  # of the leader itself: drop old revisions, and the bounds of the history
    KV_GET_AT = 276
    KV_RANGE = 277
    HISTORY = 278

    # Sessions: 310 to 319.
    ONCE = 310
    OUTCOME = 311
    SESSION_OPEN = 312
    SESSION_KEEPALIVE = 313
    SESSION_CLOSE = 314
    SESSION_INFO = 315
    SESSION_LIST = 316

    # Leases: 300 to 309.
    LEASE_GRANT = 300
    LEASE_KEEPALIVE = 301
    LEASE_REVOKE = 302
    LEASE_TTL = 303
    LEASE_LIST = 304
    LEASE_ATTACH = 305
    LEASE_DETACH = 306
    LEASE_SET = 307

    # Scripts: 320 to 339.
    EVAL = 320  # of clients: the log has what it changed, as EXEC or SCRIPTED
    EVAL_RO = 321  # likewise, but for reads
    SCRIPTED = 322  # inside EXEC and ONCE, and behind MARK: the result of a script, and its changes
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
    # Commands that are too large for one entry: 350 to 359.
    PART = 350
    WHOLE = 351

    # Before what the leader carries out for another node.
    MARK = 360


_COMMANDS: Final = """\
SET key value [NX | XX | IFEQ value | IFNE value] [GET] \
[EX seconds | PX milliseconds | EXAT unix-seconds | PXAT unix-milliseconds | KEEPTTL]
    Set a key to a string, with an optional condition and time to live
    string 1.0.0 O(1); write denyoom; keys RW access update variable_flags; log SET SET_WITH SET_IF
GET key
    Return the string at a key
    string 1.0.0 O(1); readonly fast; keys RO access
MGET key [key ...]
    Return the strings at several keys
    string 1.0.0 O(N); readonly fast; keys RO access
MSET key value [key value ...]
    Set several keys at once
    string 1.0.1 O(N); write denyoom; keys OW update
MSETNX key value [key value ...]
    Set several keys if none of them exists
    string 1.0.1 O(N); write denyoom; keys OW insert
SETNX key value
    Set a key if it does not exist
    string 1.0.0 O(1); write denyoom fast; keys OW insert; log SET_WITH
SETEX key seconds value
    Set a key and its time to live in seconds
    string 2.0.0 O(1); write denyoom; keys OW update; log SET_WITH
PSETEX key milliseconds value
    Set a key and its time to live in milliseconds
    string 2.6.0 O(1); write denyoom; keys OW update; log SET_WITH
GETSET key value
    Set a key and return its old string
    string 1.0.0 O(1); write denyoom fast; keys RW access update
GETDEL key
    Return the string at a key and delete the key
    string 6.2.0 O(1); write fast; keys RW access delete
GETEX key [EX seconds | PX milliseconds | EXAT unix-seconds | PXAT unix-milliseconds | PERSIST]
    Return the string at a key and change its time to live
    string 6.2.0 O(1); write fast; keys RW access update
STRLEN key
    Return the length of a string in bytes
    string 2.2.0 O(1); readonly fast; keys RO
APPEND key value
    Append to the string at a key
    string 2.0.0 O(1); write denyoom fast; keys RW insert
GETRANGE key first last
    Return a part of a string
    string 2.4.0 O(N); readonly; keys RO access
SUBSTR key first last
    Return a part of a string (old name of GETRANGE)
    string 1.0.0 O(N); readonly; keys RO access
LCS key key [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]
    Return the longest text that two strings have in common, with gaps
    string 7.0.0 O(N*M); readonly; keys RO access; own alone
SETRANGE key position value
    Overwrite a part of a string
    string 2.2.0 O(1); write denyoom; keys RW update
INCR key
    Add one to the integer at a key
    string 1.0.0 O(1); write denyoom fast; keys RW access update; log INCRBY
DECR key
    Subtract one from the integer at a key
    string 1.0.0 O(1); write denyoom fast; keys RW access update; log INCRBY
INCRBY key amount
    Add to the integer at a key
    string 1.0.0 O(1); write denyoom fast; keys RW access update
DECRBY key amount
    Subtract from the integer at a key
    string 1.0.0 O(1); write denyoom fast; keys RW access update; log INCRBY
INCRBYFLOAT key amount
    Add to the decimal number at a key
    string 2.6.0 O(1); write denyoom fast; keys RW access update
DELEX key [IFEQ value | IFNE value]
    Delete a key, with an optional condition on its string
    string 8.4.0 O(1); write fast; keys RW delete variable_flags

GETBIT key position
    Return a bit of a string
    bitmap 2.2.0 O(1); readonly fast; keys RO access
SETBIT key position 0|1
    Set a bit of a string and return the old one
    bitmap 2.2.0 O(1); write denyoom; keys RW access update
BITCOUNT key [start end [BYTE | BIT]]
    Count the bits that are set
    bitmap 2.6.0 O(N); readonly; keys RO access
BITPOS key bit [start [end [BYTE | BIT]]]
    Return the position of the first bit that is set, or clear
    bitmap 2.8.7 O(N); readonly; keys RO access
BITOP AND|OR|XOR|NOT destination key [key ...]
    Store the AND, OR, XOR or NOT of strings
    bitmap 2.6.0 O(N); write denyoom; keys OW update
BITFIELD key [GET type position | [OVERFLOW WRAP|SAT|FAIL] SET|INCRBY type position number ...]
    Read, write and add to integers of any width in a string
    bitmap 3.2.0 O(1); write denyoom; keys RW access update variable_flags
BITFIELD_RO key [GET type position ...]
    Read integers of any width in a string
    bitmap 6.0.0 O(1); readonly fast; keys RO access

DEL key [key ...]
    Delete keys
    generic 1.0.0 O(N); write; keys RM delete
UNLINK key [key ...]
    Delete keys (the same as DEL here)
    generic 4.0.0 O(1); write fast; keys RM delete; log DEL
EXISTS key [key ...]
    Count how many of the keys exist
    generic 1.0.0 O(N); readonly fast; keys RO
EXPIRE key seconds [NX | XX | GT | LT]
    Set the time to live of a key in seconds
    generic 1.0.0 O(1); write fast; keys RW update
PEXPIRE key milliseconds [NX | XX | GT | LT]
    Set the time to live of a key in milliseconds
    generic 2.6.0 O(1); write fast; keys RW update; log EXPIRE
EXPIREAT key unix-seconds [NX | XX | GT | LT]
    Set when a key expires, in seconds of Unix time
    generic 1.2.0 O(1); write fast; keys RW update; log EXPIRE
PEXPIREAT key unix-milliseconds [NX | XX | GT | LT]
    Set when a key expires, in milliseconds of Unix time
    generic 2.6.0 O(1); write fast; keys RW update; log EXPIRE
TTL key
    Return the time to live of a key in seconds
    generic 1.0.0 O(1); readonly fast; keys RO access
PTTL key
    Return the time to live of a key in milliseconds
    generic 2.6.0 O(1); readonly fast; keys RO access
EXPIRETIME key
    Return when a key expires, in seconds of Unix time
    generic 7.0.0 O(1); readonly fast; keys RO access
PEXPIRETIME key
    Return when a key expires, in milliseconds of Unix time
    generic 7.0.0 O(1); readonly fast; keys RO access
PERSIST key
    Remove the time to live of a key
    generic 2.2.0 O(1); write fast; keys RW update
TYPE key
    Return the type of the value at a key
    generic 1.0.0 O(1); readonly fast; keys RO
KEYS pattern
    Return all keys that match a pattern
    generic 1.0.0 O(N); readonly; access keyspace dangerous; own sliced
SCAN cursor [MATCH pattern] [COUNT count] [TYPE kind]
    Walk through the keys, a page at a time
    generic 2.8.0 O(1); readonly; own alone
RANDOMKEY
    Return some key
    generic 1.0.0 O(1); readonly
RENAME key new-key
    Rename a key, replacing the target
    generic 1.0.0 O(1); write; keys RW access delete
RENAMENX key new-key
    Rename a key if the target does not exist
    generic 1.0.0 O(1); write fast; keys RW access delete
MOVE key database
    Move a key to another database
    generic 1.0.0 O(1); write fast; keys RW access update
COPY source destination [DB database] [REPLACE]
    Copy a key
    generic 6.2.0 O(N); write denyoom; keys RO access; log COPY COPY_TO
DUMP key
    Return a value in the format of Redis, for RESTORE
    generic 2.6.0 O(N); readonly; keys RO access
RESTORE key ttl payload [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]
    Make a key of what DUMP returned, here or in Redis
    generic 2.6.0 O(N); write denyoom; keys OW update; access keyspace dangerous
SORT key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC | DESC] [ALPHA] \
[STORE destination]
    Return or store the elements of a list, set or sorted set in an order, or what they lead to
    generic 1.0.0 O(N+M*log(M)); write denyoom movablekeys; keys RO access; \
    log SORT_STORE; access list set sortedset dangerous; own may_grow
SORT_RO key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC | DESC] [ALPHA]
    Return the elements of a list, set or sorted set in an order, or what they lead to
    generic 7.0.0 O(N+M*log(M)); readonly movablekeys; keys RO access; \
    access list set sortedset dangerous
TOUCH key [key ...]
    Count how many of the keys exist
    generic 3.2.1 O(N); readonly fast; keys RO
OBJECT subcommand [argument ...]
    Look at how a value is kept
    generic 2.2.3 -; -; own harmless
OBJECT|ENCODING key
    Return the encoding of a value
    generic 2.2.3 O(1); readonly; keys RO
OBJECT|FREQ key
    Return how often a key is used
    generic 4.0.0 O(1); readonly; keys RO
OBJECT|IDLETIME key
    Return how long a key has not been used
    generic 2.2.3 O(1); readonly; keys RO
OBJECT|REFCOUNT key
    Return the number of references to a value
    generic 2.2.3 O(1); readonly; keys RO
OBJECT|HELP
    List the subcommands
    generic 6.2.0 O(1); loading stale; own read

HSET key field value [field value ...]
    Set fields of a hash
    hash 2.0.0 O(1); write denyoom fast; keys RW update
HSETNX key field value
    Set a field of a hash if it does not exist
    hash 2.0.0 O(1); write denyoom fast; keys RW insert; log HSET
HMSET key field value [field value ...]
    Set fields of a hash (old name of HSET)
    hash 2.0.0 O(N); write denyoom fast; keys RW update; log HSET
HSETEX key [FNX | FXX] \
[EX seconds | PX milliseconds | EXAT unix-seconds | PXAT unix-milliseconds | KEEPTTL] \
FIELDS numfields field value [field value ...]
    Set fields of a hash and their time to live, with an optional condition
    hash 8.0.0 O(N); write denyoom fast; keys RW update
HGET key field
    Return the value of a field
    hash 2.0.0 O(1); readonly fast; keys RO access
HMGET key field [field ...]
    Return the values of several fields
    hash 2.0.0 O(N); readonly fast; keys RO access
HGETEX key \
[EX seconds | PX milliseconds | EXAT unix-seconds | PXAT unix-milliseconds | PERSIST] \
FIELDS numfields field [field ...]
    Return the values of fields and change their time to live
    hash 8.0.0 O(N); write fast; keys RW access update
HGETDEL key FIELDS numfields field [field ...]
    Return the values of fields and delete the fields
    hash 8.0.0 O(N); write fast; keys RW access delete
HEXPIRE key seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]
    Set the time to live of fields in seconds
    hash 7.4.0 O(N); write fast; keys RW update
HPEXPIRE key milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]
    Set the time to live of fields in milliseconds
    hash 7.4.0 O(N); write fast; keys RW update; log HEXPIRE
HEXPIREAT key unix-seconds [NX | XX | GT | LT] FIELDS numfields field [field ...]
    Set when fields expire, in seconds of Unix time
    hash 7.4.0 O(N); write fast; keys RW update; log HEXPIRE
HPEXPIREAT key unix-milliseconds [NX | XX | GT | LT] FIELDS numfields field [field ...]
    Set when fields expire, in milliseconds of Unix time
    hash 7.4.0 O(N); write fast; keys RW update; log HEXPIRE
HPERSIST key FIELDS numfields field [field ...]
    Remove the time to live of fields
    hash 7.4.0 O(N); write fast; keys RW update
HTTL key FIELDS numfields field [field ...]
    Return the time to live of fields in seconds
    hash 7.4.0 O(N); readonly fast; keys RO access
HPTTL key FIELDS numfields field [field ...]
    Return the time to live of fields in milliseconds
    hash 7.4.0 O(N); readonly fast; keys RO access
HEXPIRETIME key FIELDS numfields field [field ...]
    Return when fields expire, in seconds of Unix time
    hash 7.4.0 O(N); readonly fast; keys RO access
HPEXPIRETIME key FIELDS numfields field [field ...]
    Return when fields expire, in milliseconds of Unix time
    hash 7.4.0 O(N); readonly fast; keys RO access
HGETALL key
    Return all fields and values of a hash
    hash 2.0.0 O(N); readonly; keys RO access
HDEL key field [field ...]
    Delete fields of a hash
    hash 2.0.0 O(N); write fast; keys RW delete
HEXISTS key field
    Tell whether a hash has a field
    hash 2.0.0 O(1); readonly fast; keys RO
HLEN key
    Return the number of fields
    hash 2.0.0 O(1); readonly fast; keys RO
HSTRLEN key field
    Return the length of the value of a field in bytes
    hash 3.2.0 O(1); readonly fast; keys RO
HKEYS key
    Return all fields of a hash
    hash 2.0.0 O(N); readonly; keys RO access
HVALS key
    Return all values of a hash
    hash 2.0.0 O(N); readonly; keys RO access
HINCRBY key field amount
    Add to the integer in a field
    hash 2.0.0 O(1); write denyoom fast; keys RW access update
HINCRBYFLOAT key field amount
    Add to the decimal number in a field
    hash 2.6.0 O(1); write denyoom fast; keys RW access update
HRANDFIELD key [count [WITHVALUES]]
    Return some fields of a hash
    hash 6.2.0 O(N); readonly; keys RO access
HSCAN key cursor [MATCH pattern] [COUNT count]
    Walk through the fields of a hash, a page at a time
    hash 2.8.0 O(1); readonly; keys RO access

LPUSH key element [element ...]
    Add elements in front of a list
    list 1.0.0 O(1); write denyoom fast; keys RW insert; log LIST_PUSH
RPUSH key element [element ...]
    Append elements to a list
    list 1.0.0 O(1); write denyoom fast; keys RW insert; log LIST_PUSH
LPUSHX key element [element ...]
    Add elements in front of a list that exists
    list 2.2.0 O(1); write denyoom fast; keys RW insert; log LIST_PUSH
RPUSHX key element [element ...]
    Append elements to a list that exists
    list 2.2.0 O(1); write denyoom fast; keys RW insert; log LIST_PUSH
LPOP key [count]
    Remove and return the first elements of a list
    list 1.0.0 O(N); write fast; keys RW access delete; log LIST_POP
RPOP key [count]
    Remove and return the last elements of a list
    list 1.0.0 O(N); write fast; keys RW access delete; log LIST_POP
LMPOP numkeys key [key ...] LEFT|RIGHT [COUNT count]
    Remove and return elements of the first list that has any
    list 7.0.0 O(N+M); write movablekeys; keys RW access delete
BLPOP key [key ...] seconds
    Remove and return the first element of the first list that has any, or wait for one
    list 2.0.0 O(N); write noscript blocking; keys RW access delete; log LIST_POP_FIRST
BRPOP key [key ...] seconds
    Remove and return the last element of the first list that has any, or wait for one
    list 2.0.0 O(N); write noscript blocking; keys RW access delete; log LIST_POP_FIRST
BLMPOP seconds numkeys key [key ...] LEFT|RIGHT [COUNT count]
    Remove and return elements of the first list that has any, or wait for some
    list 7.0.0 O(N+M); write blocking movablekeys; keys RW access delete; log LMPOP
LLEN key
    Return the length of a list
    list 1.0.0 O(1); readonly fast; keys RO
LRANGE key first last
    Return a part of a list
    list 1.0.0 O(S+N); readonly; keys RO access
LINDEX key index
    Return an element by its position
    list 1.0.0 O(N); readonly; keys RO access
LSET key index element
    Replace an element by its position
    list 1.0.0 O(N); write denyoom; keys RW update
LINSERT key BEFORE|AFTER pivot element
    Insert an element beside another
    list 2.2.0 O(N); write denyoom; keys RW insert
LREM key count element
    Remove elements that are equal to a value
    list 1.0.0 O(N+M); write; keys RW delete
LTRIM key first last
    Keep only a part of a list
    list 1.0.0 O(N); write; keys RW delete
LMOVE source destination LEFT|RIGHT LEFT|RIGHT
    Move an element from one end of a list to one end of another
    list 6.2.0 O(1); write denyoom; keys RW access delete
RPOPLPUSH source destination
    Move the last element of a list in front of another (old form of LMOVE)
    list 1.2.0 O(1); write denyoom; keys RW access delete; log LMOVE
BLMOVE source destination LEFT|RIGHT LEFT|RIGHT seconds
    Move an element from one end of a list to one end of another, or wait for one
    list 6.2.0 O(1); write denyoom noscript blocking; keys RW access delete; log LMOVE
BRPOPLPUSH source destination seconds
    Move the last element of a list in front of another, or wait for one (old form of BLMOVE)
    list 2.2.0 O(1); write denyoom noscript blocking; keys RW access delete; log LMOVE
LPOS key element [RANK rank] [COUNT count] [MAXLEN length]
    Return the positions of elements that are equal to a value
    list 6.0.6 O(N); readonly; keys RO access

SADD key member [member ...]
    Add members to a set
    set 1.0.0 O(1); write denyoom fast; keys RW insert
SREM key member [member ...]
    Remove members from a set
    set 1.0.0 O(N); write fast; keys RW delete
SISMEMBER key member
    Tell whether a set has a member
    set 1.0.0 O(1); readonly fast; keys RO
SMISMEMBER key member [member ...]
    Tell which of several members a set has
    set 6.2.0 O(N); readonly fast; keys RO access
SMEMBERS key
    Return all members of a set
    set 1.0.0 O(N); readonly; keys RO access
SCARD key
    Return the number of members
    set 1.0.0 O(1); readonly fast; keys RO
SPOP key [count]
    Remove and return some members
    set 1.0.0 O(1); write fast; keys RW access delete
SRANDMEMBER key [count]
    Return some members
    set 1.0.0 O(1); readonly; keys RO access
SMOVE source destination member
    Move a member from one set to another
    set 1.0.0 O(1); write fast; keys RW access delete
SINTER key [key ...]
    Return the members that all sets have
    set 1.0.0 O(N*M); readonly; keys RO access
SINTERCARD numkeys key [key ...] [LIMIT limit]
    Count the members that all sets have
    set 7.0.0 O(N*M); readonly movablekeys; keys RO access
SINTERSTORE destination key [key ...]
    Store the members that all sets have
    set 1.0.0 O(N*M); write denyoom; keys RW update
SUNION key [key ...]
    Return the members that any of the sets has
    set 1.0.0 O(N); readonly; keys RO access
SUNIONSTORE destination key [key ...]
    Store the members that any of the sets has
    set 1.0.0 O(N); write denyoom; keys OW update
SDIFF key [key ...]
    Return the members that only the first set has
    set 1.0.0 O(N); readonly; keys RO access
SDIFFSTORE destination key [key ...]
    Store the members that only the first set has
    set 1.0.0 O(N); write denyoom; keys OW update
SSCAN key cursor [MATCH pattern] [COUNT count]
    Walk through the members of a set, a page at a time
    set 2.8.0 O(1); readonly; keys RO access

ZADD key [NX | XX] [GT | LT] [CH] [INCR] score member [score member ...]
    Add members with scores, or change their scores
    sorted-set 1.2.0 O(log(N)); write denyoom fast; keys RW update
ZINCRBY key amount member
    Add to the score of a member
    sorted-set 1.2.0 O(log(N)); write denyoom fast; keys RW access update; log ZADD
ZREM key member [member ...]
    Remove members from a sorted set
    sorted-set 1.2.0 O(M*log(N)); write fast; keys RW delete
ZSCORE key member
    Return the score of a member
    sorted-set 1.2.0 O(1); readonly fast; keys RO access
ZMSCORE key member [member ...]
    Return the scores of several members
    sorted-set 6.2.0 O(N); readonly fast; keys RO access
ZCARD key
    Return the number of members
    sorted-set 1.2.0 O(1); readonly fast; keys RO
ZCOUNT key min max
    Count the members in a range of scores
    sorted-set 2.0.0 O(log(N)); readonly fast; keys RO access
ZLEXCOUNT key min max
    Count the members in a range of names
    sorted-set 2.8.9 O(log(N)); readonly fast; keys RO access
ZRANK key member
    Return the position of a member, lowest score first
    sorted-set 2.0.0 O(log(N)); readonly fast; keys RO access
ZREVRANK key member
    Return the position of a member, highest score first
    sorted-set 2.0.0 O(log(N)); readonly fast; keys RO access
ZRANGE key min max [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]
    Return the members in a range of positions, scores or names
    sorted-set 1.2.0 O(log(N)+M); readonly; keys RO access
ZRANGESTORE destination source min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]
    Store the members in a range of positions, scores or names
    sorted-set 6.2.0 O(log(N)+M); write denyoom; keys OW update
ZREVRANGE key first last [WITHSCORES]
    Return the members in a range of positions, highest score first
    sorted-set 1.2.0 O(log(N)+M); readonly; keys RO access
ZRANGEBYSCORE key min max [WITHSCORES] [LIMIT offset count]
    Return the members in a range of scores
    sorted-set 1.0.5 O(log(N)+M); readonly; keys RO access
ZREVRANGEBYSCORE key max min [WITHSCORES] [LIMIT offset count]
    Return the members in a range of scores, highest first
    sorted-set 2.2.0 O(log(N)+M); readonly; keys RO access
ZRANGEBYLEX key min max [LIMIT offset count]
    Return the members in a range of names
    sorted-set 2.8.9 O(log(N)+M); readonly; keys RO access
ZREVRANGEBYLEX key max min [LIMIT offset count]
    Return the members in a range of names, highest first
    sorted-set 2.8.9 O(log(N)+M); readonly; keys RO access
ZREMRANGEBYRANK key first last
    Remove the members in a range of positions
    sorted-set 2.0.0 O(log(N)+M); write; keys RW delete; log ZREMRANGE
ZREMRANGEBYSCORE key min max
    Remove the members in a range of scores
    sorted-set 1.2.0 O(log(N)+M); write; keys RW delete; log ZREMRANGE
ZREMRANGEBYLEX key min max
    Remove the members in a range of names
    sorted-set 2.8.9 O(log(N)+M); write; keys RW delete; log ZREMRANGE
ZPOPMIN key [count]
    Remove and return the members with the lowest scores
    sorted-set 5.0.0 O(log(N)*M); write fast; keys RW access delete; log ZPOP
ZPOPMAX key [count]
    Remove and return the members with the highest scores
    sorted-set 5.0.0 O(log(N)*M); write fast; keys RW access delete; log ZPOP
ZMPOP numkeys key [key ...] MIN|MAX [COUNT count]
    Remove and return members of the first sorted set that has any
    sorted-set 7.0.0 O(K); write movablekeys; keys RW access delete
BZPOPMIN key [key ...] seconds
    Remove and return the lowest member of the first sorted set that has any, or wait for one
    sorted-set 5.0.0 O(log(N)); write noscript blocking fast; keys RW access delete; log ZPOP_FIRST
BZPOPMAX key [key ...] seconds
    Remove and return the highest member of the first sorted set that has any, or wait for one
    sorted-set 5.0.0 O(log(N)); write noscript blocking fast; keys RW access delete; log ZPOP_FIRST
BZMPOP seconds numkeys key [key ...] MIN|MAX [COUNT count]
    Remove and return members of the first sorted set that has any, or wait for some
    sorted-set 7.0.0 O(K)+O(M*log(N)); write blocking movablekeys; keys RW access delete; log ZMPOP
ZRANDMEMBER key [count [WITHSCORES]]
    Return some members
    sorted-set 6.2.0 O(N); readonly; keys RO access
ZSCAN key cursor [MATCH pattern] [COUNT count]
    Walk through the members and scores, a page at a time
    sorted-set 2.8.0 O(1); readonly; keys RO access
ZUNION numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]
    Return the members that any of the sorted sets has
    sorted-set 6.2.0 O(N); readonly movablekeys; keys RO access
ZUNIONSTORE destination numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX]
    Store the members that any of the sorted sets has
    sorted-set 2.0.0 O(N); write denyoom movablekeys; keys OW update
ZINTER numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]
    Return the members that all sorted sets have
    sorted-set 6.2.0 O(N*K); readonly movablekeys; keys RO access
ZINTERCARD numkeys key [key ...] [LIMIT limit]
    Count the members that all sorted sets have
    sorted-set 7.0.0 O(N*K); readonly movablekeys; keys RO access
ZINTERSTORE destination numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX]
    Store the members that all sorted sets have
    sorted-set 2.0.0 O(N*K); write denyoom movablekeys; keys OW update
ZDIFF numkeys key [key ...] [WITHSCORES]
    Return the members that only the first sorted set has
    sorted-set 6.2.0 O(L + (N-K)log(N)); readonly movablekeys; keys RO access
ZDIFFSTORE destination numkeys key [key ...]
    Store the members that only the first sorted set has
    sorted-set 6.2.0 O(L + (N-K)log(N)); write denyoom movablekeys; keys OW update

PFADD key [element ...]
    Count different elements, approximately
    hyperloglog 2.8.9 O(1); write denyoom fast; keys RW insert
PFCOUNT key [key ...]
    Return how many different elements several keys have counted, approximately
    hyperloglog 2.8.9 O(N); readonly; keys RW access
PFMERGE destination [key ...]
    Let a key have counted what others have, too
    hyperloglog 2.8.9 O(N); write denyoom; keys RW access insert

XADD key [NOMKSTREAM] [(MAXLEN length | MINID id) [LIMIT count]] id field value [field value ...]
    Add an entry to a stream
    stream 5.0.0 O(1); write denyoom fast; keys RW update
XTRIM key MAXLEN|MINID threshold [LIMIT count]
    Remove the oldest entries of a stream
    stream 5.0.0 O(N); write; keys RW delete
XDEL key id [id ...]
    Remove entries of a stream
    stream 5.0.0 O(N); write fast; keys RW delete
XSETID key id [ENTRIESADDED count] [MAXDELETEDID id]
    Set the last id of a stream
    stream 5.0.0 O(1); write denyoom fast; keys RW update
XLEN key
    Return the number of entries of a stream
    stream 5.0.0 O(1); readonly fast; keys RO
XRANGE key start end [COUNT count]
    Return entries of a stream by their ids
    stream 5.0.0 O(N); readonly; keys RO access
XREVRANGE key end start [COUNT count]
    Return entries of a stream by their ids, the last one first
    stream 5.0.0 O(N); readonly; keys RO access
XREAD [COUNT count] [BLOCK milliseconds] STREAMS stream [stream ...] id [id ...]
    Return the entries of streams after some ids, or wait for some
    stream 5.0.0 O(N); readonly blocking movablekeys; keys RO access; words -4
XREADGROUP GROUP group consumer [COUNT count] [BLOCK milliseconds] [NOACK] \
STREAMS stream [stream ...] id [id ...]
    Return new entries to one consumer of a group, or what it has not acknowledged
    stream 5.0.0 O(N); write blocking movablekeys; keys RO access; words -7
XACK key group id [id ...]
    Acknowledge entries that a group got
    stream 5.0.0 O(N); write fast; keys RW update
XPENDING key group [[IDLE milliseconds] start end count [consumer]]
    Return what a group got and has not acknowledged
    stream 5.0.0 O(N); readonly; keys RO access
XCLAIM key group consumer milliseconds id [id ...] [IDLE milliseconds] \
[TIME unix-milliseconds] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID id]
    Give entries that others have not acknowledged to a consumer
    stream 5.0.0 O(log(N)); write fast; keys RW update
XAUTOCLAIM key group consumer milliseconds start [COUNT count] [JUSTID]
    Give a consumer the next entries that others have held for too long
    stream 6.2.0 O(1); write fast; keys RW delete
XGROUP subcommand [argument ...]
    Manage the groups of a stream
    stream 5.0.0 -; -
XGROUP|CREATE key group id [MKSTREAM] [ENTRIESREAD count]
    Create a group
    stream 5.0.0 O(1); write denyoom; keys RW insert; log XGROUP_CREATE
XGROUP|SETID key group id [ENTRIESREAD count]
    Let a group go on from another id
    stream 5.0.0 O(1); write; keys RW update; log XGROUP_SETID
XGROUP|DESTROY key group
    Remove a group
    stream 5.0.0 O(N); write; keys RW delete; log XGROUP_DESTROY
XGROUP|CREATECONSUMER key group consumer
    Add a consumer to a group
    stream 6.2.0 O(1); write denyoom; keys RW insert; log XGROUP_CREATECONSUMER
XGROUP|DELCONSUMER key group consumer
    Remove a consumer of a group, with what it has not acknowledged
    stream 5.0.0 O(1); write; keys RW delete; log XGROUP_DELCONSUMER
XGROUP|HELP
    List the subcommands
    stream 5.0.0 O(1); loading stale; own read
XINFO subcommand [argument ...]
    Describe a stream
    stream 5.0.0 -; -
XINFO|STREAM key [FULL [COUNT count]]
    Describe a stream
    stream 5.0.0 O(1); readonly; keys RO access
XINFO|GROUPS key
    Describe the groups of a stream
    stream 5.0.0 O(1); readonly; keys RO access
XINFO|CONSUMERS key group
    Describe the consumers of a group
    stream 5.0.0 O(1); readonly; keys RO access
XINFO|HELP
    List the subcommands
    stream 5.0.0 O(1); loading stale; own read

GEOADD key [NX | XX] [CH] longitude latitude member [longitude latitude member ...]
    Add members with their places to a sorted set, or move them
    geo 3.2.0 O(log(N)); write denyoom; keys RW update; log ZADD
GEOPOS key [member ...]
    Return the places of members
    geo 3.2.0 O(N); readonly; keys RO access
GEOHASH key [member ...]
    Return the places of members as standard geohashes
    geo 3.2.0 O(N); readonly; keys RO access
GEODIST key member member [M | KM | FT | MI]
    Return the distance between two members
    geo 3.2.0 O(1); readonly; keys RO access
GEOSEARCH key (FROMMEMBER member | FROMLONLAT longitude latitude) \
(BYRADIUS radius unit | BYBOX width height unit) [ASC | DESC] [COUNT count [ANY]] \
[WITHCOORD] [WITHDIST] [WITHHASH]
    Return the members within a circle or a box
    geo 6.2.0 O(N+log(M)); readonly; keys RO access
GEOSEARCHSTORE destination source (FROMMEMBER member | FROMLONLAT longitude latitude) \
(BYRADIUS radius unit | BYBOX width height unit) [ASC | DESC] [COUNT count [ANY]] [STOREDIST]
    Store the members within a circle or a box
    geo 6.2.0 O(N+log(M)); write denyoom; keys OW update
GEORADIUS key longitude latitude radius unit [WITHCOORD] [WITHDIST] [WITHHASH] \
[COUNT count [ANY]] [ASC | DESC] \
[STORE destination | STOREDIST destination]
    Return or store the members within a circle (old form of GEOSEARCH)
    geo 3.2.0 O(N+log(M)); write denyoom movablekeys; keys RO access; \
    log GEOSEARCHSTORE; own may_grow
GEORADIUS_RO key longitude latitude radius unit [WITHCOORD] [WITHDIST] [WITHHASH] \
[COUNT count [ANY]] [ASC | DESC]
    Return the members within a circle (old form of GEOSEARCH)
    geo 3.2.10 O(N+log(M)); readonly; keys RO access
GEORADIUSBYMEMBER key member radius unit [WITHCOORD] [WITHDIST] [WITHHASH] \
[COUNT count [ANY]] [ASC | DESC] \
[STORE destination | STOREDIST destination]
    Return or store the members near one of them (old form of GEOSEARCH)
    geo 3.2.0 O(N+log(M)); write denyoom movablekeys; keys RO access; \
    log GEOSEARCHSTORE; own may_grow
GEORADIUSBYMEMBER_RO key member radius unit [WITHCOORD] [WITHDIST] [WITHHASH] \
[COUNT count [ANY]] [ASC | DESC]
    Return the members near one of them (old form of GEOSEARCH)
    geo 3.2.10 O(N+log(M)); readonly; keys RO access

WATCH key [key ...]
    Let the next EXEC depend on keys being unchanged
    transactions 2.2.0 O(1); noscript loading stale fast allow_busy; keys RO; own watch stateful
MULTI
    Queue the commands that follow, until EXEC
    transactions 1.2.0 O(1); noscript loading stale fast allow_busy; own stateful
EXEC
    Execute the queued commands as one
    transactions 1.2.0 O(N); noscript loading stale skip_slowlog; own stateful
DISCARD
    Forget the queued commands
    transactions 2.0.0 O(N); noscript loading stale fast allow_busy; own stateful
UNWATCH
    Forget all watched keys
    transactions 2.2.0 O(N); noscript loading stale fast allow_busy; own inside stateful

EVAL script numkeys [key ...] [argument ...]
    Run a Lua script
    scripting 2.6.0 -; noscript stale skip_monitor no_mandatory_keys movablekeys; \
    keys RW access update; log EVAL SCRIPTED
EVALSHA digest numkeys [key ...] [argument ...]
    Run a Lua script that is known by its digest
    scripting 2.6.0 -; noscript stale skip_monitor no_mandatory_keys movablekeys; \
    keys RW access update; log EVAL SCRIPTED
EVAL_RO script numkeys [key ...] [argument ...]
    Run a Lua script that only reads
    scripting 7.0.0 -; readonly noscript stale skip_monitor no_mandatory_keys movablekeys; \
    keys RO access; own alone
EVALSHA_RO digest numkeys [key ...] [argument ...]
    Run a Lua script that only reads and is known by its digest
    scripting 7.0.0 -; readonly noscript stale skip_monitor no_mandatory_keys movablekeys; \
    keys RO access; own alone
SCRIPT subcommand [argument ...]
    Manage the scripts that are known by their digests
    scripting 2.6.0 -; -
SCRIPT|LOAD script
    Remember a script on all nodes and return its digest
    scripting 2.6.0 O(N); noscript stale; log EVAL SCRIPT_LOAD
SCRIPT|EXISTS digest [digest ...]
    Tell which scripts are known
    scripting 2.6.0 O(N); noscript; own read
SCRIPT|FLUSH [ASYNC | SYNC]
    Forget all scripts
    scripting 2.6.0 O(N); noscript; log SCRIPT_FLUSH
SCRIPT|KILL
    End the script that runs: there never is one that lasts
    scripting 2.6.0 O(1); noscript allow_busy
SCRIPT|DEBUG YES|SYNC|NO
    Accepted with NO: there is no debugger
    scripting 3.2.0 O(1); noscript
SCRIPT|HELP
    List the subcommands
    scripting 5.0.0 O(1); loading stale
FCALL function numkeys [key ...] [argument ...]
    Call a function of a library
    scripting 7.0.0 -; noscript stale skip_monitor no_mandatory_keys movablekeys; \
    keys RW access update; log EVAL SCRIPTED
FCALL_RO function numkeys [key ...] [argument ...]
    Call a function of a library that only reads
    scripting 7.0.0 -; readonly noscript stale skip_monitor no_mandatory_keys movablekeys; \
    keys RO access; own alone
FUNCTION subcommand [argument ...]
    Manage the libraries of functions
    scripting 7.0.0 -; -
FUNCTION|LOAD [REPLACE] code
    Add a library on all nodes and return its name
    scripting 7.0.0 O(1); write denyoom noscript; log EVAL FUNCTION_LOAD
FUNCTION|DELETE library
    Remove a library
    scripting 7.0.0 O(1); write noscript; log FUNCTION_DELETE
FUNCTION|FLUSH [ASYNC | SYNC]
    Remove all libraries
    scripting 7.0.0 O(N); write noscript; log FUNCTION_FLUSH
FUNCTION|LIST [LIBRARYNAME pattern] [WITHCODE]
    Tell which libraries and functions there are
    scripting 7.0.0 O(N); noscript; own read
FUNCTION|DUMP
    Return all libraries as one payload, in the format of Redis
    scripting 7.0.0 O(N); noscript; own read
FUNCTION|RESTORE payload [FLUSH | APPEND | REPLACE]
    Add the libraries of such a payload
    scripting 7.0.0 O(N); write denyoom noscript; log EVAL FUNCTION_LOAD
FUNCTION|STATS
    Tell how many libraries and functions there are
    scripting 7.0.0 O(1); noscript allow_busy; own read
FUNCTION|KILL
    End the function that runs: there never is one that lasts
    scripting 7.0.0 O(1); noscript allow_busy
FUNCTION|HELP
    List the subcommands
    scripting 7.0.0 O(1); loading stale

SUBSCRIBE channel [channel ...]
    Listen to channels
    pubsub 2.0.0 O(N); pubsub noscript loading stale; own ordered stateful
UNSUBSCRIBE [channel ...]
    Listen to channels no longer, or to none
    pubsub 2.0.0 O(N); pubsub noscript loading stale; own ordered stateful
PSUBSCRIBE pattern [pattern ...]
    Listen to channels that match patterns
    pubsub 2.0.0 O(N); pubsub noscript loading stale; own ordered stateful
PUNSUBSCRIBE [pattern ...]
    Listen to patterns no longer, or to none
    pubsub 2.0.0 O(N); pubsub noscript loading stale; own ordered stateful
PUBLISH channel message
    Send a message to whoever listens to a channel, on every node
    pubsub 2.0.0 O(N+M); pubsub loading stale fast; own ordered
SSUBSCRIBE shardchannel [shardchannel ...]
    Listen to shard channels, which are a name space of their own
    pubsub 7.0.0 O(N); pubsub noscript loading stale; keys not_key; own ordered stateful
SUNSUBSCRIBE [shardchannel ...]
    Listen to shard channels no longer, or to none
    pubsub 7.0.0 O(N); pubsub noscript loading stale; keys not_key; own ordered stateful
SPUBLISH shardchannel message
    Send a message to whoever listens to a shard channel, on every node
    pubsub 7.0.0 O(N); pubsub loading stale fast; keys not_key; own ordered
PUBSUB subcommand [argument ...]
    Look at the subscriptions of this node
    pubsub 2.8.0 -; -
PUBSUB|CHANNELS [pattern]
    List the channels with subscribers on this node
    pubsub 2.8.0 O(N); pubsub loading stale
PUBSUB|NUMSUB [channel ...]
    Count the subscribers of channels on this node
    pubsub 2.8.0 O(N); pubsub loading stale
PUBSUB|NUMPAT
    Count the patterns with subscribers on this node
    pubsub 2.8.0 O(1); pubsub loading stale
PUBSUB|SHARDCHANNELS [pattern]
    List the shard channels with subscribers on this node
    pubsub 7.0.0 O(N); pubsub loading stale
PUBSUB|SHARDNUMSUB [channel ...]
    Count the subscribers of shard channels on this node
    pubsub 7.0.0 O(N); pubsub loading stale
PUBSUB|HELP
    List the subcommands
    pubsub 6.2.0 O(1); loading stale

PING [message]
    Answer PONG, or the given text
    connection 1.0.0 O(1); fast; own inside harmless
ECHO message
    Answer the given text
    connection 1.0.0 O(1); loading stale fast; own inside harmless
QUIT
    Close the connection after all replies
    connection 1.0.0 O(1); noscript loading stale fast no_auth allow_busy; words -1; own stateful
RESET
    Put the connection back to its first state
    connection 6.2.0 O(1); noscript loading stale fast no_auth allow_busy; own stateful
SELECT database
    Choose a database, 0 to 15
    connection 1.0.0 O(1); loading stale fast; own inside stateful
HELLO [2 | 3 [AUTH username password] [SETNAME name]]
    Choose the protocol version, log in and name the connection
    connection 6.0.0 O(1); noscript loading stale fast no_auth allow_busy; own stateful
AUTH [username] password
    Log in
    connection 1.0.0 O(N); noscript loading stale fast no_auth allow_busy; own stateful
CLIENT subcommand [argument ...]
    Look at and manage connections
    connection 2.4.0 -; -; own stateful
CLIENT|ID
    Return the number of this connection
    connection 5.0.0 O(1); noscript loading stale
CLIENT|GETNAME
    Return the name of this connection
    connection 2.6.9 O(1); noscript loading stale
CLIENT|SETNAME name
    Name this connection
    connection 2.6.9 O(1); noscript loading stale
CLIENT|LIST [TYPE type | ID id [id ...]]
    List the connections of this node
    connection 2.4.0 O(N); admin noscript loading stale
CLIENT|SETINFO LIB-NAME|LIB-VER value
    Name the library behind this connection
    connection 7.2.0 O(1); noscript loading stale
CLIENT|INFO
    Describe this connection
    connection 6.2.0 O(1); noscript loading stale
CLIENT|KILL address|option [value] [option value ...]
    Close connections of this node
    connection 2.4.0 O(N); admin noscript loading stale
CLIENT|UNBLOCK id [TIMEOUT | ERROR]
    End the wait of a client for a key
    connection 5.0.0 O(log N); admin noscript loading stale
CLIENT|PAUSE milliseconds [WRITE | ALL]
    Let requests of all clients of this node wait, or from the first write on
    connection 2.9.50 O(1); admin noscript loading stale
CLIENT|UNPAUSE
    End that wait
    connection 6.2.0 O(N); admin noscript loading stale
CLIENT|REPLY ON|OFF|SKIP
    Answer this connection, or not, or leave the next reply out
    connection 3.2.0 O(1); noscript loading stale; own ordered
CLIENT|TRACKING ON|OFF [REDIRECT id] [PREFIX prefix ...] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]
    Tell this connection when to forget keys that it has read
    connection 6.0.0 O(1); noscript loading stale
CLIENT|TRACKINGINFO
    Describe this tracking
    connection 6.2.0 O(1); noscript loading stale
CLIENT|CACHING YES|NO
    Say whether the next command counts for tracking
    connection 6.0.0 O(1); noscript loading stale
CLIENT|GETREDIR
    Return which connection is told instead
    connection 6.0.0 O(1); noscript loading stale
CLIENT|NO-EVICT ON|OFF
    Accepted for compatibility: connections are never evicted
    connection 7.0.0 O(1); admin noscript loading stale
CLIENT|NO-TOUCH ON|OFF
    Accepted for compatibility: reads leave no trace at a key
    connection 7.2.0 O(1); noscript loading stale
CLIENT|HELP
    List the subcommands
    connection 5.0.0 O(1); loading stale

DBSIZE
    Return the number of keys
    server 1.0.0 O(1); readonly fast; access keyspace
SWAPDB database database
    Let two databases change places
    server 4.0.0 O(N); write fast; access keyspace dangerous; own audited
FLUSHDB [ASYNC | SYNC]
    Delete all keys
    server 1.0.0 O(N); write; log FLUSH; access keyspace dangerous; own audited
FLUSHALL [ASYNC | SYNC]
    Delete all keys
    server 1.0.0 O(N); write; log FLUSH; access keyspace dangerous; own audited
MEMORY subcommand [argument ...]
    Look at the use of memory
    server 4.0.0 -; -; own harmless
MEMORY|USAGE key [SAMPLES count]
    Estimate the memory of a key in bytes
    server 4.0.0 O(N); readonly; keys RO
MEMORY|STATS
    Return what the memory of this node is used for
    server 4.0.0 O(1); -
MEMORY|DOCTOR
    Say what is wrong with the memory of this node
    server 4.0.0 O(1); -
MEMORY|MALLOC-STATS
    Return what the allocator of this node tells
    server 4.0.0 O(1); -
MEMORY|PURGE
    Give free memory of this node back to the system
    server 4.0.0 O(N); -
MEMORY|HELP
    List the subcommands
    server 4.0.0 O(1); loading stale
SAVE
    Write a snapshot of this node and wait for it
    server 1.0.0 O(N); admin noscript no_async_loading no_multi; own audited
BGSAVE [SCHEDULE]
    Begin a snapshot of this node
    server 1.0.0 O(1); admin noscript no_async_loading; own audited
WAIT replicas timeout
    Return how many other nodes certainly have the writes of this connection
    connection 3.0.0 O(1); noscript; own ordered harmless
LASTSAVE
    Return when a snapshot of this node last held everything, in seconds of Unix time
    server 1.0.0 O(1); loading stale fast; access admin dangerous; own harmless
SLOWLOG subcommand [argument ...]
    Look at the requests that took long on this node
    server 2.2.12 -; -
SLOWLOG|GET [count]
    Return the newest of them
    server 2.2.12 O(N); admin loading stale
SLOWLOG|LEN
    Return how many are kept
    server 2.2.12 O(1); admin loading stale
SLOWLOG|RESET
    Forget them
    server 2.2.12 O(N); admin loading stale
SLOWLOG|HELP
    List the subcommands
    server 6.2.0 O(1); loading stale
LATENCY subcommand [argument ...]
    Look at how long requests take on this node
    server 2.8.13 -; -
LATENCY|LATEST
    Return the newest second in which requests were slow
    server 2.8.13 O(1); admin noscript loading stale
LATENCY|HISTORY event
    Return the seconds in which requests were slow
    server 2.8.13 O(1); admin noscript loading stale
LATENCY|RESET [event ...]
    Forget these seconds
    server 2.8.13 O(1); admin noscript loading stale
LATENCY|HISTOGRAM [name ...]
    Return how long writes took, as a histogram
    server 7.0.0 O(N); admin noscript loading stale
LATENCY|DOCTOR
    Say in words how long requests take
    server 2.8.13 O(1); admin noscript loading stale
LATENCY|HELP
    List the subcommands
    server 2.8.13 O(1); loading stale
MODULE subcommand [argument ...]
    Look at the modules, of which there are none
    server 4.0.0 -; -; own harmless
MODULE|LIST
    List the loaded modules: none
    server 4.0.0 O(N); admin noscript
MODULE|HELP
    List the subcommands
    server 5.0.0 O(1); loading stale
MONITOR
    Be told every request of this node's clients
    server 1.0.0 O(N); admin noscript loading stale; own ordered stateful
LOLWUT [VERSION version]
    Return the version
    server 5.0.0 O(1); readonly fast; words -1; own harmless
TIME
    Return the wall clock of this node
    server 2.6.0 O(1); loading stale fast; own harmless
COMMAND [subcommand] [argument ...]
    Describe all commands
    server 2.8.13 O(N); loading stale; access connection; own harmless
COMMAND|COUNT
    Return the number of commands
    server 2.8.13 O(1); loading stale; access connection
COMMAND|INFO [name ...]
    Describe commands
    server 2.8.13 O(N); loading stale; access connection
COMMAND|DOCS [name ...]
    Document commands
    server 7.0.0 O(N); loading stale; access connection
COMMAND|GETKEYS command argument [argument ...]
    Return the keys of a command
    server 2.8.13 O(N); loading stale; access connection
COMMAND|LIST [FILTERBY MODULE|ACLCAT|PATTERN value]
    List the names of all commands
    server 7.0.0 O(N); loading stale; access connection
COMMAND|HELP
    List the subcommands
    server 5.0.0 O(1); loading stale; access connection
ACL subcommand [argument ...]
    Look at and change users and what they may do
    server 6.0.0 -; -
ACL|SETUSER username [rule ...]
    Make or change a user, on all nodes
    server 6.0.0 O(N); admin noscript loading stale; log ACL_SETUSER; own audited outside
ACL|DELUSER username [username ...]
    Remove users, and end their connections
    server 6.0.0 O(N); admin noscript loading stale; log ACL_DELUSER; own audited outside
ACL|GETUSER username
    Describe a user
    server 6.0.0 O(N); admin noscript loading stale; own read outside
ACL|LIST
    List the users with their rules
    server 6.0.0 O(N); admin noscript loading stale; own read outside
ACL|USERS
    List the names of the users
    server 6.0.0 O(N); admin noscript loading stale; own read outside
ACL|DRYRUN username command [argument ...]
    Tell whether a user may send a request, without carrying it out
    server 7.0.0 O(N); admin noscript loading stale; own read outside
ACL|WHOAMI
    Return the user of this connection
    server 6.0.0 O(1); noscript loading stale
ACL|CAT [category]
    List the categories of commands, or the commands of one
    server 6.0.0 O(N); noscript loading stale
ACL|GENPASS [bits]
    Make a password
    server 6.0.0 O(1); noscript loading stale
ACL|LOG [count | RESET]
    Return what this node has refused lately, and to whom
    server 6.0.0 O(N); admin noscript loading stale
ACL|SAVE
    Accepted for compatibility: users are in the log
    server 6.0.0 O(1); admin noscript loading stale
ACL|LOAD
    Refused: there is no file of users
    server 6.0.0 O(1); admin noscript loading stale
ACL|HELP
    List the subcommands
    server 6.0.0 O(1); loading stale
CONFIG subcommand [argument ...]
    Look at and change settings
    server 2.0.0 -; -
CONFIG|GET pattern [pattern ...]
    Return settings that match patterns
    server 2.0.0 O(N); admin noscript loading stale
CONFIG|SET name value [name value ...]
    Change settings that may change at run time
    server 2.0.0 O(N); admin noscript loading stale; own audited
CONFIG|RESETSTAT
    Set the counters of INFO to zero
    server 2.0.0 O(1); admin noscript loading stale
CONFIG|HELP
    List the subcommands
    server 5.0.0 O(1); loading stale
INFO [section ...]
    Return facts and counters of this node
    server 1.0.0 O(1); loading stale; access dangerous; own harmless
ROLE
    Return the role of this node in the terms of replication
    server 2.8.12 O(1); noscript loading stale fast; access admin dangerous; own harmless

CLUSTER subcommand [argument ...]
    Look at the cluster in the terms of Redis Cluster
    cluster 3.0.0 -; -; own harmless
CLUSTER|SLOTS
    Map the slots to nodes: the leader first
    cluster 3.0.0 O(N); stale
CLUSTER|SHARDS
    Describe the one shard and its nodes
    cluster 7.0.0 O(N); stale
CLUSTER|NODES
    List the nodes as text
    cluster 3.0.0 O(N); stale
CLUSTER|INFO
    Return the state of the cluster
    cluster 3.0.0 O(1); stale
CLUSTER|MYID
    Return the id of this node
    cluster 3.0.0 O(1); stale
CLUSTER|KEYSLOT name
    Return the slot of a key
    cluster 3.0.0 O(N); stale
CLUSTER|COUNTKEYSINSLOT slot
    Count the keys of a slot on this node
    cluster 3.0.0 O(1); stale
CLUSTER|HELP
    List the subcommands
    cluster 5.0.0 O(1); loading stale
READONLY
    Allow stale reads on a node that does not lead
    cluster 3.0.0 O(1); loading stale fast; access connection; own stateful
READWRITE
    Undo READONLY
    cluster 3.0.0 O(1); loading stale fast; access connection; own stateful
ASKING
    Accepted for compatibility: slots never move
    cluster 3.0.0 O(1); fast; access connection; own stateful

SENTINEL subcommand [argument ...]
    Answer as a Sentinel that watches this cluster
    sentinel 2.8.4 -; loading stale
SENTINEL|GET-MASTER-ADDR-BY-NAME name
    Return host and port of the leader
    sentinel 2.8.4 O(1); loading stale
SENTINEL|MASTERS
    Describe the one master: the leader
    sentinel 2.8.4 O(1); loading stale
SENTINEL|MASTER name
    Describe the leader
    sentinel 2.8.4 O(1); loading stale
SENTINEL|REPLICAS name
    Describe the other members
    sentinel 5.0.0 O(N); loading stale
SENTINEL|SLAVES name
    Describe the other members
    sentinel 2.8.0 O(N); loading stale
SENTINEL|SENTINELS name
    Describe the other members as Sentinels
    sentinel 2.8.4 O(N); loading stale
SENTINEL|CKQUORUM name
    Tell whether a leader is known
    sentinel 2.8.4 O(N); loading stale
SENTINEL|HELP
    List the subcommands
    sentinel 6.2.0 O(1); loading stale

RAFT subcommand [argument ...]
    Look at and manage the replicated log and its members
    raft 0.1.0 -; -
RAFT|STATUS
    Return role, term, indexes and members of this node
    raft 0.1.0 O(N); loading stale; own harmless
RAFT|MEMBERS
    List the members of the cluster
    raft 0.1.0 O(N); loading stale; own harmless
RAFT|ROUTING [redirect | proxy]
    Return or choose what this connection does on a follower: redirect or proxy
    raft 0.1.0 O(1); loading stale fast; own stateful
RAFT|READS [linearizable | lease | bounded milliseconds | stale | default]
    Return or choose the read level of this connection
    raft 0.1.0 O(1); loading stale fast; own stateful
RAFT|STALENESS
    Return how old this node's store is at most, in milliseconds
    raft 0.1.0 O(1); loading stale fast; own harmless
RAFT|TOKEN
    Return a token of what this connection has seen
    raft 0.1.0 O(1); loading stale fast; own ordered
RAFT|AFTER token
    Wait until this node has applied what a token names, and read nothing older here
    raft 0.1.0 O(1); loading stale
RAFT|TRACE NEXT|LAST
    Follow the next request of this connection, or return its steps with their times
    raft 0.2.0 O(1); loading stale fast; own stateful
RAFT|SNAPSHOT
    Write a snapshot of this node and return its index
    raft 0.1.0 O(N); admin loading stale; own audited
RAFT|RESETUSER [username record proof]
    Give a user a new password by the secret of the nodes, for `raftkv acl reset`
    raft 0.2.0 O(1); no_auth noscript loading stale
RAFT|MEMBER ADD|PROMOTE|DEMOTE|REMOVE|MOVE node [client-address peer-address]
    Add, promote, demote, remove or move a member
    raft 0.1.0 O(N); admin loading stale; own audited
RAFT|TRANSFER [node]
    Hand leadership over to another voter
    raft 0.1.0 O(1); admin loading stale; own audited
RAFT|HELP
    List the subcommands
    raft 0.1.0 O(1); loading stale

KV subcommand [argument ...]
    What the data model has beyond Redis
    kv 0.2.0 -; -
KV|GET key [REV revision]
    Return a value with its revisions, as it is or as it was at a revision
    kv 0.2.0 O(1); readonly fast; keys RO access; own sliced_when_long
KV|RANGE (start end | PREFIX prefix) [FROM key] [LIMIT count] [REV revision] [KEYSONLY] [COUNT]
    Return keys in order, with values and revisions, a page at a time
    kv 0.2.0 O(N); readonly; own sliced
KV|HISTORY
    Return which revisions can be read and watched, and what they take
    kv 0.2.0 O(1); readonly fast
KV|REVISIONS key [key ...]
    Return the modify revisions of keys
    kv 0.2.0 O(N); readonly fast; keys RO
KV|TXN compares [key target op operand ...] commands [words word ...] commands [words word ...]
    Execute the one or the other list of commands, as compares decide
    kv 0.2.0 O(N); write denyoom; log TXN; own outside
KV|EXEC keys [key revision ...] commands [words word ...]
    Execute a whole MULTI in one request
    kv 0.2.0 O(N); write denyoom; log EXEC; own outside
KV|LEASE GRANT|KEEPALIVE|REVOKE|TTL|LIST|ATTACH|DETACH [argument ...]
    Grant, renew, revoke and describe leases, and bind keys to them
    kv 0.2.0 O(N); write fast; \
    log LEASE_GRANT LEASE_KEEPALIVE LEASE_REVOKE LEASE_TTL LEASE_LIST LEASE_ATTACH LEASE_DETACH
KV|SET key value LEASE lease [option ...]
    Set a key to a string and bind it to a lease
    kv 0.2.0 O(1); write denyoom fast; keys RW access update variable_flags; log LEASE_SET
KV|WATCH (KEY name | PREFIX prefix) [FROM revision] [PREV]
    Be told the changes of a key, or of those with a prefix, from a revision on
    kv 0.2.0 O(1); noscript loading stale; own ordered
KV|UNWATCH [watch ...]
    End watches of this connection, or all of them
    kv 0.2.0 O(N); noscript loading stale; own ordered
KV|PROGRESS [watch ...]
    Be told up to which revision watches of this connection have been told everything
    kv 0.2.0 O(N); noscript loading stale; own ordered
KV|DBSIZE database
    Count the keys of a database, whichever is selected
    kv 0.2.0 O(1); readonly
KV|RANDOMKEY database
    Return some key of a database
    kv 0.2.0 O(N); readonly
KV|FLUSHDB database [ASYNC | SYNC]
    Delete every key of a database
    kv 0.2.0 O(N); write; log FLUSH; own audited
KV|EVAL database EVAL|EVALSHA|FCALL script numkeys [key ...] [argument ...]
    Run a script in a database
    kv 0.2.0 -; noscript movablekeys; log EVAL SCRIPTED
KV|EVAL_RO database EVAL_RO|EVALSHA_RO|FCALL_RO script numkeys [key ...] [argument ...]
    Run a script that only reads in a database
    kv 0.2.0 -; readonly noscript movablekeys; own alone
KV|HELP
    List the subcommands
    kv 0.2.0 O(1); loading stale; own harmless

KV|ONCE session number lowest command [argument ...]
    Execute a write once, however many copies of it arrive
    sessions 0.2.0 O(N); write denyoom; log ONCE; own outside
KV|OUTCOME session number
    Say what became of a write, and fence it if it was not executed
    sessions 0.2.0 O(1); write fast; log OUTCOME; own outside
KV|SESSION OPEN|KEEPALIVE|CLOSE|INFO|LIST [argument ...]
    Open, keep alive, close or show sessions
    sessions 0.2.0 O(1); write fast; log SESSION_OPEN SESSION_KEEPALIVE SESSION_CLOSE; own outside
"""


class Row(NamedTuple):
    """One command or subcommand.

    Attributes:
        name: In capitals; a subcommand is `CONTAINER|SUBCOMMAND`.
        syntax: The words after the name.
        summary: What it does, in a line.
        group: Its family.
        since: The first version that knows it.
        complexity: In Redis' notation.
        flags: Those of Redis.
        key_flags: What is done to its keys.
        logged: Names of the opcodes by which it writes.
        categories: What `access` says, or None.
        words: Their number in Redis' notation, where it does not follow from the syntax; or 0.
        traits: What the introduction calls `own`.
    """

    name: str
    syntax: str
    summary: str
    group: str
    since: str
    complexity: str
    flags: tuple[str, ...]
    key_flags: tuple[str, ...]
    logged: tuple[str, ...]
    categories: tuple[str, ...] | None
    words: int
    traits: frozenset[str]

    @property
    def is_container(self) -> bool:
        """Whether it is nothing without a subcommand."""
        return self.syntax.startswith("subcommand")


def _row(syntax: str, summary: str, facts: str) -> Row:
    name, _, arguments = syntax.partition(" ")
    origin, flag_text, *others = (part.strip() for part in facts.split(";"))
    group, since, complexity = origin.split(" ", 2)
    flags = tuple(flag for flag in flag_text.split() if flag != "-")
    labelled = {label: rest.split() for label, _, rest in (one.partition(" ") for one in others)}
    own_opcode = [name] if "write" in flags and name in Opcode.__members__ else []
    return Row(
        name=name,
        syntax=arguments,
        summary=summary.strip(),
        group=group,
        since=since,
        complexity=complexity,
        flags=flags,
        key_flags=tuple(labelled.get("keys", ())),
        logged=tuple(labelled.get("log", own_opcode)),
        categories=tuple(labelled["access"]) if "access" in labelled else None,
        words=int(labelled.get("words", ["0"])[0]),
        traits=frozenset(labelled.get("own", ())),
    )


def _rows() -> tuple[Row, ...]:
    lines = [line for line in _COMMANDS.split("\n") if line]
    return tuple(_row(*lines[place : place + 3]) for place in range(0, len(lines), 3))


ROWS: Final = _rows()
