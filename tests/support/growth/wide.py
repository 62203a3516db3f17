"""Requests with many arguments, for the commands that `large_cases` does not widen.

The words between `<` and `>` are repeated, with `{n}` as the number of the repetition. `#` is the
number of repetitions. The keys `k:1` and `k:2` exist, and `trials` fills in `@lease` and the like.
"""

from __future__ import annotations

import re

from tests.support.growth.bench import words_of

WIDE = """
    UNLINK <x{n}>
    SADD k:1 <x{n}>
    SORT k:1 <GET x{n}*>
    SORT_RO k:1 <GET x{n}*>
    LMPOP # <x{n}> LEFT
    BLPOP <x{n}> 0.001
    BRPOP <x{n}> 0.001
    BLMPOP 0.001 # <x{n}> LEFT
    SINTER <k:1>
    SINTERCARD # <k:1>
    SINTERSTORE k:new <k:1>
    SUNION <x{n}>
    SUNIONSTORE k:new <k:1>
    SDIFF k:1 <x{n}>
    SDIFFSTORE k:new k:1 <x{n}>
    ZMPOP # <x{n}> MIN
    BZPOPMIN <x{n}> 0.001
    BZPOPMAX <x{n}> 0.001
    BZMPOP 0.001 # <x{n}> MIN
    ZUNION # <k:1> WEIGHTS <{n}>
    ZUNIONSTORE k:new # <x{n}>
    ZINTER # <k:1>
    ZINTERSTORE k:new # <k:1> WEIGHTS <{n}>
    ZINTERCARD # <k:1>
    ZDIFF # <x{n}>
    ZDIFFSTORE k:new # <k:1>
    PFCOUNT <x{n}>
    PFMERGE k:new <x{n}>
    XREAD BLOCK 1 STREAMS <x{n}> <$>
    XREADGROUP GROUP m m STREAMS <k:1> <0>
    JSON.MSET <x{n} $ 1>
    JSON.GET k:1 <$.x{n}>
    JSON.MGET <k:1> $
    JSON.ARRINSERT k:1 $.a 0 <{n}>
    FT.CREATE new PREFIX # <x{n}:> SCHEMA f TAG
    FT.CREATE new STOPWORDS # <x{n}> SCHEMA f TEXT
    FT.SEARCH i * RETURN # <x{n}>
    FT.AGGREGATE i * LOAD # <@x{n}>
    FT.HYBRID i SEARCH * VSIM @v $v PARAMS 2 v @vector LOAD # <@x{n}>
    SUBSCRIBE <c{n}>
    UNSUBSCRIBE <c{n}>
    PSUBSCRIBE <c{n}*>
    PUNSUBSCRIBE <c{n}*>
    SSUBSCRIBE <c{n}>
    SUNSUBSCRIBE <c{n}>
    PUBSUB NUMSUB <c{n}>
    PUBSUB SHARDNUMSUB <c{n}>
    CLIENT LIST ID <2>
    CLIENT KILL <ID 99999{n}>
    CLIENT TRACKING ON BCAST <PREFIX p{n}:>
    HELLO 3 <SETNAME c{n}>
    LATENCY RESET <e{n}>
    LATENCY HISTOGRAM <e{n}>
    COMMAND INFO <get>
    COMMAND DOCS <c{n}>
    COMMAND GETKEYS DEL <x{n}>
    COMMAND GETKEYSANDFLAGS DEL <x{n}>
    COMMAND GETKEYSANDFLAGS KV EXEC 0 # <2 GET x{n}>
    ACL SETUSER other <~x{n}:*>
    ACL SETUSER other <&x{n}:*>
    ACL SETUSER other <+select|{n}>
    ACL SETUSER other <(~x{n})>
    ACL SETUSER other <+get -set>
    ACL DELUSER <x{n}>
    ACL DRYRUN other MGET <k:{n}>
    CONFIG GET <x{n}*>
    CONFIG SET <slowlog-max-len 128>
    INFO <server s{n}>
    RAFT CONFIG RESET <maxmemory>
    RAFT SETTINGS <x{n}*>
    RAFT GATEWAY CLOSE <9{n}>
    RAFT ON n1 INFO <s>
    KV REVISIONS <x{n}>
    KV TOKENS <x{n}>
    KV TXN # <x{n} VERSION = 0> # <3 SET x{n} v> 0
    KV EXEC # <x{n} 0> # <3 SET x{n} v>
    KV EXEC 0 # <3 RPUSH k:new v>
    KV LEASE KEEPALIVE <@lease>
    KV SET k:1 v LEASE @lease <XX>
    KV UNWATCH <{n}>
    KV PROGRESS <{n}>
    KV EVAL 3 EVAL return(1) # <x{n}>
    KV EVAL_RO 3 EVAL_RO return(1) # <x{n}>
    KV ONCE @session 1 1 MSET <x{n} v>
    KV SESSION KEEPALIVE <@session>
"""


def widened(line: str, count: int) -> tuple[bytes, ...]:
    """Return the request of a line with so many repetitions."""

    def repeated(found: re.Match[str]) -> str:
        return " ".join(found[1].format(n=n) for n in range(count))

    return words_of(re.sub(r"<(.*?)>", repeated, line.replace("#", str(count))))
