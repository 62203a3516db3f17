"""The server's command table, and well-formed requests for each command."""

from __future__ import annotations

from raftkv.server.command_table import CommandSpec
from raftkv.server.commands.registry import standard_commands

TABLE = standard_commands()

ALL = {spec.name: spec for spec in TABLE.all()}

REQUESTS = {
    "SET": ["SET k v", "SET k v EX 5 NX", "SET k v IFEQ w"],
    "GETEX": ["GETEX k", "GETEX k PERSIST"],
    "SCAN": ["SCAN 0", "SCAN 0 MATCH a* COUNT 5"],
    "COPY": ["COPY a b", "COPY a b REPLACE"],
    "FLUSHALL": ["FLUSHALL", "FLUSHALL ASYNC"],
    "FLUSHDB": ["FLUSHDB"],
    "MEMORY|USAGE": ["MEMORY USAGE k"],
    "EXPIRE": ["EXPIRE k 5 NX"],
    "HSET": ["HSET k f v", "HSET k f v g w"],
    "HMSET": ["HMSET k f v"],
    **{f"H{name}": [f"H{name} k 5 NX FIELDS 1 f"] for name in ("EXPIRE", "PEXPIRE")},
    **{f"H{name}AT": [f"H{name}AT k 5 FIELDS 1 f"] for name in ("EXPIRE", "PEXPIRE")},
    **{f"H{name}": [f"H{name} k FIELDS 2 f g"] for name in ("TTL", "PTTL", "PERSIST", "GETDEL")},
    **{f"H{name}": [f"H{name} k FIELDS 1 f"] for name in ("EXPIRETIME", "PEXPIRETIME")},
    "HGETEX": ["HGETEX k EX 5 FIELDS 1 f", "HGETEX k FIELDS 1 f"],
    "HSETEX": ["HSETEX k FNX PX 5 FIELDS 1 f v"],
    "SORT": ["SORT k", "SORT k BY w* LIMIT 0 5 GET # GET v* DESC ALPHA STORE t"],
    "SORT_RO": ["SORT_RO k", "SORT_RO k ALPHA"],
    "LMPOP": ["LMPOP 2 a b LEFT", "LMPOP 1 a RIGHT COUNT 2"],
    "LMOVE": ["LMOVE a b LEFT RIGHT"],
    # With timeouts that a test can wait for.
    **{name: [f"{name} a b 0.001"] for name in ("BLPOP", "BRPOP", "BZPOPMIN", "BZPOPMAX")},
    "BRPOPLPUSH": ["BRPOPLPUSH a b 1e-3"],
    "BLMPOP": ["BLMPOP 0.001 2 a b LEFT", "BLMPOP 0.001 1 a RIGHT COUNT 2"],
    "BLMOVE": ["BLMOVE a b LEFT RIGHT 0.001"],
    "BZMPOP": ["BZMPOP 0.001 2 a b MIN", "BZMPOP 0.001 1 a MAX COUNT 2"],
    "LINSERT": ["LINSERT k BEFORE a b"],
    "ZMPOP": ["ZMPOP 2 a b MIN", "ZMPOP 1 a MAX COUNT 2"],
    "ZRANGEBYLEX": ["ZRANGEBYLEX k - +"],
    "ZREVRANGEBYLEX": ["ZREVRANGEBYLEX k + -"],
    "ZLEXCOUNT": ["ZLEXCOUNT k - +"],
    "ZREMRANGEBYLEX": ["ZREMRANGEBYLEX k - +"],
    "ZADD": ["ZADD k 1 a", "ZADD k NX CH 1 a 2 b"],
    **{f"Z{name}": [f"Z{name} 2 a b"] for name in ("UNION", "INTER", "DIFF", "INTERCARD")},
    **{f"Z{name}STORE": [f"Z{name}STORE t 2 a b"] for name in ("UNION", "INTER", "DIFF")},
    "SETBIT": ["SETBIT k 7 1"],
    "BITPOS": ["BITPOS k 1"],
    "BITOP": ["BITOP AND t a b"],
    "BITFIELD": ["BITFIELD k GET u8 0 SET i8 #1 5"],
    "BITFIELD_RO": ["BITFIELD_RO k GET u8 0"],
    "DELEX": ["DELEX k", "DELEX k IFEQ v", "DELEX k IFNE v"],
    "KV|RANGE": ["KV RANGE a b", "KV RANGE PREFIX a LIMIT 5 REV 3 KEYSONLY"],
    "KV|EXEC": ["KV EXEC 0 0", "KV EXEC 1 k 7 2 3 SET k v 2 GET k"],
    "KV|TXN": ["KV TXN 0 0 0", "KV TXN 1 k VALUE = v 1 2 GET k 1 3 SET k v"],
    "KV|LEASE": ["KV LEASE GRANT 1000", "KV LEASE TTL 7 KEYS", "KV LEASE ATTACH 7 a b"],
    "KV|SET": ["KV SET k v LEASE 7", "KV SET k v LEASE 7 EX 5 NX", "KV SET k v LEASE 7 IFEQ w"],
    "EVAL": [],
    # Needs preparation.
    "ACL|SETUSER": [],
    "RAFT|CACHE": ["RAFT CACHE ADD 1 page: 1mb", "RAFT CACHE REMOVE 1 page:"],
    "RAFT|CONFIG": ["RAFT CONFIG SET notify-keyspace-events KEA"],
    "EVALSHA": ["EVALSHA c3f8721cbb97f72bc19e972846bd7aaf91901658 1 k token"],
    "KV|ONCE": ["KV ONCE 1 2 1 SET k v", "kv once 1 2 2 kv exec 0 1 2 incr k"],
    "KV|DBSIZE": ["KV DBSIZE 3"],
    "KV|RANDOMKEY": ["KV RANDOMKEY 3"],
    "KV|FLUSHDB": ["KV FLUSHDB 3 ASYNC"],
    "KV|EVAL": ["KV EVAL 3 EVAL script 0"],
    "KV|EVAL_RO": ["KV EVAL_RO 3 EVAL_RO script 0"],
    "MOVE": ["MOVE k 1"],
    "SWAPDB": ["SWAPDB 0 1"],
    "KV|OUTCOME": ["KV OUTCOME 1 2"],
    "KV|SESSION": ["KV SESSION OPEN", "KV SESSION OPEN TTL 5000", "KV SESSION KEEPALIVE 1"],
    "XADD": ["XADD k * f v", "XADD k MAXLEN ~ 5 1-1 f v"],
    "XTRIM": ["XTRIM k MINID = 5"],
    "XREAD": ["XREAD STREAMS k 0", "XREAD BLOCK 5 STREAMS k $"],
    "XREADGROUP": ["XREADGROUP GROUP g c STREAMS k >"],
    "RESTORE": ["RESTORE k 0 \0\1a\2\0[H_d)PUV"],
    "EVAL_RO": ["EVAL_RO script 0"],
    "FCALL": ["FCALL f 1 k"],
    "FCALL_RO": ["FCALL_RO f 0"],
    "EVALSHA_RO": [f"EVALSHA_RO {'a' * 40} 0"],
    "SINTERCARD": ["SINTERCARD 2 a b", "SINTERCARD 1 a LIMIT 3"],
}


def request_for(spec: CommandSpec) -> list[list[bytes]]:
    """Return well-formed requests for a command, using numbers where they may be required."""
    name = spec.name.upper()
    if name in REQUESTS:
        return [line.encode().split() for line in REQUESTS[name]]
    parts = name.encode().split(b"|")
    number = b"12"
    return [parts + [b"k"] * bool(spec.low > len(parts)) + [number] * (spec.low - len(parts) - 1)]


PARSED = [spec for spec in TABLE.all() if hasattr(spec, "parse") and not spec.subcommands]
