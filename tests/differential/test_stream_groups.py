"""Random commands on streams and their groups, compared with Redis.

How long ago something was is left out: both sides read the clock at another moment.
"""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.differential.draw import Draw, Words
from tests.support.differential.pair import Pair
from tests.support.differential.replies import Failed
from tests.support.differential.streams import (
    GROUPS,
    KEYS,
    stream_request,
)


def without_times(request: Words, reply: Any) -> Any:
    """Take out of a reply what depends on the clock."""
    if request[0] == b"XPENDING" and len(request) > 3 and isinstance(reply, list):
        return [[*one[:2], one[3]] for one in reply]
    if request[:2] == [b"XINFO", b"CONSUMERS"] and isinstance(reply, list):
        return [one[:5] for one in reply]
    if request[:2] == [b"XINFO", b"STREAM"] and isinstance(reply, list):
        # Redis keeps streams in another way.
        return [*reply[:2], *reply[6:]]
    return reply


@pytest.mark.slow
@pytest.mark.long_except("0")
@pytest.mark.parametrize("seed", range(3))
def test_replies_are_those_of_redis(pair_with_old_streams: Pair, seed: int) -> None:
    pair = pair_with_old_streams
    draw = Draw(seed, lambda _: "stream")
    failures = 0
    for number in range(6000):
        requests = [stream_request(draw)]
        if not number % 20:
            requests = [[b"XINFO", b"CONSUMERS", key, group] for key in KEYS for group in GROUPS]
            requests += [[b"XINFO", b"STREAM", key] for key in KEYS]
        for request in requests:
            theirs = without_times(request, pair.redis.call(*request))
            ours = without_times(request, pair.ours.call(*request))
            assert repr(ours) == repr(theirs), (seed, number, request)
            failures += isinstance(ours, Failed)
    assert failures < 3000


# Every error, and what is left of a stream after it, in one go.
SCRIPT = r"""
XADD s 1-1 a 1; XADD s 1-* b 2; XADD s 0-0 b 2; XADD s 1-1 b 2; XADD s abc b 2; XADD s * b;
XADD s MAXLEN 2 5 c 3; XADD s NOMKSTREAM LIMIT 1 6 c 3; XADD s MAXLEN ~ 1 LIMIT -1 6 c 3;
XADD s MAXLEN 1 MINID 1 6 c 3; XADD s MAXLEN 1 MAXLEN 1 6 c 3; XADD s MAXLEN -1 6 c 3;
XADD s MAXLEN 1 LIMIT 3 6 c 3; XADD z NOMKSTREAM 5 c 3; XTRIM s; XTRIM s MAXLEN x;
XTRIM s FOO 1; XTRIM s MINID 3; XRANGE s - +; XRANGE s - + COUNT 0; XRANGE s - + COUNT -1;
XRANGE s - + FOO 1; XRANGE s (5 +; XRANGE s x +; XRANGE s - x;
XRANGE s (18446744073709551615-18446744073709551615 +; XRANGE s - (0; XRANGE z - +;
XREVRANGE s + - COUNT 1; XREAD STREAMS s 0; XREAD STREAMS s $; XREAD COUNT 0 STREAMS s 0;
XREAD STREAMS s 0 1; XREADGROUP GROUP a b STREAMS s 0 1; XREAD STREAMS z 0; XREAD STREAMS s >;
XREAD GROUP a b STREAMS s 0; XREAD NOACK STREAMS s 0; XREAD BLOCK x STREAMS s 0;
XREAD BLOCK -1 STREAMS s 0; XREADGROUP STREAMS s 0; XREADGROUP COUNT 1 COUNT 1 STREAMS s 0;
XREADGROUP GROUP g c STREAMS s >; XGROUP CREATE s g 0; XGROUP CREATE s g 0; XGROUP CREATE z g 0;
XGROUP CREATE z g $ MKSTREAM; XGROUP CREATE s h $ ENTRIESREAD -2; XGROUP CREATE s h $ FOO;
XGROUP CREATE s h x; XLEN z; XREADGROUP GROUP g c COUNT 1 STREAMS s >;
XREADGROUP GROUP g c STREAMS s 0; XREADGROUP GROUP g c STREAMS s $;
XREADGROUP GROUP g d STREAMS s 0; XREADGROUP GROUP g d STREAMS z >; XINFO CONSUMERS z g;
XPENDING s g; XPENDING z g; XPENDING s x; XPENDING s g - +; XCLAIM s g d 0 5-0;
XCLAIM s g d 0 5-0 JUSTID; XCLAIM s g d x 5-0; XCLAIM s g d 0 5-0 FOO; XCLAIM s x d 0 5-0;
XAUTOCLAIM s g e 0 0; XAUTOCLAIM s g e 0 0 COUNT 0; XAUTOCLAIM s x e 0 0; XINFO STREAM s;
XINFO GROUPS s; XINFO STREAM nokey; XINFO GROUPS nokey; XINFO CONSUMERS s nog; XACK s g 5-0;
XACK s g x; XACK nokey g 5; XDEL s 5; XDEL s x; XSETID s 1; XSETID s 9; XSETID nokey 9;
XSETID s 9 ENTRIESADDED 1 MAXDELETEDID 99; XSETID s 9 ENTRIESADDED 0; XGROUP SETID s g 0;
XGROUP SETID s nog 0; XGROUP SETID nokey g 0; XGROUP DELCONSUMER s g c;
XGROUP DELCONSUMER s g nobody; XGROUP CREATECONSUMER s g c; XGROUP CREATECONSUMER s nog c;
XGROUP DESTROY s g; XGROUP DESTROY s g; XGROUP DESTROY nokey g; XGROUP FOO; XGROUP HELP;
XINFO HELP; XINFO FOO; XINFO STREAM s FOO; OBJECT ENCODING s; TYPE s; SET str 1; XADD str * a 1;
XLEN str; XREAD STREAMS str 0; XGROUP CREATE str g 0; XACK str g 1; COPY s s2; XINFO STREAM s2;
"""


def test_errors_are_those_of_redis(pair_with_old_streams: Pair) -> None:
    pair = pair_with_old_streams
    for line in filter(None, map(str.strip, SCRIPT.replace("\n", " ").split(";"))):
        request = line.encode().split()
        theirs = without_times(request, pair.redis.call(*request))
        assert repr(without_times(request, pair.ours.call(*request))) == repr(theirs), line
