"""Requests that build random values at the size limits of Redis' encodings."""

from __future__ import annotations

import random

Words = list[bytes]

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


def value_requests(source: random.Random, kind: str) -> list[Words]:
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


def stream_requests(source: random.Random) -> list[Words]:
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
