"""Writes only the changed elements of the large collections that keep changing.

Writing an element to the cluster costs many times as much as reading and comparing it. A queue or
BullMQ's set of completed jobs changes all the time, but only in a few elements.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator, Sequence
from itertools import batched, chain, takewhile
from operator import eq
from typing import Final

from raftkv.errors import CommandError, ProtocolError
from raftkv.kv.rdb.reader import kind_of
from raftkv.migrate.compare.values import DecodedKey, decoded
from raftkv.migrate.live.server import LiveServer
from raftkv.migrate.live.targets import Target
from raftkv.migrate.redis_records import Command, Record

# A collection with a larger dump is kept in memory, up to a total size of the dumps.
_LARGE_BYTES: Final = 8 * 1024
_KEPT_BYTES: Final = 64 * 1024 * 1024
# A node would refuse the reply for a larger one, or close the connection.
_ONE_BYTES: Final = 12 * 1024 * 1024
# These replies are parsed several times as fast as a dump. Only a dump has a hash's deadlines.
_READS: Final = {
    "set": (b"SMEMBERS",),
    "zset": (b"ZRANGE", b"0", b"-1", b"WITHSCORES"),
    "list": (b"LRANGE", b"0", b"-1"),
}
# For each type, the commands that add, remove and count elements.
_COMMANDS: Final = {
    "hash": (b"HSET", b"HDEL", b"HLEN"),
    "set": (b"SADD", b"SREM", b"SCARD"),
    "zset": (b"ZADD", b"ZREM", b"ZCARD"),
    "list": (b"RPUSH", b"LTRIM", b"LLEN"),
}
_WORDS: Final = 256


class HotCollections:
    """What the target has of the large collections that have changed since their first copy."""

    def __init__(self, source: LiveServer, target: Target) -> None:
        self._source = source
        self._target = target
        # The values and the sizes of their dumps, the least recently changed first.
        self._kept: dict[tuple[int, bytes], tuple[DecodedKey, int]] = {}

    def keep(self, database: int, copied: Record) -> None:
        """Remember a key that has just been copied as a whole, if that is worthwhile."""
        size = len(copied.value)
        if _LARGE_BYTES < size <= _ONE_BYTES and kind_of(copied.value) in _COMMANDS:
            with contextlib.suppress(ProtocolError):
                self._kept[database, copied.key] = decoded(copied), size
            while sum(one for _, one in self._kept.values()) > _KEPT_BYTES:
                del self._kept[next(iter(self._kept))]

    def forget(self, database: int, names: Iterable[bytes]) -> None:
        for name in names if self._kept else ():
            self._kept.pop((database, name), None)

    def among(self, database: int, names: set[bytes]) -> list[bytes]:
        return [name for one, name in self._kept if one == database and name in names]

    def edit(self, database: int, name: bytes) -> bool:
        """Bring a key of `among` up to date; return False if it needs a whole copy."""
        old, size = self._kept.pop((database, name))
        new = self._read(database, name, old.kind)
        if new is None or (commands := edits(name, old, new)) is None:
            return False
        replies = self._target.write(database, commands)
        # The count is lower if the key has expired at the target.
        if any(isinstance(one, CommandError) for one in replies) or replies[-1] != len(new.content):
            return False
        self._kept[database, name] = new, size * len(new.content) // len(old.content)
        return True

    def _read(self, database: int, name: bytes, kind: str) -> DecodedKey | None:
        if kind not in _READS:
            (batch,) = self._source.read(database, [name])
            with contextlib.suppress(ProtocolError):
                return decoded(batch.records[0]) if batch.records else None
            return None
        command, *options = _READS[kind]
        asked = [(b"PEXPIRETIME", name), (command, name, *options)]
        deadline, reply = self._source.run(database, asked)
        if isinstance(reply, CommandError) or not reply:
            return None
        content = (
            reply if kind == "list" else dict.fromkeys(reply) if kind == "set" else dict(reply)
        )
        return DecodedKey(kind, content, max(deadline, 0))


def edits(key: bytes, old: DecodedKey, new: DecodedKey) -> list[Command] | None:
    """Return commands, of which the last counts the elements; None if a whole copy is better."""
    if old.kind != new.kind or old.field_deadlines or new.field_deadlines:
        return None
    changes = [*(_of_list if new.kind == "list" else _of_members)(key, old, new)]
    if sum(map(len, changes)) > len(new.content):
        return None
    deadline = new.expires_at_ms
    timing = (b"PEXPIREAT", key, b"%d" % deadline) if deadline else (b"PERSIST", key)
    return [*changes, timing, (_COMMANDS[new.kind][2], key)]


def _of_members(key: bytes, old: DecodedKey, new: DecodedKey) -> Iterator[Command]:
    add, remove, _ = _COMMANDS[new.kind]
    before = old.content
    changed = [pair for pair in new.content.items() if before.get(pair[0], ...) != pair[1]]
    if new.kind == "zset":
        words = [word for name, score in changed for word in (repr(score).encode(), name)]
    else:
        words = [word for word in chain.from_iterable(changed) if word is not None]
    yield from _in_commands(add, key, words)
    yield from _in_commands(remove, key, before.keys() - new.content.keys())


def _of_list(key: bytes, old: DecodedKey, new: DecodedKey) -> Iterator[Command]:
    """Keep the run of elements around the old middle, and push all others again."""
    before, after = old.content, new.content
    middle = len(before) // 2
    if before[middle] not in after:
        yield (b"DEL", key)
        yield from _in_commands(b"RPUSH", key, after)
        return
    at = after.index(before[middle])
    left = _common_length(before[:middle][::-1], after[:at][::-1])
    right = _common_length(before[middle:], after[at:])
    yield (b"LTRIM", key, b"%d" % (middle - left), b"%d" % (middle + right - 1))
    yield from _in_commands(b"LPUSH", key, after[: at - left][::-1])
    yield from _in_commands(b"RPUSH", key, after[at + right :])


def _common_length(first: Sequence[bytes], second: Sequence[bytes]) -> int:
    return sum(takewhile(bool, map(eq, first, second, strict=False)))


def _in_commands(name: bytes, key: bytes, words: Iterable[bytes]) -> Iterator[Command]:
    return ((name, key, *some) for some in batched(words, _WORDS, strict=False))
