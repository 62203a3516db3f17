"""XDELEX, XACKDEL, XNACK, CLAIM and trimming by references, compared with Redis 8.8."""

from __future__ import annotations

import pytest

from tests.support.differential.draw import Draw
from tests.support.differential.pair import words
from tests.support.differential.replies import Failed, Map
from tests.support.differential.side_by_side import SCRIPT
from tests.support.differential.streams import HOUR_MS, KEYS, newer_stream_request

# Redis' layout in memory, and its idempotent producers.
LEFT_OUT = (b"radix-tree-", b"idmp-", b"pids-", b"iids-")


def comparable(reply):
    """Round idle times to hours, and remove the other times and the fields that raftkv omits."""
    if not isinstance(reply, list | Map):
        return "time" if isinstance(reply, int) and 10**12 < reply < 10**13 else reply
    items = [*map(comparable, reply)]
    if items[:1] in ([b"length"], [b"name"]):
        pairs = zip(items[::2], items[1::2], strict=True)
        return [
            one for one in pairs if not one[0].startswith(LEFT_OUT) and one != (b"nacked-count", 0)
        ]
    if len(items) == 4 and isinstance(items[0], bytes) and isinstance(items[2], int):
        items[2] //= HOUR_MS
    return type(reply).__name__, items


def check(pair, request, way="plain"):
    if way == "script":
        request = [b"EVAL", SCRIPT, b"0", b"2", b"%d" % len(request), *request]
    if way == "multi":
        theirs = pair.redis.pipeline([[b"MULTI"], request, [b"EXEC"]])[-1]
        ours = pair.ours.call_multi([request])[-1]
    else:
        theirs, ours = pair.redis.call(*request), pair.ours.call(*request)
    assert repr(comparable(ours)) == repr(comparable(theirs)), request
    return theirs


def spread_delivery_times(pair, draw, group):
    """Give each delivered entry its own hour, because the two sides break ties differently."""
    for key in KEYS:
        pending = pair.redis.call(b"XPENDING", key, group, b"-", b"+", b"999")
        if isinstance(pending, Failed):
            continue
        live = {id_ for id_, _ in pair.redis.call(b"XRANGE", key, b"-", b"+")}
        owned = [row for row in pending if row[0] in live and row[2] >= 0]
        hours = draw.random.sample(range(len(owned) + 30), len(owned))
        for (id_, owner, *_), hour in zip(owned, hours, strict=True):
            idle = b"%d" % (hour * HOUR_MS + HOUR_MS // 2)
            check(pair, [b"XCLAIM", key, group, owner, b"0", id_, b"IDLE", idle, b"JUSTID"])


@pytest.fixture
def unsplit_pair(redis_8_pair):
    """Redis keeps each stream in one block, because its trimming may stop at the end of one."""
    redis_8_pair.redis.call(*words("CONFIG SET stream-node-max-entries 0"))
    yield redis_8_pair
    redis_8_pair.redis.call(*words("CONFIG SET stream-node-max-entries 100"))


@pytest.mark.slow
@pytest.mark.long_except("0")
@pytest.mark.parametrize("seed", range(4))
def test_random_requests_have_the_replies_and_effects_of_redis(unsplit_pair, seed):
    pair, draw = unsplit_pair, Draw(seed, lambda _: "stream")
    pair.ours.protocol, pair.ours.database = 2 + seed % 2, 3 * (seed // 2 % 2)
    pair.redis.pipeline([(b"HELLO", pair.ours.protocol), (b"SELECT", pair.ours.database)])
    for number in range(600):
        request = newer_stream_request(draw, 1 + number // 4)
        if b"CLAIM" in request:
            spread_delivery_times(pair, draw, request[2])
        check(pair, request, draw.random.choice(["plain", "plain", "multi", "script"]))
        check(pair, [b"XINFO", b"STREAM", draw.pick(KEYS), b"FULL", b"COUNT", b"0"])


def test_each_side_restores_the_released_entries_of_the_other(redis_8_pair):
    pair = redis_8_pair
    for line in (
        "XADD s 1 f v",
        "XADD s 2 f v",
        f"XADD s 3 f {'v' * 16_378}",
        "XGROUP CREATE s g 0",
        "XREADGROUP GROUP g '' STREAMS s >",
        "XNACK s g FATAL IDS 2 3 1",
    ):
        check(pair, words(line))
    for source, target in ((pair.redis, pair.ours), (pair.ours, pair.redis)):
        target.call(b"RESTORE", b"t", b"0", source.call(b"DUMP", b"s"))
    check(pair, words("XINFO STREAM t FULL"))
    [[_, entries]] = check(pair, words("XREADGROUP GROUP g d CLAIM 0 STREAMS t >"))
    assert [entry[0] for entry in entries] == [b"3-0", b"1-0", b"2-0"]


INVALID = """
XDELEX s IDS 0 1; XDELEX s IDS x 1; XDELEX s IDS 2 1; XDELEX s IDS 1 1 2; XDELEX s IDS 1 -;
XDELEX s ACKED ACKED IDS 1 1; XDELEX s IDS 1 1 IDS; XACKDEL s g ACKED IDS 1;
XTRIM s ACKED DELREF MAXLEN 1; XTRIM s ACKED LIMIT 1; XADD s ACKED DELREF * f v;
XNACK s h FAIL IDS 1 1; XNACK s g FOO IDS 1 1; XNACK s g FAIL IDS 0 1; XNACK s g FAIL IDS 2 1;
XNACK s g FAIL IDS 1 x; XNACK s g FAIL IDS 1 x y; XNACK s g FAIL IDS 1 1 RETRYCOUNT;
XNACK s g FAIL IDS 1 1 RETRYCOUNT -1; XNACK s g FAIL IDS 1 1 RETRYCOUNT x;
XNACK s g FAIL FORCE FORCE FORCE; XREADGROUP GROUP g c CLAIM x STREAMS s >;
XREADGROUP GROUP g c CLAIM -1 STREAMS s >; XREAD CLAIM 1 STREAMS s 0
"""


def test_invalid_requests_have_the_errors_of_redis(redis_8_pair):
    check(redis_8_pair, words("XGROUP CREATE s g 0 MKSTREAM"))
    for line in INVALID.split(";"):
        assert isinstance(check(redis_8_pair, words(line)), Failed)
