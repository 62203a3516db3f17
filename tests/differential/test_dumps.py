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
from tests.support.differential.values import (
    stream_requests,
    value_requests,
)
from tests.support.kv.redis_payloads import PAYLOADS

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
def test_dump_payloads_round_trip_through_redis(
    pair_with_old_streams: Pair, kind: str, number: int
) -> None:
    pair = pair_with_old_streams
    settings = SETTINGS[number]
    before = {name: pair.redis.call(b"CONFIG", b"GET", name)[1] for name in settings}
    source = random.Random(f"{kind} {number}")
    try:
        for name, setting in settings.items():
            pair.redis.call(b"CONFIG", b"SET", name, setting)
        for _ in range(4 if kind == "stream" else 12):
            pair.redis.call(b"DEL", b"k")
            pair.redis.pipeline(
                stream_requests(source) if kind == "stream" else value_requests(source, kind)
            )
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
def test_old_encodings_are_restored_as_in_redis(pair_with_old_streams: Pair, name: str) -> None:
    pair = pair_with_old_streams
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
    for body in (b"", b"\0", b"\x01\0", b"\x02\x02\x01a\x01a", b"\x0b\x01a"):
        pair.check(b"RESTORE", b"bad", b"0", seal(body, 10))
    # raftkv adds the unknown code to Redis' text.
    unknown = (b"RESTORE", b"bad", b"0", seal(b"\x1f\x01a", 10))
    assert pair.ours.call(*unknown).text.startswith(pair.redis.call(*unknown).text + ": ")
    for other in (payload[:-1], payload[1:], b""):
        pair.check(b"RESTORE", b"bad", b"0", other)
    pair.check(b"DUMP", b"none")
    pair.check_content()
