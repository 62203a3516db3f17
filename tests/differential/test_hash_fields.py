"""Requests on the deadlines of hash fields that the generators rarely or never make."""

import pytest

from tests.support.differential.pair import words
from tests.support.differential.replies import Failed


@pytest.mark.parametrize(
    "line",
    [
        "HEXPIRE h 100 FIELDS 2 a b nx",
        "HPEXPIREAT h 9000000000000 FIELDS 2 a NX XX",
        "HGETEX h FIELDS 1 a EX 100",
        "HGETEX h FIELDS 1 b PERSIST",
        "HGETEX h FIELDS 2 b PERSIST",
        "HSETEX h FIELDS 1 a 3 EX 100 FXX",
        "HSETEX h PX 100000 FIELDS 1 a 3 FNX",
        "HSETEX h FIELDS 2 b 3 FIELDS 1 KEEPTTL",
        "HSETEX h FIELDS 2 a 3 EX 100",
        "HSETEX h FNX FIELDS 1 a 3 FXX",
    ],
)
def test_options_may_follow_the_fields(redis_8_pair, line):
    before = ("HSET h a 1 b 2", "HEXPIRE h 500 FIELDS 1 b")
    for one in (*before, line, "HTTL h FIELDS 2 a b", "HGETALL h"):
        redis_8_pair.check(*words(one))


@pytest.mark.parametrize(
    "line",
    [
        "HSETEX h FIELDS 1 a 1 FNX FIELDS 2",
        "HSETEX h FIELDS 1 a 1 EX",
        "HSETEX h FNX EX 1 FIELDS",
        "HGETEX h FIELDS 1 a NX",
        "HEXPIRE h 100 FIELDS 1 a NX XX",
    ],
)
def test_bad_options_behind_the_fields_are_refused(redis_8_pair, line):
    for side in (redis_8_pair.redis, redis_8_pair.ours):
        assert isinstance(side.call(*words(line)), Failed)


def test_hgetex_returns_a_field_that_it_deletes_once(redis_8_pair):
    for line in ("HSET h a 1 b 2", "HGETEX h EXAT 1 FIELDS 3 a x a", "HGETEX h EX 9 FIELDS 2 b b"):
        redis_8_pair.check(*words(line))
