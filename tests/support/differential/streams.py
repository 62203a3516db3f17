"""Random requests on streams and consumer groups."""

from __future__ import annotations

from tests.support.differential.draw import Draw, Words

KEYS = [b"a", b"b"]

GROUPS = [b"g", b"h"]

CONSUMERS = [b"x", b"y", b"z"]

HOUR_MS = 3_600_000


def an_id(draw: Draw) -> bytes:
    """Return a plausible stream id; test_options covers invalid ones."""
    ms = draw.random.randint(0, 60)
    return b"%d" % ms if draw.chance(0.4) else b"%d-%d" % (ms, draw.random.randint(0, 2))


def bound(draw: Draw, end: bytes) -> bytes:
    if draw.chance(0.5):
        return end
    return (b"(" if draw.chance(0.2) else b"") + an_id(draw)


def trimming(draw: Draw) -> Words:
    threshold = [b"MAXLEN", b"%d" % draw.random.randint(0, 12)]
    if draw.chance(0.4):
        threshold = [b"MINID", an_id(draw)]
    if draw.chance(0.3):
        threshold.insert(1, b"=")
    return threshold


def reading(draw: Draw, new: bytes) -> Words:
    keys = draw.random.sample(KEYS, draw.random.randint(1, 2))
    ids = [new if draw.chance(0.7) else an_id(draw) for _ in keys]
    return [*draw.option(b"COUNT", b"%d" % draw.random.randint(0, 5)), b"STREAMS", *keys, *ids]


def stream_request(draw: Draw) -> Words:
    key, group, consumer = draw.pick(KEYS), draw.pick(GROUPS), draw.pick(CONSUMERS)
    ids = [an_id(draw) for _ in range(draw.random.randint(1, 4))]
    count = draw.option(b"COUNT", b"%d" % draw.random.randint(1, 5))
    last = draw.pick([b"$", b"0"]) if draw.chance(0.7) else an_id(draw)
    read = draw.option(b"ENTRIESREAD", draw.pick([b"-1", b"0", b"3"]), share=0.1)
    choices: list[tuple[float, Words]] = [
        (6, [b"XADD", key, *draw.option(b"NOMKSTREAM", share=0.1),
             *(trimming(draw) if draw.chance(0.1) else []), an_id(draw), b"f", draw.element()]),
        (0.5, [b"XTRIM", key, *trimming(draw)]),
        (1, [b"XDEL", key, *ids]),
        (0.2, [b"XSETID", key, an_id(draw),
               *draw.option(b"ENTRIESADDED", b"%d" % draw.random.randint(0, 30), share=0.2),
               *draw.option(b"MAXDELETEDID", an_id(draw), share=0.2)]),
        (0.5, [b"XLEN", key]),
        (1, [b"XRANGE", key, bound(draw, b"-"), bound(draw, b"+"), *count]),
        (1, [b"XREVRANGE", key, bound(draw, b"+"), bound(draw, b"-"), *count]),
        (1, [b"XREAD", *reading(draw, b"0")]),
        (4, [b"XREADGROUP", b"GROUP", group, consumer, *draw.option(b"NOACK", share=0.1),
             *reading(draw, b">")]),
        (2, [b"XACK", key, group, b"%d" % draw.random.randint(0, 60)]),
        (1, [b"XPENDING", key, group]),
        (1, [b"XPENDING", key, group, bound(draw, b"-"), bound(draw, b"+"), b"5",
             *([consumer] if draw.chance(0.4) else [])]),
        (1, [b"XCLAIM", key, group, consumer, b"0", *ids,
             *draw.shuffled(draw.option(b"FORCE"), draw.option(b"JUSTID"),
                            draw.option(b"RETRYCOUNT", b"7"),
                            draw.option(b"LASTID", an_id(draw)))]),
        (1, [b"XAUTOCLAIM", key, group, consumer, b"0", bound(draw, b"-"), *count,
             *draw.option(b"JUSTID")]),
        (1, [b"XGROUP", b"CREATE", key, group, last, *draw.option(b"MKSTREAM"), *read]),
        (0.3, [b"XGROUP", b"SETID", key, group, last, *read]),
        (0.1, [b"XGROUP", b"DESTROY", key, group]),
        (0.3, [b"XGROUP", b"CREATECONSUMER", key, group, consumer]),
        (0.3, [b"XGROUP", b"DELCONSUMER", key, group, consumer]),
        (1, [b"XINFO", b"GROUPS", key]),
        (0.05, [b"DEL", key]),
        (0.2, [b"COPY", key, draw.pick(KEYS), b"REPLACE"]),
    ]  # fmt: skip
    (chosen,) = draw.random.choices([one for _, one in choices], [share for share, _ in choices])
    return chosen


def newer_stream_request(draw: Draw, newest: int) -> Words:
    """Return a request of Redis 8.8, or one that feeds it, on the ids up to `newest`."""
    key, group, consumer = draw.pick(KEYS), draw.pick(GROUPS), draw.pick([*CONSUMERS, b""])
    number = draw.random.randint
    ids = [b"%d" % number(max(newest - 12, 0), newest) for _ in range(number(1, 4))]
    counted = [b"IDS", b"%d" % len(ids), *ids]
    policy = draw.option(draw.pick([b"KEEPREF", b"DELREF", b"ACKED", b"ACKED"]), share=0.9)
    threshold = [b"MINID", ids[0]] if draw.chance(0.4) else [b"MAXLEN", b"%d" % number(0, 12)]
    trim, entry = draw.shuffled(policy, threshold), [b"%d" % newest, b"f", b"v"]
    idle = b"%d" % (number(0, 3) * 10 * HOUR_MS)
    read = [b"XREADGROUP", b"GROUP", group, consumer, *draw.option(b"NOACK", share=0.2)]
    choices: list[tuple[float, Words]] = [
        (10, [b"XADD", key, *entry]),
        (1, [b"XADD", key, *trim, *entry]),
        (1, [b"XTRIM", key, *trim]),
        (1, [b"XDELEX", key, *draw.shuffled(policy, counted)]),
        (2, [b"XACKDEL", key, group, *draw.shuffled(policy, counted)]),
        (3, [b"XNACK", key, group, draw.pick([b"SILENT", b"fail", b"FATAL"]),
             *draw.shuffled(counted, draw.option(b"FORCE"), draw.option(b"RETRYCOUNT", b"7"))]),
        (3, [*read, b"CLAIM", idle, *reading(draw, b">")]),
        (2, [*read, *reading(draw, b">")]),
        (3, [b"XACK", key, group, *ids]),
        (0.5, [b"XCLAIM", key, group, consumer, idle, *ids, *draw.option(b"JUSTID")]),
        (0.5, [b"XAUTOCLAIM", key, group, consumer, idle, b"0", b"COUNT", b"5"]),
        (0.5, [b"XPENDING", key, group]),
        (1, [b"XPENDING", key, group, b"IDLE", idle, b"-", b"+", b"9",
             *([consumer] if draw.chance(0.3) else [])]),
        (1, [b"XGROUP", b"CREATE", key, group, b"0", b"MKSTREAM"]),
        (0.2, [b"XGROUP", b"SETID", key, group, ids[0]]),
        (0.1, [b"XGROUP", b"DESTROY", key, group]),
        (0.3, [b"XGROUP", b"DELCONSUMER", key, group, consumer]),
    ]  # fmt: skip
    (chosen,) = draw.random.choices([one for _, one in choices], [share for share, _ in choices])
    return chosen
