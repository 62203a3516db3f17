"""What the gateway knows about commands. It resumes clients without loading the command table."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from raftkv.types.move_routes import POPS

# The commands that the table flags as `blocking`.
BLOCKING: Final = frozenset((
    b"BLMOVE", b"BLMPOP", b"BLPOP", b"BRPOP", b"BRPOPLPUSH", b"BZMPOP", b"BZPOPMAX", b"BZPOPMIN",
    b"XREAD", b"XREADGROUP",
))  # fmt: skip
# Those whose elements the cluster can put back. A move loses nothing.
RETURNABLE: Final = POPS
# The commands that the leader serves as reads, and the containers that have mostly such commands.
READING: Final = frozenset(
    b"""
    BITCOUNT BITFIELD_RO BITPOS DBSIZE DUMP EVALSHA_RO EVAL_RO EXEC EXISTS EXPIRETIME FCALL_RO
    FT.AGGREGATE FT.CURSOR FT.HYBRID FT.INFO FT.SEARCH FT._LIST GEODIST GEOHASH GEOPOS
    GEORADIUSBYMEMBER_RO GEORADIUS_RO GEOSEARCH GET GETBIT GETRANGE HEXISTS HEXPIRETIME HGET HGETALL
    HKEYS HLEN HMGET HPEXPIRETIME HPTTL HRANDFIELD HSCAN HSTRLEN HTTL HVALS JSON.ARRINDEX
    JSON.ARRLEN JSON.DEBUG JSON.GET JSON.MGET JSON.OBJKEYS JSON.OBJLEN JSON.STRLEN JSON.TYPE KEYS KV
    LCS LINDEX LLEN LPOS LRANGE MEMORY MGET OBJECT PEXPIRETIME PFCOUNT PTTL RANDOMKEY SCAN SCARD
    SDIFF SINTER SINTERCARD SISMEMBER SMEMBERS SMISMEMBER SORT_RO SRANDMEMBER SSCAN STRLEN SUBSTR
    SUNION TOUCH TTL TYPE WATCH XINFO XLEN XPENDING XRANGE XREAD XREVRANGE ZCARD ZCOUNT ZDIFF ZINTER
    ZINTERCARD ZLEXCOUNT ZMSCORE ZRANDMEMBER ZRANGE ZRANGEBYLEX ZRANGEBYSCORE ZRANK ZREVRANGE
    ZREVRANGEBYLEX ZREVRANGEBYSCORE ZREVRANK ZSCAN ZSCORE ZUNION
    """.split()
)
# Those that often share a batch with reads.
_BESIDE_READS: Final = frozenset(b"CLIENT ECHO MULTI PING SELECT TIME UNWATCH".split())


def seem_to_read(requests: list[list[bytes]], count: int) -> bool:
    """Guess whether the first requests read and do not write. Only the leader can know."""
    has_read = False
    for position in range(count):
        name = requests[position][0]
        if name in READING or (name := name.upper()) in READING:
            has_read = True
        elif name not in _BESIDE_READS:
            return False
    return has_read


def may_block(request: Sequence[bytes]) -> bool:
    return request[0].upper() in BLOCKING


def is_blocking_pop(request: Sequence[bytes]) -> bool:
    return may_block(request) and not request[0].upper().startswith(b"XREAD")


def is_returnable(request: Sequence[bytes]) -> bool:
    return request[0].upper() in RETURNABLE


def may_close(request: Sequence[bytes], replies: bytes) -> bool:
    """Whether a node may close the connection after this request, which it has executed alone."""
    name = request[0].upper()
    return name in (b"QUIT", b"POST", b"HOST:") or (name == b"SELECT" and replies.startswith(b"-"))


def logged_name(request: Sequence[bytes]) -> str:
    """Return the name of a request's command. An unknown name could be a secret, and is hidden."""
    from raftkv.kv.catalog.key_specs import name_of
    from raftkv.kv.catalog.table import ROWS

    name = name_of(request).decode(errors="replace")
    return name.replace("|", " ") if any(row.name == name for row in ROWS) else "a newer command"
