"""Request generators for all store commands.

Commands whose arguments depend on each other, or are meaningless if random, have their own
generator here; the others use `by_syntax`.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from raftkv.kv.apply.registry import PARSERS
from raftkv.kv.rdb.dump_restore import seal
from tests.support.differential.by_syntax import deadline, drawn, ttl
from tests.support.differential.draw import FLOATS, PATTERNS, Draw, Words
from tests.support.differential.oracles import Oracle, oracle_of, rows_of
from tests.support.kv.redis_payloads import PAYLOADS

Maker = Callable[[Draw], Words]
Catalog = dict[str, Maker]


def fields(draw: Draw) -> Words:
    return [word for field in draw.elements() for word in (field, draw.element())]


def count_and(draw: Draw, option: bytes | None) -> Words:
    """Return nothing, or a count and possibly an option."""
    if draw.chance(0.3):
        return []
    count = draw.pick([b"0", b"1", b"2", b"5", b"-1", b"-5", b"30"])
    return [
        count if draw.chance(0.95) else draw.integer(),
        *(draw.option(option) if option else []),
    ]


def pages(draw: Draw) -> Words:
    return draw.shuffled(
        draw.option(b"MATCH", draw.pick(PATTERNS)), draw.option(b"COUNT", draw.count())
    )


def times(draw: Draw) -> list[Words]:
    return [
        [b"EX", ttl(draw)], [b"PX", ttl(draw)],
        [b"EXAT", deadline(draw)], [b"PXAT", deadline(draw, 1000)],
    ]  # fmt: skip


def conditions(draw: Draw) -> Words:
    return draw.one_of([b"NX"], [b"XX"], [b"GT"], [b"LT"]) + draw.one_of(
        [b"GT"], [b"XX"], share=0.1
    )


STRINGS: Catalog = {
    "set": lambda d: [
        d.key("string"), d.element(),
        *d.shuffled(d.one_of(*times(d), [b"KEEPTTL"]), d.one_of([b"NX"], [b"XX"], share=0.2),
                    d.option(b"GET", share=0.2)),
    ],
    "setex": lambda d: [d.key("string"), ttl(d), d.element()],
    "psetex": lambda d: [d.key("string"), ttl(d), d.element()],
    "getex": lambda d: [d.key("string"), *d.one_of(*times(d), [b"PERSIST"])],
    "setrange": lambda d: [d.key("string"), d.pick([b"0", b"1", b"9", b"-1"]), d.element()],
    "incrbyfloat": lambda d: [d.key("string"), d.decimal()],
}  # fmt: skip


def sorting(draw: Draw) -> Words:
    """Return a key and the options of SORT, without STORE.

    Avoids orders that Redis leaves unspecified: an unsorted set, elements whose weights are equal
    strings, and elements that differ only after a NUL.
    """
    kind = draw.pick([b"list", b"list", b"zset", b"set"]).decode()
    patterns = [b"nosort", b"a", b"*", b"{t}*", b"*->7", b"a*->m1"]
    by = draw.option(b"BY", draw.pick(patterns), share=0.4)
    alpha = draw.option(b"ALPHA", share=0.5)
    if by and (kind == "set" or (alpha and b"*" in by[1])):
        by = []
    wanted = [b"#"] if alpha else [b"#", b"*", b"b", b"{t}*", b"*->m1"]
    gets = [draw.option(b"GET", draw.pick(wanted)) for _ in "12"]
    bounds = [draw.pick([b"0", b"1", b"-1", b"2"]), draw.pick([b"0", b"1", b"3", b"-1", b"x"])]
    return [
        draw.key(kind),
        *draw.shuffled(
            by, alpha, *gets, draw.option(b"LIMIT", *bounds), draw.one_of([b"ASC"], [b"DESC"])
        ),
    ]


# Only readable payloads: we reject others earlier than Redis, which checks the key first.
DUMPS = [seal(body, 10) for body in PAYLOADS.values() if body[0] not in (0x0F, 0x13, 0x14, 0x15)]

GENERIC: Catalog = {
    "restore": lambda d: [
        d.target(), d.pick([b"0", b"9000000"]), d.pick(DUMPS),
        *d.shuffled(d.option(b"REPLACE", share=0.6), d.option(b"FREQ", b"7", share=0.1)),
    ],
    "unlink": lambda d: [d.key("any")],
    "copy": lambda d: [
        d.key("any"), d.target(), *d.shuffled(d.option(b"REPLACE"), d.option(b"DB", b"0"))
    ],
    "expire": lambda d: [d.key("any"), ttl(d), *conditions(d)],
    "pexpire": lambda d: [d.key("any"), ttl(d), *conditions(d)],
    "expireat": lambda d: [d.key("any"), deadline(d), *conditions(d)],
    "pexpireat": lambda d: [d.key("any"), deadline(d, 1000), *conditions(d)],
    "sort": lambda d: [*sorting(d), *d.option(b"STORE", d.target(), share=0.4)],
    "sort_ro": sorting,
    "scan": lambda d: [b"0", *d.shuffled(
        pages(d), d.option(b"TYPE", d.pick([b"string", b"hash", b"list", b"set", b"zset"])))],
    "object": lambda d: [
        d.always_one_of(b"ENCODING", b"REFCOUNT", b"FREQ"), d.key("any")],
    "memory": lambda d: [b"USAGE", d.key("any"), *d.option(b"SAMPLES", d.pick([b"0", b"3"]))],
}  # fmt: skip

HASHES: Catalog = {
    "hincrbyfloat": lambda d: [d.key("hash"), d.element(), d.decimal()],
    "hrandfield": lambda d: [d.key("hash"), *count_and(d, b"WITHVALUES")],
    "hscan": lambda d: [d.key("hash"), b"0", *pages(d)],
}

SETS: Catalog = {
    "srandmember": lambda d: [d.key("set"), *count_and(d, None)],
    "sscan": lambda d: [d.key("set"), b"0", *pages(d)],
    "sintercard": lambda d: [
        *d.counted_keys("set"), *d.option(b"LIMIT", d.pick([b"0", b"1", b"3", b"-1", b"x"]))],
}  # fmt: skip

LISTS: Catalog = {
    "lpos": lambda d: [
        d.key("list"), d.element(),
        *d.shuffled(d.option(b"RANK", d.integer()), d.option(b"COUNT", d.integer()),
                    d.option(b"MAXLEN", d.integer()))],
}  # fmt: skip


def scored(draw: Draw) -> Words:
    """Return scores and members; often with equal scores, as lexicographic ranges require."""
    same = draw.chance(0.5)
    return [
        word for member in draw.elements() for word in (b"1" if same else draw.decimal(), member)
    ]


def score(draw: Draw) -> bytes:
    """Return a bound of a score range."""
    if draw.chance(0.03):
        return draw.pick([b"x", b"", b"(", b"nan", b" 1", b"1x", b"[1", b"-", b"+"])
    bound = draw.pick([*FLOATS, b"-inf", b"+inf", b"inf"])
    return b"(" + bound if draw.chance(0.3) else bound


def name(draw: Draw) -> bytes:
    """Return a bound of a lexicographic range."""
    if draw.chance(0.03):
        return draw.pick([b"x", b"", b"++", b"1"])
    if draw.chance(0.4):
        return draw.pick([b"-", b"+"])
    return draw.pick([b"(", b"["]) + draw.element()


def limit(draw: Draw) -> Words:
    return draw.option(b"LIMIT", draw.integer(), draw.integer(), share=0.4)


def zrange(draw: Draw) -> Words:
    """Return the bounds and options of ZRANGE, without WITHSCORES."""
    kind = draw.one_of([b"BYSCORE"], [b"BYLEX"], share=0.67)
    bound = {b"BYSCORE": score, b"BYLEX": name}.get(b"".join(kind).upper(), Draw.integer)
    with_limit = limit(draw) if kind or draw.chance(0.1) else []
    options = draw.shuffled(kind, draw.option(b"REV"), with_limit)
    return [bound(draw), bound(draw), *options]


def combined(draw: Draw, *, weighted: bool = True) -> Words:
    """Return the keys and options of ZUNION and related commands."""
    keys = draw.counted_keys("zset" if draw.chance(0.9) else "set")
    weights = [draw.decimal() for _ in keys[1:]]
    if not weighted:
        return [*keys, *([b"WEIGHTS", *weights] if draw.chance(0.05) else [])]
    aggregate = draw.pick([b"SUM", b"MIN", b"MAX", b"sum"])
    return [
        *keys,
        *draw.shuffled(draw.option(b"WEIGHTS", *weights), draw.option(b"AGGREGATE", aggregate)),
    ]


SORTED_SETS: Catalog = {
    "zadd": lambda d: [
        d.key("zset"),
        *d.shuffled(d.one_of([b"NX"], [b"XX"], share=0.3), d.one_of([b"GT"], [b"LT"], share=0.2),
                    d.option(b"CH"), d.option(b"INCR", share=0.1)),
        *scored(d)],
    "zincrby": lambda d: [d.key("zset"), d.decimal(), d.element()],
    "zcount": lambda d: [d.key("zset"), score(d), score(d)],
    "zlexcount": lambda d: [d.key("zset"), name(d), name(d)],
    "zrange": lambda d: [d.key("zset"), *zrange(d), *d.option(b"WITHSCORES")],
    "zrangestore": lambda d: [d.target(), d.key("zset"), *zrange(d)],
    "zrangebyscore": lambda d: [
        d.key("zset"), score(d), score(d), *d.shuffled(d.option(b"WITHSCORES"), limit(d))],
    "zrevrangebyscore": lambda d: [
        d.key("zset"), score(d), score(d), *d.shuffled(d.option(b"WITHSCORES"), limit(d))],
    "zrangebylex": lambda d: [d.key("zset"), name(d), name(d), *limit(d)],
    "zrevrangebylex": lambda d: [d.key("zset"), name(d), name(d), *limit(d)],
    "zremrangebyscore": lambda d: [d.key("zset"), score(d), score(d)],
    "zremrangebylex": lambda d: [d.key("zset"), name(d), name(d)],
    "zrandmember": lambda d: [d.key("zset"), *count_and(d, b"WITHSCORES")],
    "zscan": lambda d: [d.key("zset"), b"0", *pages(d)],
    "zunion": lambda d: [*combined(d), *d.option(b"WITHSCORES")],
    "zinter": lambda d: [*combined(d), *d.option(b"WITHSCORES")],
    "zdiff": lambda d: [*combined(d, weighted=False), *d.option(b"WITHSCORES")],
    "zunionstore": lambda d: [d.target(), *combined(d)],
    "zinterstore": lambda d: [d.target(), *combined(d)],
    "zdiffstore": lambda d: [d.target(), *combined(d, weighted=False)],
    "zintercard": lambda d: [
        *d.counted_keys("zset"), *d.option(b"LIMIT", d.pick([b"0", b"1", b"3", b"-1", b"x"]))],
}  # fmt: skip


def coordinates(draw: Draw) -> Words:
    """Return coordinates, rarely invalid ones; no two points are equally far from a third."""
    if draw.chance(0.03):
        return [draw.pick([b"181", b"x", b"-180.1"]), draw.pick([b"0", b"90", b"86"])]
    return [
        b"%.6f" % draw.random.uniform(-180, 180),
        b"%.6f" % draw.random.uniform(-85, 85),
    ]


def unit(draw: Draw) -> bytes:
    return draw.pick([b"m", b"KM", b"ft", b"mi"]) if draw.chance(0.98) else b"x"


def metres(draw: Draw) -> bytes:
    if draw.chance(0.03):
        return draw.pick([b"-1", b"x", b"nan", b"0"])
    return b"%d" % 10 ** draw.random.randint(3, 8)


def near(draw: Draw) -> Words:
    """Return geo search options, except those that would choose among equidistant members."""
    return draw.shuffled(
        draw.one_of([b"ASC"], [b"DESC"]),
        draw.option(b"COUNT", draw.pick([b"9999", b"0", b"x"])),
    )


def shown(draw: Draw) -> Words:
    return draw.shuffled(*(draw.option(word) for word in (b"WITHCOORD", b"WITHDIST", b"WITHHASH")))


def searched(draw: Draw) -> Words:
    """Return the search area of GEOSEARCH."""
    center = draw.one_of(
        [b"FROMMEMBER", draw.element()], [b"FROMLONLAT", *coordinates(draw)], share=0.98
    )
    shape = draw.one_of(
        [b"BYRADIUS", metres(draw), unit(draw)],
        [b"BYBOX", metres(draw), metres(draw), unit(draw)],
        share=0.98,
    )
    return [*center, *shape, *near(draw)]


PLACES: Catalog = {
    "geoadd": lambda d: [
        d.key("zset"), *d.shuffled(d.one_of([b"NX"], [b"XX"], share=0.2), d.option(b"CH")),
        *(word for member in d.elements() for word in (*coordinates(d), member))],
    "geodist": lambda d: [
        d.key("zset"), d.element(), d.element(), *([unit(d)] if d.chance(0.5) else [])],
    "geosearch": lambda d: [d.key("zset"), *searched(d), *shown(d)],
    "geosearchstore": lambda d: [d.target(), d.key("zset"), *searched(d)],
    "georadius": lambda d: [
        d.key("zset"), *coordinates(d), metres(d), unit(d), *near(d),
        *(d.option(b"STORE", d.target()) or shown(d))],
    "georadius_ro": lambda d: [
        d.key("zset"), *coordinates(d), metres(d), unit(d), *near(d), *shown(d)],
}  # fmt: skip


def position(draw: Draw) -> bytes:
    """Return a bit offset."""
    if draw.chance(0.03):
        return draw.pick([b"-1", b"x", b"4294967296", b"#1", b""])
    return draw.pick([b"0", b"1", b"7", b"8", b"13", b"100", b"64", b"33"])


def place(draw: Draw) -> Words:
    """Return the type and offset of a bit field."""
    kind = draw.pick([b"u8", b"i8", b"u1", b"i1", b"i64", b"u63", b"u13", b"i5", b"i33"])
    if draw.chance(0.02):
        kind = draw.pick([b"u64", b"i65", b"x8", b"u0", b"u", b"I8"])
    return [kind, b"#" + draw.pick([b"0", b"1", b"3"]) if draw.chance(0.3) else position(draw)]


def bitfield(draw: Draw) -> Words:
    words: Words = []
    for _ in range(draw.random.randint(1, 4)):
        overflow = draw.pick([b"WRAP", b"SAT", b"FAIL", b"sat"])
        number = draw.pick([b"1", b"-1", b"255", b"-300", b"99999", b"9223372036854775807", b"x"])
        kind = draw.random.choice([b"GET", b"SET", b"INCRBY"])
        words += draw.option(b"OVERFLOW", overflow)
        words += draw.option(kind, *place(draw), *([] if kind == b"GET" else [number]), share=1)
    return words


def bits_range(draw: Draw) -> Words:
    if draw.chance(0.3):
        return []
    return [draw.integer(), draw.integer(), *draw.one_of([b"BIT"], [b"BYTE"])]


BITS: Catalog = {
    "setbit": lambda d: [d.key("string"), position(d), d.pick([b"0", b"1", b"1", b"2", b"x"])],
    "getbit": lambda d: [d.key("string"), position(d)],
    "bitcount": lambda d: [d.key("string"), *bits_range(d)],
    "bitpos": lambda d: [
        d.key("string"), d.pick([b"0", b"1", b"0", b"1", b"2"]),
        *([d.integer()] if d.chance(0.2) else bits_range(d))],
    "bitop": lambda d: [
        d.always_one_of(b"AND", b"OR", b"XOR", b"NOT"), d.target(), *d.keys("string", 2)],
    "bitfield": lambda d: [d.key("string"), *bitfield(d)],
    "bitfield_ro": lambda d: [
        d.key("string"), *d.option(b"GET", *place(d), share=0.9), *d.option(b"GET", *place(d))],
}  # fmt: skip

# Redis 7.0 parses the radius of the GEORADIUSBYMEMBER commands only if the key exists; test_options
# covers them. HyperLogLogs are encoded differently; test_hyperloglog covers them, and
# test_stream_groups the stream commands of Redis 7.0. Scripts call the generated commands.
NOT_DRAWN = {
    "GEORADIUSBYMEMBER", "GEORADIUSBYMEMBER_RO", "PFADD", "PFCOUNT", "PFMERGE",
    "EVAL", "EVALSHA", "EVAL_RO", "EVALSHA_RO", "SCRIPT", "FCALL", "FCALL_RO", "FUNCTION",
}  # fmt: skip


def _by_syntax(oracle: Oracle) -> Catalog:
    return {
        row.name.lower(): partial(drawn, row=row, oracle=oracle)
        for row in rows_of(oracle)
        if row.name.encode() in PARSERS and row.name not in NOT_DRAWN
        if row.group != "stream" or oracle_of(row) is not Oracle.REDIS_7_0
    }


# These are generated rarely, so they usually get an option.
FLUSHES: Catalog = dict.fromkeys(
    ("flushall", "flushdb"), lambda d: d.one_of([b"SYNC"], [b"ASYNC"], share=0.85)
)
# For Redis 7.0.
CATALOG: Catalog = {
    **_by_syntax(Oracle.REDIS_7_0), **FLUSHES,
    **STRINGS, **GENERIC, **HASHES, **SETS, **LISTS, **SORTED_SETS, **PLACES, **BITS
}  # fmt: skip

# What creates, shows and removes the keys on which newer commands work.
BASICS: Catalog = {
    **dict.fromkeys(("del", "pttl"), lambda d: [d.key("any")]),
    "get": lambda d: [d.key("string")],
    "hset": lambda d: [d.key("hash"), *fields(d)],
    "hgetall": lambda d: [d.key("hash")],
    "rpush": lambda d: [d.key("list"), *d.elements()],
    "sadd": lambda d: [d.key("set"), *d.elements()],
    "set": lambda d: [d.key("string"), d.element(), *d.option(b"EX", b"9000000")],
    "zadd": lambda d: [d.key("zset"), d.pick(FLOATS), d.element()],
    "xadd": lambda d: [d.key("stream"), b"1-*", b"f", d.element()],
    "xgroup": lambda d: [b"CREATE", d.key("stream"), b"g", b"0"],
    "xreadgroup": lambda d: [b"GROUP", b"g", b"c", b"STREAMS", d.key("stream"), b">"],
    "xpending": lambda d: [d.key("stream"), b"g"],
}


def catalog_of(oracle: Oracle) -> Catalog:
    """Return generators for the commands and options that a server judges."""
    return CATALOG if oracle is Oracle.REDIS_7_0 else BASICS | _by_syntax(oracle)


# Relative frequency of the commands that differ from the default.
WEIGHTS = {
    **dict.fromkeys(FLUSHES, 0.25),
    **dict.fromkeys(("del", "unlink", "ltrim", "zremrangebyrank", "spop", "getdel"), 0.4),
    **dict.fromkeys(("set", "hset", "sadd", "rpush", "lpush", "zadd"), 3),
    **dict.fromkeys(("getex",), 2),
}
