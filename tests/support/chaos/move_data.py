"""The keys and the stream that tests/chaos/live_move.py loads before the move.

Each value follows from its number, so the check needs no copy of the data.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime
from typing import Any, NamedTuple

from tests.support.cluster.wire import ReplyError, Wire

STREAM, GROUP = "events", "workers"
# As in `raftkv import --compare`.
DEADLINE_TOLERANCE_MS = 2000

_DATABASES = (0, 1, 2, 7, 15)
_KINDS = ("string", "string", "number", "hash", "list", "set", "zset")
_AT_ONCE = 500
_DAY_MS = 86_400_000
# A second group, which nobody reads during the move, keeps this many entries pending.
_IDLE_GROUP, _PENDING = "audit", 100
_DELETED = 70


class _Key(NamedTuple):
    name: str
    write: tuple[Any, ...]
    read: tuple[Any, ...]
    value: Any


def _key(number: int) -> _Key:
    kind = _KINDS[number % len(_KINDS)]
    name = f"old:{kind}:{number}"
    # A few collections are too large for Redis' compact encodings.
    items = [b"%d-%03d" % (number, n) for n in range(600 if number % 997 == 0 else number % 4 + 1)]
    pairs = [(item, b"%d" % place) for place, item in enumerate(items)]
    match kind:
        case "hash":
            return _Key(name, ("HSET", name, *itertools.chain(*pairs)), ("HGETALL", name), pairs)
        case "list":
            return _Key(name, ("RPUSH", name, *items), ("LRANGE", name, 0, -1), items)
        case "set":
            return _Key(name, ("SADD", name, *items), ("SMEMBERS", name), items)
        case "zset":
            scored = [word for item, score in pairs for word in (score, item)]
            read = ("ZRANGE", name, 0, -1, "WITHSCORES")
            return _Key(name, ("ZADD", name, *scored), read, [*itertools.chain(*pairs)])
    value = b"%d" % number if kind == "number" else b"\x00\xff\r\n".join(items * 3)
    return _Key(name, ("SET", name, value), ("GET", name), value)


def _in_order(key: _Key, reply: Any) -> Any:
    if isinstance(reply, list) and key.read[0] == "HGETALL":
        return sorted(itertools.batched(reply, 2, strict=True))
    return sorted(reply) if isinstance(reply, list) and key.read[0] == "SMEMBERS" else reply


def _entry(number: int) -> list[Any]:
    return [b"%d-0" % number, [b"old", b"%d" % number]]


def ask(wire: Wire, db: int, requests: Iterable[tuple[Any, ...]]) -> list[Any]:
    """Return the replies to requests in one database; an error reply is raised."""
    replies, requests = [], itertools.chain([("SELECT", db)], requests)
    for part in itertools.batched(requests, _AT_ONCE, strict=False):
        replies += wire.pipeline(list(part))
    if error := next((one for one in replies if isinstance(one, ReplyError)), None):
        raise error
    return replies[1:]


def stream_entries(wire: Wire, start: str = "-", end: str = "+") -> Iterator[list[Any]]:
    while entries := ask(wire, 0, [("XRANGE", STREAM, start, end, "COUNT", 2000)])[0]:
        yield from entries
        start = f"({entries[-1][0].decode()}"


class OldData:
    """Loads the data, deletes some of it, and checks the rest."""

    def __init__(self, keys: int, entries: int) -> None:
        self._keys, self._entries = keys, entries
        self._deleted = range(0)
        self._first_deadline_ms = int(datetime.now(UTC).timestamp() * 1000) + _DAY_MS
        self.first_live_id = f"{entries + 1}-0"

    def _deadline_ms(self, number: int) -> int:
        return self._first_deadline_ms + 10 * number if number % 3 == 0 else -1

    def _batches(self, numbers: range) -> Iterator[tuple[int, dict[int, _Key]]]:
        for place, db in enumerate(_DATABASES):
            for part in itertools.batched(
                numbers[place :: len(_DATABASES)], _AT_ONCE, strict=False
            ):
                yield db, {number: _key(number) for number in part}

    def load(self, wire: Wire) -> None:
        for db, keys in self._batches(range(self._keys)):
            deadlines = [("PEXPIREAT", key.name, self._deadline_ms(n)) for n, key in keys.items()]
            writes = [key.write for key in keys.values()]
            ask(wire, db, writes + [request for request in deadlines if request[2] > 0])
        entries = map(_entry, range(1, self._entries + 1))
        ask(wire, 0, (("XADD", STREAM, entry_id, *fields) for entry_id, fields in entries))
        ask(wire, 0, [
            ("XGROUP", "CREATE", STREAM, GROUP, "$", "MKSTREAM"),
            ("XGROUP", "CREATE", STREAM, _IDLE_GROUP, 0),
            ("XREADGROUP", "GROUP", _IDLE_GROUP, "idle", "COUNT", _PENDING, "STREAMS", STREAM, ">"),
        ])  # fmt: skip

    def delete_some(self, wire: Wire) -> None:
        """Delete keys that the old Redis still has, so that the way back must remove them."""
        self._deleted = range(min(_DELETED, self._keys // 10))
        for db, keys in self._batches(self._deleted):
            counts = ask(wire, db, [("DEL", key.name) for key in keys.values()])
            assert all(counts), f"preloaded keys of database {db} are missing after the switch"

    def check_keys(self, wire: Wire) -> Iterator[str]:
        for db, keys in self._batches(range(self._keys)):
            values = ask(wire, db, [key.read for key in keys.values()])
            deadlines = ask(wire, db, [("PEXPIRETIME", key.name) for key in keys.values()])
            for (number, key), value, found_ms in zip(keys.items(), values, deadlines, strict=True):
                where = f"{key.name} in database {db}"
                if number in self._deleted:
                    if found_ms != -2:
                        yield f"{where} was deleted and is back"
                elif _in_order(key, value) != key.value:
                    yield f"{where} is {value!r:.60}"
                elif abs(found_ms - self._deadline_ms(number)) > DEADLINE_TOLERANCE_MS:
                    yield f"{where} has the deadline {found_ms}, not {self._deadline_ms(number)}"

    def check_stream(self, wire: Wire) -> Iterator[str]:
        expected = map(_entry, range(1, self._entries + 1))
        stored = stream_entries(wire, end=f"{self._entries}-1")
        for found, entry in itertools.zip_longest(stored, expected):
            if found != entry:
                yield f"found {found} in place of {entry}"
                break
        (pending,) = ask(wire, 0, [("XPENDING", STREAM, _IDLE_GROUP, "-", "+", 2 * _PENDING)])
        held = [(_entry(n + 1)[0], b"idle", 1) for n in range(min(_PENDING, self._entries))]
        if [(entry_id, consumer, count) for entry_id, consumer, _, count in pending] != held:
            yield f"the pending entries of the group {_IDLE_GROUP} have changed"
