"""Records a release's replies, so that later versions can be checked for compatibility.

The transcript has a few thousand valid and invalid requests, which cover all options of all data
commands. Run it in a checkout of the release:

    PYTHONPATH=. python write_replies.py replies.bin

File format: a zlib-compressed MessagePack array of `[protocol, [argument, ...], reply]`.
"""

import shlex
import sys
import zlib
from pathlib import Path

import msgspec

from raftkv.kv.commands.acl import PreparedRequest
from raftkv.resp.encoder import encode
from raftkv.search.engine import SearchEngine
from raftkv.search.indexer import Shared
from raftkv.search.query.aggregate_options import parse_aggregate_options
from raftkv.search.query.hybrid_options import parse_hybrid_options
from raftkv.search.query.options import parse_options
from raftkv.search.requests import Reader, Request
from raftkv.types import EncodedReply
from tests.support.differential.catalog import CATALOG
from tests.support.differential.draw import Draw
from tests.support.differential.store_under_test import StoreUnderTest
from tests.tools.golden import json_requests

START_MS = 1_700_000_000_000
ROUNDS = 16
SEARCHES = {
    b"FT.SEARCH": parse_options,
    b"FT.AGGREGATE": parse_aggregate_options,
    b"FT.HYBRID": parse_hybrid_options,
}
# Requests for commands that Redis lacks, which the catalogue does not generate.
OWN = """
KV SET a 1
KV SET a 2 IFEQ 1
KV SET a 3 IFNE 3 PX 100000
KV SET a 4 IFEQ 9
KV GET a
KV GET missing
KV GET a REV 1
KV REVISIONS a missing
KV EXEC 0 2 3 SET b 1 2 GET b
KV EXEC 1 b 0 1 2 GET b
KV TXN 1 a VALUE = 3 1 3 SET a 5 1 2 GET a
KV TXN 1 a EXISTS = 0 1 2 DEL a 1 2 GET a
KV TXN 2 a VERSION > 1 a MOD > 1 1 2 GET a 0
KV TXN 1 a CREATE = 1 1 2 GET a 0
KV RANGE
KV RANGE a
KV RANGE a z
KV RANGE a z LIMIT 1 KEYS
KV RANGE PREFIX a COUNT
KV RANGE a z REV 3
KV RANGE a z FROM b
KV HISTORY
KV LEASE GRANT 10000 ID 77
KV LEASE GRANT 10000 ID 77
KV LEASE GRANT 0
KV SET leased v LEASE 77
KV SET leased v LEASE 78
KV LEASE ATTACH 77 a missing
KV LEASE DETACH a
KV LEASE TTL 77
KV LEASE TTL 77 KEYS
KV LEASE LIST
KV LEASE KEEPALIVE 77
KV LEASE KEEPALIVE 78
KV LEASE REVOKE 77
KV GET leased
KV SESSION OPEN TTL 60000
KV SESSION LIST
KV ONCE 1 1 1 INCR n
KV ONCE 1 1 1 INCR n
KV ONCE 1 2 2 LPUSH l x y
KV OUTCOME 1 2
KV OUTCOME 1 3
KV ONCE 1 3 2 INCR n
KV SESSION INFO 1
KV SESSION KEEPALIVE 1
KV SESSION CLOSE 1
KV ONCE 1 4 4 INCR n
KV WRONG
"""
# Commands added in 0.2.0 that are not generated either; quoted as in a shell.
LATER = r"""
HSETEX h PX 900000 FIELDS 3 a 1 b 2 c 3
HSETEX h FNX KEEPTTL FIELDS 1 a 5
HSET h d 4 e 5 f 6
HEXPIRE h 1000 NX FIELDS 3 a d missing
HPEXPIRE h 2 FIELDS 1 f
HEXPIREAT h 1800000000 GT FIELDS 1 b
HPEXPIREAT h 1 FIELDS 1 e
HTTL h FIELDS 2 a missing
HPTTL h FIELDS 1 b
HEXPIRETIME h FIELDS 1 b
HPEXPIRETIME h FIELDS 1 d
HPERSIST h FIELDS 2 c missing
HGETEX h EX 500 FIELDS 2 c f
HGETDEL h FIELDS 2 a missing
SET v 1
SET v 2 IFEQ 1
DELEX v IFNE 2
DELEX v IFEQ 2
PFADD p a b c
PFADD q c d
PFMERGE r p q
PFCOUNT p q
GET r
GEOADD geo 13.361389 38.115556 a 15.087269 37.502669 b
GEORADIUSBYMEMBER geo a 200 km ASC WITHDIST
GEORADIUSBYMEMBER geo a 200 km STOREDIST near
GEORADIUSBYMEMBER_RO geo b 1 m
OBJECT IDLETIME geo
OBJECT FREQ geo
OBJECT REFCOUNT geo
OBJECT ENCODING geo
OBJECT HELP
XGROUP HELP
XADD s 1-1 f 1
XADD s 2-* f 2
XADD s MAXLEN 5 * f 3
XGROUP CREATE s g 0
XGROUP CREATECONSUMER s g idle
XREADGROUP GROUP g c COUNT 2 STREAMS s >
XPENDING s g
XPENDING s g - + 9
XCLAIM s g d 0 1-1 RETRYCOUNT 4
XAUTOCLAIM s g e 0 0 COUNT 1
XACK s g 2-0
XGROUP DELCONSUMER s g c
XGROUP CREATE s other $
XGROUP SETID s other 1-1 ENTRIESREAD 1
XINFO GROUPS s
XINFO CONSUMERS s g
XINFO STREAM s FULL
XGROUP DESTROY s other
XREAD COUNT 1 STREAMS s 1-1
XRANGE s - +
XREVRANGE s + - COUNT 1
XDEL s 2-0
XTRIM s MINID 1
XSETID s 1900000000000
XLEN s
DUMP s
EVAL 'return {KEYS[1], ARGV[1], 3.9, false, {ok = "fine"}, {err = "E no"}}' 1 k a
EVAL 'redis.call("INCR", KEYS[1]) return redis.call("LPOP", KEYS[1])' 1 scripted
EVAL 'redis.call("SELECT", 5) return redis.call("INCR", "scripted")' 0
EVAL_RO 'return redis.call("DEL", KEYS[1])' 1 scripted
SCRIPT LOAD 'return 1'
SCRIPT EXISTS e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0
EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0
SCRIPT FLUSH
EVALSHA_RO e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0
SCRIPT LOAD 'return 2'
FUNCTION DELETE missing
FUNCTION FLUSH
KV EXEC 0 3 1 PING 2 ECHO a 3 INCRBY n x
ACL SETUSER app on nopass ~app:* %R~shared:* &news +@read +set (~other:* +del)
ACL SETUSER gone off
ACL GETUSER app
ACL DRYRUN app SET app:1 v
ACL DRYRUN app SET shared:1 v
ACL DRYRUN app SORT app:1 STORE other:1
ACL DELUSER gone missing
ACL USERS
ACL LIST
"""
# Commands and options added in 0.3.0.
ADDED_IN_0_3_0 = """
HSCAN h 0 NOVALUES
ZRANK geo b WITHSCORE
ZREVRANK geo missing WITHSCORE
XREAD STREAMS s +
KV EXEC 0 3 1 TIME 2 KEYS ge* 4 SCAN 0 MATCH ge*
KV LEASE GRANT 60000 ID 77
KV SET leased v LEASE 77
KV LEASED leased
KV LEASED geo
"""
ADDED_IN_0_4_0 = """
KV TOKENS geo missing
RAFT CACHE ADD 0 page: 1mb
RAFT CACHE ADD 0 page:lock KEEP
RAFT CACHE REMOVE 0 page:
RAFT CACHE REMOVE 0 missing
"""
ADDED_IN_0_5_0 = """
FLUSHALL
MSETEX 2 a ab b cde EX 9
MSETEX 2 a 1 c 2 NX
BITOP DIFF d a b
BITOP DIFF1 d a b
BITOP ANDOR d a b
BITOP ONE d a b
GET d
DELIFEQ a ab
ZADD z 5 m 7 n
ZUNION 2 z z AGGREGATE COUNT WITHSCORES
XADD s 1 f v
XADD s 2 f v
XADD s KEEPREF MAXLEN 9 3 f v
XGROUP CREATE s g 0
XREADGROUP GROUP g c STREAMS s >
XNACK s g FAIL IDS 1 2
XPENDING s g - + 9
XREADGROUP GROUP g d CLAIM 1 STREAMS s >
XACKDEL s g ACKED IDS 2 1 9
XDELEX s ACKED IDS 2 2 9
XTRIM s MAXLEN 0 DELREF
"""
INDEXES = """
FT.CREATE h PREFIX 1 h: SCHEMA t TAG n NUMERIC SORTABLE x TEXT g GEO
FT.CREATE j ON JSON SCHEMA $.v AS v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2
HSET h:1 t red,blue n 1 x 'running dogs' g 13.4,52.5
HSET h:2 t blue n 2.5 x 'a dog sleeps' g 2.3,48.9
JSON.SET j:1 $ '{"v":[1]}'
JSON.SET j:2 $ '{"v":[3]}'
FT._LIST
FT.SEARCH h *
FT.SEARCH h * LIMIT 0 0
FT.SEARCH h @t:{blue} SORTBY n DESC LIMIT 0 1 RETURN 3 n AS number
FT.SEARCH h '@n:[(1 +inf] -@t:{red}' NOCONTENT
FT.SEARCH h 'run | slee*' RETURN 1 x
FT.SEARCH h '@g:[13 52 100 km]' NOCONTENT
FT.SEARCH h @t:{none}
FT.SEARCH h @t:{
FT.SEARCH j * RETURN 1 $.v
FT.SEARCH j '*=>[KNN 2 @v $zero AS d]' PARAMS 2 zero \0\0\0\0 SORTBY d DIALECT 2
FT.DROPINDEX j
"""
ADDED_IN_0_7_0 = """
FLUSHALL
FT.CREATE i SCHEMA t TAG n NUMERIC x TEXT g GEO v VECTOR FLAT 6 \
    TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2
HSET a t red n 1 x 'running dogs' g 13.4,52.5 v \0\0\0@
HSET b t blue n 2.5 x 'a dog sleeps' g 2.3,48.9 v \0\0@@
HSET c t blue n 4 x cats v \0\0\0A
FT.ALIASADD current i
FT.ALIASADD other missing
FT.ALIASUPDATE current i
FT.SEARCH current '@t:{red}|blue' NOCONTENT
FT.SEARCH i @missing:{red}
FT.SEARCH i "w'c?t*'" NOCONTENT DIALECT 2
FT.SEARCH i * FILTER n 2 +inf GEOFILTER g 2 49 100 km NOCONTENT
FT.SEARCH i dog SCORER TFIDF WITHSCORES NOCONTENT
FT.AGGREGATE i * GROUPBY 1 @t REDUCE COUNT 0 AS count REDUCE AVG 1 @n AS mean SORTBY 2 @t DESC
FT.AGGREGATE i * LOAD 2 @__key @n APPLY '@n * 2' AS twice FILTER '@twice > 2' SORTBY 1 @n LIMIT 0 1
FT.AGGREGATE i @t:{red} LOAD 1 @n WITHCURSOR COUNT 5
FT.AGGREGATE i * APPLY 'missing(' AS m
FT.HYBRID i SEARCH dog VSIM @v $zero COMBINE RRF 2 CONSTANT 60 PARAMS 2 zero \0\0\0\0
FT.ALIASDEL current
ACL SETUSER bound on nopass db=1,2 ~* +@all '(db=3 ~shared:* +get)'
ACL GETUSER bound
ACL DRYRUN bound SELECT 4
ACL DRYRUN bound FLUSHALL
ACL SETUSER bound db=x
ACL SETUSER bound resetdbs
ACL LIST
"""
LIBRARY = (
    b"#!lua name=counters\n"
    b"redis.register_function('bump', function(keys) return redis.call('INCR', keys[1]) end)"
)
FUNCTIONS = [
    [b"FUNCTION", b"LOAD", LIBRARY],
    [b"FUNCTION", b"LOAD", LIBRARY],
    [b"FCALL", b"bump", b"1", b"bumped"],
    [b"FCALL_RO", b"bump", b"1", b"bumped"],
    [b"FUNCTION", b"LIST", b"WITHCODE"],
    [b"FUNCTION", b"DUMP"],
    [b"FUNCTION", b"STATS"],
]


