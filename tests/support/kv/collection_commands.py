"""Commands that add, remove and read elements, for each collection type."""

from __future__ import annotations

from collections.abc import Callable
from zlib import crc32

from raftkv.kv.catalog.opcodes import Command, Opcode

# How to add elements to a key of each type, to change and remove some, and to read all.
Adder = Callable[[bytes, list[bytes]], Command]

ADD: dict[str, Adder] = {
    "hash": lambda key, names: (
        int(Opcode.HSET), key, 0, *[word for name in names for word in (name, b"v" + name)]
    ),
    "set": lambda key, names: (int(Opcode.SADD), key, *names),
    "list": lambda key, names: (int(Opcode.LIST_PUSH), key, 1, 0, *names),
    "zset": lambda key, names: (
        int(Opcode.ZADD), key, 0,
        *[word for name in names for word in (b"%d" % (crc32(name) % 999), name)]
    ),
}  # fmt: skip

REMOVE: dict[str, Adder] = {
    "hash": lambda key, names: (int(Opcode.HDEL), key, *names),
    "set": lambda key, names: (int(Opcode.SREM), key, *names),
    # By number, because the tests remove elements from front to back.
    "zset": lambda key, names: (int(Opcode.ZREM), key, *names),
    "list": lambda key, names: (int(Opcode.LTRIM), key, len(names), -1),
}

READ: dict[str, Callable[[bytes], Command]] = {
    "hash": lambda key: (int(Opcode.HGETALL), key),
    "set": lambda key: (int(Opcode.SMEMBERS), key),
    "list": lambda key: (int(Opcode.LRANGE), key, 0, -1),
    "zset": lambda key: (int(Opcode.ZRANGE), key, 0, 2, 0, -1, 0, -1),
}

TYPES = sorted(ADD)


def names(count: int, first: int = 0) -> list[bytes]:
    return [b"name:%d" % number for number in range(first, first + count)]
