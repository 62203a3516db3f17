"""Values of every type and size move from Redis to this store and back, and stay what they are."""

from __future__ import annotations

import random
import time
from collections.abc import Callable
from typing import Any

import pytest

from raftkv.kv.rdb.dump_restore import seal
from tests.support.differential.pair import Pair
from tests.support.differential.replies import Simple
from tests.support.kv.redis_payloads import PAYLOADS

Words = list[bytes]

# With these Redis packs nothing, or nearly everything, into one string; and lists are compressed.
SETTINGS = [
    {},
    {b"hash-max-listpack-entries": b"0", b"zset-max-listpack-entries": b"0",
     b"set-max-intset-entries": b"0", b"list-max-listpack-size": b"1",
     b"rdbcompression": b"no", b"stream-node-max-entries": b"1"},
    {b"hash-max-listpack-entries": b"100000", b"zset-max-listpack-entries": b"100000",
     b"hash-max-listpack-value": b"100000", b"zset-max-listpack-value": b"100000",
     b"set-max-intset-entries": b"100000", b"list-max-listpack-size": b"-5",
     b"list-compress-depth": b"1", b"stream-node-max-entries": b"0",
     b"stream-node-max-bytes": b"0"},
]  # fmt: skip
NUMBERS = [0, 1, 12, 13, 127, 128, 4095, 4096, 2**15 - 1, 2**15, 2**23 - 1, 2**23, 2**31 - 1,
           2**31, 2**63 - 1]  # fmt: skip
SIZES = [0, 1, 20, 62, 63, 64, 65, 253, 254, 255, 4094, 4095, 4096, 16377, 16378, 16379, 70_000]


def element(source: random.Random, longest: int = 70_000) -> bytes:
    chance = source.random()
    if chance < 0.3:
        return b"%d" % (source.choice(NUMBERS) * source.choice([1, -1]) - source.randint(0, 1))
    size = source.choice([size for size in SIZES if size <= longest]) if chance < 0.4 else 5
    if chance < 0.7:
        return source.randbytes(size)
    return (source.randbytes(source.randint(1, 9)) * size)[:size]


def value(source: random.Random, kind: str) -> list[Words]:
    """Return requests that make a value at `k`."""
    count = source.choice([1, 2, 7, 100, 129, 600, 3000])
    elements = [element(source, 300 if count > 300 else 70_000) for _ in range(count)]
    if kind == "set" and source.random() < 0.5:
        most = source.choice([100, 2**20, 2**40])
        elements = [b"%d" % source.randint(-most, most) for _ in elements]
    if kind == "string":
        return [[b"SET", b"k", elements[0]]]
    if kind == "zset":
        scores = [b"%r" % source.choice([source.random(), 3.0, float("inf"), -0.0, 1e300, -7.0])
                  for _ in elements]  # fmt: skip
        return [
            [b"ZADD", b"k", *(item for pair in zip(scores, elements, strict=True) for item in pair)]
        ]
    if kind == "hash":
        return [[b"HSET", b"k", *(item for one in elements for item in (one, element(source, 99)))]]
    return [[{"list": b"RPUSH", "set": b"SADD"}[kind], b"k", *elements]]


def stream(source: random.Random) -> list[Words]:
    """Return requests that make a stream with groups at `k`."""
    requests: list[Words] = [[b"XGROUP", b"CREATE", b"k", b"early", b"0", b"MKSTREAM"]]
    ids = sorted({(source.randint(0, 50), source.randint(1, 2**40)) for _ in range(250)})
    texts = [b"%d-%d" % id_ for id_ in ids]
    for text in texts:
        names = [b"a", b"b"] if source.random() < 0.7 else [element(source, 99), b"b", b"c"]
        words = [item for name in names for item in (name, element(source))]
        requests.append([b"XADD", b"k", text, *words])
    requests.append([b"XGROUP", b"CREATE", b"k", b"late", source.choice(texts)])
    requests.append([b"XGROUP", b"CREATE", b"k", b"counted", b"0", b"ENTRIESREAD", b"3"])
    for _ in range(source.randint(0, 20)):
        group, consumer = source.choice([b"early", b"late"]), source.choice([b"x", b"yy"])
        requests.append([b"XREADGROUP", b"GROUP", group, consumer, b"COUNT", b"7", b"STREAMS",
                         b"k", b">"])  # fmt: skip
        requests.append([b"XACK", b"k", group, *source.sample(texts, 9)])
        requests.append([b"XDEL", b"k", *source.sample(texts, 3)])
    return requests


