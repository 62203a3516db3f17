"""The newest cluster version beside Redis 7.4, the release that a node reports.

redis-differences.md lists the differences that `comparable` removes.
"""

from __future__ import annotations

import pytest

from tests.support.cases import first_short
from tests.support.differential.draw import Draw
from tests.support.differential.oracles import SHARED, Oracle, oracle_of
from tests.support.differential.pair import words
from tests.support.differential.replies import Failed, Map
from tests.support.differential.run import both_protocols, compare
from tests.support.differential.side_by_side import SideBySide
from tests.support.differential.store_under_test import StoreUnderTest
from tests.support.differential.streams import KEYS, stream_request
from tests.support.server.command_table import ALL

TIMES = (b"idle", b"inactive", b"seen-time", b"active-time")
LAYOUT = (b"radix-tree-keys", b"radix-tree-nodes")


@pytest.fixture(params=first_short([2, 3]))
def check(request, oracles):
    """Return a function that sends one request to both sides and compares the replies."""
    server, ours = oracles(Oracle.REDIS_7_4), StoreUnderTest()
    ours.protocol = request.param
    server.pipeline([(b"FLUSHALL",), (b"HELLO", b"%d" % ours.protocol)])

    def check(*args):
        theirs = comparable(args, server.call(*args))
        assert repr(comparable(args, ours.call(*args))) == repr(theirs), args
        return theirs

    yield check
    server.call(b"HELLO", b"2")


def comparable(args, reply):
    """Remove what depends on the clock or on the layout in memory."""
    if not isinstance(reply, list | Map):
        return reply
    if args[0] == b"XPENDING" and len(args) > 3:
        return [[*one[:2], one[3]] for one in reply]
    return without_times(reply) if args[0] == b"XINFO" else reply


def without_times(reply, name=None):
    if isinstance(reply, list | Map):
        return list(map(without_times, reply, [None, *reply], strict=False))
    if name in LAYOUT:
        return None
    is_time = isinstance(reply, int) and reply >= 0 and (name in TIMES or reply > 10**12)
    return "time" if is_time else reply


@pytest.mark.slow
@pytest.mark.long_except("2-0", "3-1")
@pytest.mark.parametrize("seed", range(3))
def test_random_stream_requests_match_redis_7_4(check, seed):
    draw = Draw(seed, lambda _: "stream")
    failures = 0
    for number in range(2500 if seed else 300):
        failures += isinstance(check(*stream_request(draw)), Failed)
        if not number % 10:
            for key in KEYS:
                check(b"XINFO", b"STREAM", key, b"FULL")
                check(b"XINFO", b"CONSUMERS", key, b"g")
            check(b"XREAD", b"STREAMS", *KEYS, b"+", b"0")
    assert failures < number / 2


class WithLaxBitRanges(SideBySide):
    """As in Redis 7.0, BITCOUNT and BITPOS look at the key before they check their range."""

    def _expect(self, request, theirs, our, *, equal=None):
        if request[0].upper() not in (b"BITCOUNT", b"BITPOS") or not isinstance(theirs, Failed):
            super()._expect(request, theirs, our, equal=equal)


@pytest.mark.slow
def test_random_requests_on_other_types_match_redis_7_4():
    with both_protocols(Oracle.REDIS_7_4) as sides:
        outcome = compare(WithLaxBitRanges(sides.redis, sides.oracle), 3000, 1)
    assert outcome.transactions > 0
    assert outcome.scripts > 0


LINES = {
    "rank": """ZADD z 1.5 a 2 b inf c; ZRANK z a WITHSCORE; ZREVRANK z a withscore;
        ZRANK z c WITHSCORE; ZRANK z x WITHSCORE; ZRANK none a WITHSCORE; ZRANK z x; ZRANK z a x;
        ZREVRANK z a WITHSCORE x; SET s 1; ZRANK s a WITHSCORE""",
    "scan": """HSET h a 1; HSCAN h 0 NOVALUES; HSCAN h 0 novalues COUNT 5 NOVALUES;
        HSCAN h 0 MATCH NOVALUES; HSCAN h 0 MATCH b NOVALUES; HSCAN h 0 NOVALUES MATCH;
        HSCAN h 0 NOVALUES COUNT 0; HSCAN none 0 NOVALUES; SET s 1; HSCAN s 0 NOVALUES""",
    "last entry": """XREAD STREAMS s +; XADD s 1 f a; XADD s 2 f b; XADD t 1 f c;
        XREAD COUNT 5 STREAMS s +; XREAD STREAMS s t none + $ +; XREAD STREAMS s t 0 +;
        XTRIM s MAXLEN 0; XREAD STREAMS s +; XGROUP CREATE t g 0; XREADGROUP GROUP g c STREAMS t +;
        XREADGROUP GROUP g c STREAMS t $""",
    "group ids": """XADD s 1 f a; XGROUP CREATE s g $; XGROUP SETID s g -; XINFO GROUPS s;
        XGROUP SETID s g +; XINFO GROUPS s; XGROUP CREATE s h -; XDEL s 1; XSETID s 0-1""",
    "field deadlines": """HSET h a 1 b 2 c 3; HEXPIREAT h 4000000000 NX FIELDS 2 a x;
        HEXPIREAT h 3000000000 GT FIELDS 2 a b; HPEXPIREAT h 3000000000000 LT FIELDS 2 a b;
        HEXPIRETIME h FIELDS 3 a c x; HPEXPIRETIME h FIELDS 1 b; HPERSIST h FIELDS 3 a c x;
        HTTL h FIELDS 1 a; HPTTL none FIELDS 1 a; HEXPIRE h 0 FIELDS 1 c; HLEN h; HSET h b 4;
        HTTL h FIELDS 1 b; HPEXPIRE h 0 FIELDS 2 a b; EXISTS h""",
}


@pytest.mark.slow
@pytest.mark.parametrize("subject", LINES)
def test_features_added_after_redis_7_0_match_redis_7_4(check, subject):
    for line in LINES[subject].split(";"):
        check(*words(line))


@pytest.mark.slow
def test_arities_are_those_of_redis_7_4(oracles):
    here = {name for name, row in SHARED.items() if oracle_of(row).value <= Oracle.REDIS_7_4.value}
    # Without an argument for the command, both refuse it, in other words.
    here -= {"command|getkeys", "command|getkeysandflags"}
    server = oracles(Oracle.REDIS_7_4)
    arities = {name: server.call(b"COMMAND", b"INFO", name.encode())[0][1] for name in here}
    assert {name: ALL[name].arity for name in here} == arities


@pytest.mark.slow
def test_scripts_have_a_clock_and_never_block(check):
    check(b"EVAL", b"return {type(os.clock()), type(os.time)}", b"0")
    pops = ("BLPOP l 0", "BLPOP l -1", "BLMOVE l to LEFT LEFT 0", "BZPOPMAX z 0")
    for line in ("RPUSH l a b", "ZADD z 1.5 a", "XADD s 1-1 f v", "XGROUP CREATE s g 0"):
        check(*words(line))
    for line in 2 * (
        *pops,
        "XREAD BLOCK 0 STREAMS s $",
        "XREADGROUP GROUP g c BLOCK 0 STREAMS s >",
    ):
        check(b"EVAL", b"return redis.call(unpack(ARGV))", b"0", *words(line))