def later_requests():
    """Return the requests of `LATER` and `FUNCTIONS`, split into arguments."""
    lines = LATER.strip().splitlines()
    return [[word.encode() for word in shlex.split(line)] for line in lines] + FUNCTIONS


def requests(store):
    """Yield requests, each generated from the store's current state."""
    draw = Draw(1, lambda key: store.call_at(0, b"TYPE", key).text)
    for _ in range(ROUNDS):
        for name, maker in CATALOG.items():
            draw.begin(name)
            yield [*name.upper().encode().split(b" "), *maker(draw)]
    for line in OWN.strip().splitlines():
        yield line.encode().split()
    yield [b"FLUSHALL"]
    yield from later_requests()
    for line in filter(None, (ADDED_IN_0_3_0 + ADDED_IN_0_4_0 + ADDED_IN_0_5_0).splitlines()):
        yield line.encode().split()
    yield from added_in_0_6_0()
    yield from in_both_protocols(ADDED_IN_0_7_0)


def added_in_0_6_0():
    """Yield each request of JSON and search in both protocols, which alternate."""
    create = [b"JSON.SET", b"d", b"$", json_requests.DOCUMENT.encode()]
    yield [b"SET", b"string", b"1"]
    for words in json_requests.requests():
        yield from (create, words, [b"JSON.FORGET", b"d"]) * 2
    yield [b"FLUSHALL"]
    yield from in_both_protocols(INDEXES)


