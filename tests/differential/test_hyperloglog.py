"""Approximate counts are exactly those of Redis, and sketches can be moved there and back."""

from __future__ import annotations

import random

import pytest

from tests.support.differential.pair import Pair

KEYS = [b"a", b"b", b"c"]


@pytest.mark.slow
def test_counts_are_those_of_redis(pair: Pair) -> None:
    source = random.Random(1)
    for round_ in range(300):
        most = source.choice([1, 3, 30, 300]) if round_ < 200 else 3000
        count = source.randrange(most)
        elements = [source.randbytes(source.randrange(1, 20)) for _ in range(count)]
        chance = source.random()
        if chance < 0.75:
            pair.check(b"PFADD", source.choice(KEYS), *elements)
        elif chance < 0.8:
            pair.check(b"PFMERGE", *source.choices(KEYS, k=source.randint(1, 3)))
        pair.check(b"PFCOUNT", *source.choices(KEYS, k=source.randint(1, 3)))


def test_hyperloglogs_are_interchangeable_with_redis(pair: Pair) -> None:
    for size in (0, 1, 40, 2000, 50_000):
        elements = [b"%d" % number for number in range(size)]
        pair.check(b"PFADD", b"k", *elements)
        ours, theirs = pair.ours.call(b"GET", b"k"), pair.redis.call(b"GET", b"k")
        pair.check(b"SET", b"ours", ours)
        pair.check(b"SET", b"theirs", theirs)
        for key in (b"ours", b"theirs"):
            pair.check(b"PFCOUNT", key)
            pair.check(b"PFADD", key, b"another", b"0")
            pair.check(b"PFCOUNT", key, b"k")
        pair.check(b"PFMERGE", b"both", b"ours", b"theirs")
        pair.check(b"PFCOUNT", b"both")


def test_an_invalid_hyperloglog_is_refused_as_in_redis(pair: Pair) -> None:
    pair.check(b"RPUSH", b"list", b"x")
    for text in (b"", b"x", b"HYLL", b"HYLL\x02" + bytes(11), b"HYLL\0" + bytes(11)):
        pair.check(b"SET", b"k", text)
        for request in (
            b"PFADD k a",
            b"PFCOUNT k",
            b"PFMERGE d k",
            b"PFCOUNT x k",
            b"PFADD list a",
        ):
            pair.check(*request.split())
    for request in (b"PFCOUNT x", b"PFMERGE d", b"EXISTS d", b"PFADD e", b"PFADD e", b"PFADD e a"):
        pair.check(*request.split())
