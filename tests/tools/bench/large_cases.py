"""Large requests for `large_commands`: at least one per command on a collection or many arguments.

A case is a line of arguments. `{n}` is the number of elements. An argument that begins with `*`
expands once per element, as `REPEATED` defines; a leading `#` gives their count. `k` is a fresh
copy of the first key of the case's data set. An argument in `DOCUMENTS` is a JSON document. A test
compares the cases with the catalogue.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from typing import NamedTuple

from raftkv.config.schema import Limits
from raftkv.kv.catalog.table import ROWS

Words = list[bytes]

_COLLECTION_GROUPS = {
    "generic",
    "hash",
    "list",
    "set",
    "sorted-set",
    "stream",
    "geo",
    "hyperloglog",
    "json",
}
_OTHER_DATA_GROUPS = {"string", "bitmap", "scripting", "transactions"}
# Elements in one request that loads data.
_LOADED_AT_ONCE = 25_000
# One HyperLogLog per day of a year.
SKETCHES = 365
LIBRARY = (
    b"#!lua name=large\nredis.register_function{function_name='count', flags={'no-writes'},"
    b" callback=function(keys, arguments) return #arguments end}"
)


def _name(number: int) -> bytes:
    """Return a numeric name; the order of the names is unrelated to that of the numbers."""
    return b"%d" % (number * 2654435761 % 2**32)


def _place(number: int) -> Words:
    longitude, latitude = number * 7919 % 10007 / 5000, number * 104729 % 10009 / 5000
    return [b"%.5f" % longitude, b"%.5f" % latitude, _name(number)]


REPEATED: dict[str, Callable[[int], Words]] = {
    "*names": lambda number: [_name(number)],
    "*others": lambda number: [_name(2 * number)],
    "*pairs": lambda number: [_name(number), b"value"],
    "*scored": lambda number: [b"%d" % (number * 7919 % 100003), _name(number)],
    "*rescored": lambda number: [b"%d" % (number * 104729 % 100003), _name(2 * number)],
    "*tied": lambda number: [b"0", _name(number)],
    "*places": _place,
    "*same": lambda _: [b"same"],
    "*ids": lambda number: [b"%d-1" % (number + 1)],
    "*odd-ids": lambda number: [b"%d-1" % (2 * number + 1)],
    "*zeros": lambda _: [b"0"],
    "*fields": lambda number: [b"GET", b"u8", b"#%d" % number],
    "*increments": lambda number: [b"INCRBY", b"u8", b"#%d" % number, b"1"],
}


# At the default number of elements, a document has nearly the largest size.
_DOCUMENT_BYTES_PER_ELEMENT = 335


def _array_of(element: bytes) -> Callable[[int], bytes]:
    return lambda size: b"[%b]" % b",".join([element] * (size // (len(element) + 1)))


# By their size in bytes.
DOCUMENTS: dict[str, Callable[[int], bytes]] = {
    "{records}": _array_of(b'{"n":1,"b":false,"a":[1,2],"s":"%b"}' % (b"text, " * 20)),
    "{zeros}": _array_of(b"0"),
    "{arrays}": _array_of(b"[[]]"),
    "{commas}": _array_of(b'","'),
    "{members}": lambda size: b"{%b}" % b",".join(b'"%06x":0' % one for one in range(size // 11)),
    "{escapes}": lambda size: b'"%b"' % ('\\"é'.encode() * (size // 4)),
    "{deep}": lambda size: b'{"a":' * 127 + _array_of(b'"a"')(size) + b"}" * 127,
}


class DataSet(NamedTuple):
    """Keys, and the cases that use them.

    Attributes:
        loads: Lines in the format of cases, sent as small requests. A line with `{number}` is sent
            for each element, and one with `{day}` for each HyperLogLog.
        cases: One case per line.
    """

    loads: tuple[str, ...]
    cases: str


DATA_SETS = {
    "hash": DataSet(
        ("HSET a *pairs",),
        """
        HSET new *pairs
        HMSET k *pairs
        HSETEX k EX 9000 FIELDS # *pairs
        HSETNX k f v
        HGET k f
        HMGET k *names
        HGETEX k EX 9000 FIELDS # *names
        HGETDEL k FIELDS # *names
        HEXPIRE k 9000 FIELDS # *names
        HPEXPIRE k 0 FIELDS # *names
        HGETALL k
        HDEL k *names
        HEXISTS k f
        HLEN k
        HSTRLEN k f
        HKEYS k
        HVALS k
        HINCRBY k f 1
        HINCRBYFLOAT k f 1.5
        HRANDFIELD k -{n} WITHVALUES
        HSCAN k 0 COUNT {n}
        DUMP k
        RESTORE new 0 {dump}
        """,
    ),
    "expiring hash": DataSet(
        ("HSETEX a EX 9000 FIELDS # *pairs",),
        """
        HEXPIREAT k 4000000000 FIELDS # *names
        HPEXPIREAT k 4000000000000 FIELDS # *others
        HPERSIST k FIELDS # *names
        HTTL k FIELDS # *names
        HPTTL k FIELDS # *names
        HEXPIRETIME k FIELDS # *names
        HPEXPIRETIME k FIELDS # *names
        DUMP k
        RESTORE new 0 {dump}
        """,
    ),
    "list": DataSet(
        ("RPUSH a *names", "RPUSH equal *same"),
        """
        LPUSH k *names
        RPUSH k *names
        LPUSHX k *names
        RPUSHX k *names
        LPOP k {n}
        RPOP k {n}
        LMPOP 1 k LEFT COUNT {n}
        BLPOP k 1
        BRPOP k 1
        BLMPOP 1 1 k RIGHT COUNT {n}
        LLEN k
        LRANGE k 0 -1
        LINDEX k -1
        LSET k -1 v
        LINSERT k BEFORE absent v
        LTRIM k 0 0
        LMOVE k new LEFT RIGHT
        RPOPLPUSH k new
        BLMOVE k new LEFT RIGHT 1
        BRPOPLPUSH k new 1
        LPOS equal same COUNT 0
        LREM equal -{n} same
        SORT k
        SORT k ALPHA DESC STORE new
        SORT_RO k BY weight:* GET name:*
        DUMP k
        RESTORE new 0 {dump}
        """,
    ),
    "set": DataSet(
        ("SADD a *names", "SADD b *others", "SADD three x y z"),
        """
        SADD new *names
        SREM k *names
        SISMEMBER k m
        SMISMEMBER k *names
        SMEMBERS k
        SCARD k
        SPOP k {n}
        SRANDMEMBER k -{n}
        SRANDMEMBER three -1000000
        SMOVE k new 0
        SINTER k b
        SINTERCARD 2 k b
        SINTERSTORE new k b
        SUNION k b
        SUNIONSTORE new k k
        SUNIONSTORE new k b
        SDIFF k b
        SDIFFSTORE new k b
        SSCAN k 0 COUNT {n}
        DUMP k
        RESTORE new 0 {dump}
        DEL k
        UNLINK k
        EXPIRE k 9000
        PEXPIRE k 0
        EXPIREAT k 4000000000
        PEXPIREAT k 4000000000000
        TTL k
        PTTL k
        EXPIRETIME k
        PEXPIRETIME k
        PERSIST k
        TYPE k
        RENAME k b2
        RENAMENX k new
        MOVE k 1
        COPY k new
        OBJECT ENCODING k
        OBJECT FREQ absent
        OBJECT IDLETIME k
        OBJECT REFCOUNT k
        """,
    ),
    "sorted set": DataSet(
        ("ZADD a *scored", "ZADD b *rescored"),
        """
        ZADD new *scored
        ZADD k *rescored
        ZINCRBY k 1 m
        ZREM k *others
        ZSCORE k m
        ZMSCORE k *names
        ZCARD k
        ZCOUNT k -inf +inf
        ZRANK k 0
        ZREVRANK k 0
        ZRANGE k 0 -1 WITHSCORES
        ZRANGESTORE new k 0 -1
        ZREVRANGE k 0 -1
        ZRANGEBYSCORE k -inf +inf
        ZREVRANGEBYSCORE k +inf -inf
        ZREMRANGEBYRANK k 1 -1
        ZREMRANGEBYSCORE k 1 +inf
        ZPOPMIN k {n}
        ZPOPMAX k {n}
        ZMPOP 1 k MIN COUNT {n}
        BZPOPMIN k 1
        BZPOPMAX k 1
        BZMPOP 1 1 k MAX COUNT {n}
        ZRANDMEMBER k -{n} WITHSCORES
        ZSCAN k 0 COUNT {n}
        ZUNION 2 k b WITHSCORES
        ZUNIONSTORE new 2 k b
        ZINTER 2 k b
        ZINTERCARD 2 k b
        ZINTERSTORE new 2 k b
        ZDIFF 2 k b
        ZDIFFSTORE new 2 k b
        DUMP k
        RESTORE new 0 {dump}
        """,
    ),
    "lexical sorted set": DataSet(
        ("ZADD a *tied",),
        """
        ZLEXCOUNT k - +
        ZRANGEBYLEX k - +
        ZREVRANGEBYLEX k + -
        ZREMRANGEBYLEX k (0 +
        """,
    ),
    "geo": DataSet(
        ("GEOADD a *places",),
        """
        GEOADD new *places
        GEOPOS k *names
        GEOHASH k *names
        GEODIST k 0 0
        GEOSEARCH k FROMLONLAT 1 1 BYRADIUS 500 km ASC WITHCOORD WITHDIST
        GEOSEARCHSTORE new k FROMLONLAT 1 1 BYBOX 500 500 km STOREDIST
        GEORADIUS k 1 1 500 km STORE new
        GEORADIUS_RO k 1 1 500 km DESC
        GEORADIUSBYMEMBER k 0 500 km COUNT 10
        GEORADIUSBYMEMBER_RO k 0 500 km
        """,
    ),
    "stream": DataSet(
        ("XADD a {number}-1 field value", "XGROUP CREATE a g 0"),
        """
        XADD k * *pairs
        XADD k MAXLEN 1 * field value
        XTRIM k MAXLEN 1
        XDEL k *ids
        XDEL k *odd-ids
        XSETID k 4000000000-0
        XLEN k
        XRANGE k - +
        XREVRANGE k + -
        XREAD STREAMS k 0
        XREADGROUP GROUP g c STREAMS k >
        XCLAIM k g c 0 *ids FORCE JUSTID
        XGROUP CREATE k other 0
        """,
    ),
    "pending entries": DataSet(
        (
            "XADD a {number}-1 field value",
            "XGROUP CREATE a g 0",
            "XREADGROUP GROUP g c STREAMS a >",
        ),
        """
        XREADGROUP GROUP g c STREAMS k 0
        XACK k g *ids
        XACK k g *odd-ids
        XPENDING k g - + {n}
        XPENDING k g - + {n} c
        XCLAIM k g other 0 *ids
        XAUTOCLAIM k g other 0 0 COUNT {n}
        XDELEX k DELREF IDS # *ids
        XACKDEL k g ACKED IDS # *ids
        XTRIM k MAXLEN 1 DELREF
        XADD k ACKED MAXLEN 1 * field value
        XREADGROUP GROUP g other CLAIM 0 STREAMS k >
        XNACK k g FAIL IDS # *ids
        XGROUP SETID k g 0
        XGROUP DESTROY k g
        XGROUP CREATECONSUMER k g other
        XGROUP DELCONSUMER k g c
        XINFO STREAM k FULL COUNT 0
        XINFO GROUPS k
        XINFO CONSUMERS k g
        DUMP k
        RESTORE new 0 {dump}
        """,
    ),
    "sketches": DataSet(
        ("PFADD a {crowd}", "COPY a day:{day}", "PFADD day:{day} {day}"),
        """
        PFADD new *names
        PFCOUNT {days}
        PFMERGE new {days}
        """,
    ),
    "keys": DataSet(
        ("SETRANGE a {n} v", "MSET *pairs", "FUNCTION LOAD REPLACE {library}"),
        """
        MGET *names
        EXISTS *names
        TOUCH *names
        KEYS *
        SCAN 0 COUNT {n}
        RANDOMKEY
        BITOP OR new *names
        BITOP ONE new *names
        BITFIELD k *increments
        BITFIELD_RO k *fields
        XREAD STREAMS *same *zeros
        EVAL return(#ARGV) 0 *names
        EVAL_RO return(#KEYS) # *names
        EVALSHA {digest} 0 *names
        EVALSHA_RO {digest} 0 *names
        FCALL count 0 *names
        FCALL_RO count 0 *names
        SCRIPT EXISTS *names
        WATCH *names
        MSET *pairs
        MSETEX {n} *pairs EX 9000
        DEL *names
        MSETNX *pairs
        COPY k k DB 1
        DBSIZE
        SWAPDB 1 2
        KV FLUSHDB 2
        FLUSHDB
        """,
    ),
    "json records": DataSet(
        ("JSON.SET a $ {records}",),
        """
        JSON.SET new $ {records}
        JSON.SET new $ {arrays}
        JSON.SET new $ {commas}
        JSON.SET k $[*].n 2
        JSON.MSET k $[0].n 2 k $[-1].n 2
        JSON.MERGE k $[*] {{"n":2,"s":null}}
        JSON.GET k $
        JSON.GET k $[?(@.n>0)]
        JSON.GET k INDENT _ NEWLINE _
        JSON.MGET k a $..n
        JSON.DEL k $..b
        JSON.FORGET k $[::2]
        JSON.CLEAR k $[*]
        JSON.TYPE k $[*]
        JSON.TOGGLE k $[*].b
        JSON.NUMINCRBY k $[-1].n 1
        JSON.NUMMULTBY k $[*].n 2
        JSON.ARRPOP k $[*].a
        JSON.ARRTRIM k $[*].a 0 0
        JSON.OBJKEYS k $[*]
        JSON.DEBUG MEMORY k $[*]
        DUMP k
        RESTORE new 0 {dump}
        """,
    ),
    "json array": DataSet(
        ("JSON.SET a $ {zeros}",),
        """
        JSON.SET new $ {zeros}
        JSON.GET k $[*]
        JSON.ARRLEN k
        JSON.ARRINDEX k $ 1
        JSON.ARRINSERT k $ -5 1
        JSON.ARRAPPEND k $ *zeros
        """,
    ),
    "json object": DataSet(
        ("JSON.SET a $ {members}",),
        """
        JSON.SET new $ {members}
        JSON.MERGE k $ {members}
        JSON.OBJLEN k
        JSON.SET k $.000 1
        """,
    ),
    "json string": DataSet(
        ("JSON.SET a $ {escapes}",),
        """
        JSON.SET new $ {escapes}
        JSON.STRLEN k
        JSON.STRAPPEND k "x"
        """,
    ),
    "json nest": DataSet(
        ("JSON.SET a $ {deep}",),
        """
        JSON.MERGE k $ {deep}
        JSON.GET k $..a
        JSON.DEL k $..[?(@==$.a)]
        """,
    ),
}


def lines_of(data_set: DataSet) -> list[str]:
    """Return the cases of a data set."""
    return [line.strip() for line in data_set.cases.strip().splitlines()]


def commands_without_case() -> list[str]:
    """Return the commands of the catalog that need a case and have none."""
    covered = set()
    for data_set in DATA_SETS.values():
        for words in map(str.split, lines_of(data_set)):
            covered |= {words[0], "|".join(words[:2])}
    return [
        row.name
        for row in ROWS
        if row.group in _COLLECTION_GROUPS
        or (row.group in _OTHER_DATA_GROUPS and "..." in row.syntax)
        if not row.is_container and not row.name.endswith("|HELP") and row.name not in covered
    ]


def request_of(line: str, numbers: range, values: dict[str, Words]) -> Words:
    """Expand a line for the given elements, or for as many as fit into a request.

    Args:
        line: A case.
        numbers: The element numbers.
        values: Values for the placeholders in braces.
    """
    words = line.split()
    width = sum(len(REPEATED[word](0)) for word in words if word in REPEATED)
    if width:
        numbers = numbers[: (Limits().request_arguments_max - len(words)) // width]
    shuffled = list(numbers)
    random.Random(1).shuffle(shuffled)
    request: Words = []
    for word, following in zip(words, [*words[1:], ""], strict=True):
        if word in REPEATED:
            request += [one for number in shuffled for one in REPEATED[word](number)]
        elif word == "#" and following in REPEATED:
            request.append(b"%d" % len(numbers))
        elif word in DOCUMENTS:
            request.append(DOCUMENTS[word](len(numbers) * _DOCUMENT_BYTES_PER_ELEMENT))
        elif word in values:
            request += values[word]
        else:
            request.append(word.format(n=len(numbers)).encode())
    return request


def loads_of(data_set: DataSet, size: int) -> Iterator[Words]:
    """Yield the requests that make the keys of a data set."""
    values = {"{library}": [LIBRARY], "{crowd}": [_name(number) for number in range(5000)]}
    for line in data_set.loads:
        if "{number}" in line or "{day}" in line:
            for number in range(1, 1 + (SKETCHES if "{day}" in line else size)):
                yield line.format(number=number, day=number).encode().split()
        elif REPEATED.keys() & line.split():
            for first in range(0, size, _LOADED_AT_ONCE):
                yield request_of(line, range(first, min(first + _LOADED_AT_ONCE, size)), values)
        else:
            yield request_of(line, range(size), values)