def in_both_protocols(lines):
    for line in lines.strip().splitlines():
        yield from [[word.encode() for word in shlex.split(line)]] * 2


def search(store, words):
    """Return the reply to a search, which the store alone cannot give."""
    engine, results = SearchEngine(Shared(4000, 90_000, print, int)), []
    name, query, *rest = words[1:]
    if words[0] == b"FT.HYBRID":
        query, rest[0] = rest[0], query
    options, reader = SEARCHES[words[0]](rest), Reader(store.protocol, None, b"", None)
    engine.follow(store.store)
    engine.submit(Request(name, query, options, reader, results.append, bool, 0))
    while engine.has_work:
        engine.follow(store.store)
        engine.work()
    (result,) = results
    return b"".join(result) if isinstance(result, EncodedReply) else encode(result, store.protocol)


def replies(asked=None):
    """Return (protocol, arguments, reply) for a transcript's requests, or for new ones.

    The store is at the newest cluster version, as in an upgraded cluster.
    """
    store = StoreUnderTest()
    # The bytes, as a client gets them.
    store._reply = lambda value: encode(value, store.protocol)
    understand = store._understand
    # No rule has a password, which the server would have to hash first.
    store._understand = lambda words: understand(PreparedRequest(words))
    kinds = StoreUnderTest()
    kinds.store = store.store
    told = []
    for number, words in enumerate(requests(kinds) if asked is None else asked):
        store.protocol = 2 + number % 2
        if words[0] in SEARCHES:
            reply = search(store, words)
        else:
            (reply,) = store.pipeline_at(START_MS + number, [words])
        told.append((store.protocol, list(words), reply))
    return told


if __name__ == "__main__":
    data = msgspec.msgpack.encode(replies())
    Path(sys.argv[1]).write_bytes(zlib.compress(data, 9))