def content(call: Callable[..., Any], key: bytes) -> Any:
    """Return all that can be read of a value, in a fixed order."""
    kind = call(b"TYPE", key).text
    if kind == "stream":
        about = call(b"XINFO", b"STREAM", key, b"FULL", b"COUNT", b"0")
        # How the entries are kept, and when a consumer was seen: ids are compared elsewhere.
        fields = dict(zip(about[::2], about[1::2], strict=True))
        del fields[b"radix-tree-keys"], fields[b"radix-tree-nodes"]
        return fields
    if kind == "hash":
        found = call(b"HGETALL", key)
        return sorted(zip(found[::2], found[1::2], strict=True))
    if kind == "zset":
        return [
            one if one != b"-0" else b"0"
            for one in call(b"ZRANGE", key, b"0", b"-1", b"WITHSCORES")
        ]
    if kind == "set":
        return sorted(call(b"SMEMBERS", key))
    return call(b"GET", key) if kind == "string" else call(b"LRANGE", key, b"0", b"-1")


@pytest.mark.parametrize("kind", ["string", "list", "set", "hash", "zset", "stream"])
@pytest.mark.parametrize("number", range(len(SETTINGS)))
def test_a_value_moves_there_and_back(pair: Pair, kind: str, number: int) -> None:
    settings = SETTINGS[number]
    before = {name: pair.redis.call(b"CONFIG", b"GET", name)[1] for name in settings}
    source = random.Random(f"{kind} {number}")
    try:
        for name, setting in settings.items():
            pair.redis.call(b"CONFIG", b"SET", name, setting)
        for _ in range(4 if kind == "stream" else 12):
            pair.redis.call(b"DEL", b"k")
            pair.redis.call_all(stream(source) if kind == "stream" else value(source, kind))
            _move(pair)
    finally:
        for name, setting in before.items():
            pair.redis.call(b"CONFIG", b"SET", name, setting)


def _move(pair: Pair) -> None:
    expected = content(pair.redis.call, b"k")
    payload = pair.redis.call(b"DUMP", b"k")
    assert pair.ours.call(b"RESTORE", b"k", b"0", payload, b"REPLACE") == Simple("OK")
    assert content(pair.ours.call, b"k") == expected
    ours = pair.ours.call(b"DUMP", b"k")
    assert pair.redis.call(b"RESTORE", b"k", b"0", ours, b"REPLACE") == Simple("OK")
    assert content(pair.redis.call, b"k") == expected


KNOWN_TO_BOTH = [name for name, body in PAYLOADS.items() if body[0] <= 0x13]


@pytest.mark.parametrize("name", KNOWN_TO_BOTH)
def test_old_encodings_mean_the_same(pair: Pair, name: str) -> None:
    payload = seal(PAYLOADS[name], 10)
    assert pair.check(b"RESTORE", b"k", b"0", payload) == Simple("OK")
    assert content(pair.ours.call, b"k") == content(pair.redis.call, b"k")


def test_options_and_refusals_are_those_of_redis(pair: Pair) -> None:
    payload = seal(b"\0\x01x", 10)
    now = time.time_ns() // 1_000_000
    for words in (
        [b"0"], [b"0"], [b"0", b"replace"], [b"100000", b"REPLACE"], [b"-1", b"REPLACE"],
        [b"x", b"REPLACE"], [b"%d" % (now + 50_000), b"ABSTTL", b"REPLACE"], [b"0", b"NX"],
        [b"0", b"REPLACE", b"IDLETIME", b"5"], [b"0", b"REPLACE", b"IDLETIME", b"-5"],
        [b"0", b"REPLACE", b"FREQ", b"255"], [b"0", b"REPLACE", b"FREQ", b"256"],
        [b"0", b"REPLACE", b"FREQ"], [b"0", b"REPLACE", b"FREQ", b"1", b"IDLETIME", b"1"],
        [b"0", b"REPLACE", b"FREQ", b"x"], [b"0", b"REPLACE", b"ABSTTL"],
        [b"5", b"ABSTTL", b"REPLACE"], [b"5", b"ABSTTL"], [b"0"],
    ):  # fmt: skip
        pair.check(b"RESTORE", b"k", words[0], payload, *words[1:])
        pair.check_content()
    for body in (b"", b"\0", b"\x01\0", b"\x02\x02\x01a\x01a", b"\x0b\x01a", b"\x1f\x01a"):
        pair.check(b"RESTORE", b"bad", b"0", seal(body, 10))
    for other in (payload[:-1], payload[1:], b"", seal(b"\0\x01x", 99)):
        pair.check(b"RESTORE", b"bad", b"0", other)
    pair.check(b"DUMP", b"none")
    pair.check_content()
