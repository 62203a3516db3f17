"""The work of applications on `plain_clients`, recorded so that every loss and repeat shows.

Each element of a queue or stream, and each value of a counter, must reach exactly one client. The
answered requests also form a history for the linearizability checker. It omits failed requests,
because a single one already fails the run.
"""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import random
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any

from tests.support.chaos.load import Recorder, now_us
from tests.support.chaos.plain_clients import ClientError, IoRedis, Method, RedisPy, Request
from tests.support.linearizability.history import Outcome, value_of

COUNTERS = ("counter", "scripted", "watched", "pipelined")
_SCRIPT = "local n = (redis.call('GET', KEYS[1]) or 0) + 1 redis.call('SET', KEYS[1], n) return n"
_SHA = hashlib.sha1(_SCRIPT.encode()).hexdigest()
_THINK_S = 0.01
# Rarely, more than the gateway sends in one batch.
_PIPELINE_LENGTHS = (*range(2, 30), 700)
# The checker's states hold whole queues, so producers wait for consumers.
_BACKLOG_MAX = 20
# Keeps the readers of the stream ahead of its writers, so that they block.
_ADD_SHARE = 0.5


class Ledger(Recorder):
    """What all workers saw. Items are pairs of a key and an element or a counter's value."""

    def __init__(self) -> None:
        super().__init__()
        self.produced: list[tuple[str, Any]] = []
        self.received: list[tuple[str, Any]] = []

    @property
    def lost(self) -> Counter[str]:
        """By key, how many items reached no client."""
        return Counter(key for key, _ in set(self.produced) - set(self.received))

    @property
    def repeated(self) -> Counter[str]:
        """By key, how many items were received more than once."""
        return Counter(key for (key, _), count in Counter(self.received).items() if count > 1)


class Worker:
    """One caller; each method in `WORKS` does one round of an application's work."""

    def __init__(self, name: str, client: RedisPy | IoRedis, ledger: Ledger, seed: int) -> None:
        self.name = name
        self.rounds = 0
        self.work: Callable[[Worker], object] = Worker.count
        self.think_s = _THINK_S
        self._client = client
        self._ledger = ledger
        self._dice = random.Random(seed)
        self._elements = (f"{name}:{number}" for number in itertools.count())
        self._called_us = self._returned_us = 0

    def repeat(self, ended: threading.Event) -> None:
        with contextlib.closing(self._client):
            while not ended.wait(self._dice.uniform(0, 2 * self.think_s)):
                try:
                    self.work(self)
                    self.rounds += 1
                except Exception as error:
                    self._ledger.problems.append(f"{self.name}: {error!r:.300}")
                    ended.wait(0.5)

    def _send(self, method: Method, *requests: Request) -> Any:
        self._called_us = now_us()
        reply = self._client.send(method, *requests)
        self._returned_us = now_us()
        return reply

    def _call(self, *words: str | int) -> Any:
        return self._send("call", words)

    def _record(self, kind: str, key: str, arguments: Any, result: Any) -> None:
        """Add an operation with the times of the last request."""
        self._ledger.add(self.name, kind, key, value_of(arguments), self._called_us, Outcome.OK,
                         value_of(result), self._returned_us)  # fmt: skip

    def _counted(self, key: str, value: int) -> None:
        self._record("incrby", key, [1], value)
        self._ledger.received.append((key, value))

    def _read(self, kind: str, key: str) -> Any:
        reply = self._call(kind.upper(), key)
        self._record(kind, key, [], reply)
        return reply

    def prepare(self) -> None:
        """Create what the other workers need."""
        self._call("SCRIPT", "LOAD", _SCRIPT)
        reply = self._call("XGROUP", "CREATE", "stream", "group", 0, "MKSTREAM")
        self._record("xgroupcreate", "stream", [], reply)

    def finish(self) -> None:
        """Take what the other workers left, and read the counters."""
        while self.pop():
            pass
        while self.read_group():
            pass
        self._read("xlen", "stream")
        for key in COUNTERS:
            last = int(self._read("get", key) or 0)
            self._ledger.produced += [(key, value) for value in range(1, last + 1)]

    def count(self) -> None:
        self._counted("counter", self._call("INCR", "counter"))
        if self._dice.random() < 0.5:
            self._read("get", "counter")
        else:
            replies = self._send("multi", ("GET", "counter"), ("EXISTS", "counter"))
            self._record(
                "transaction", "counter", [("get", "counter"), ("exists", "counter")], replies
            )

    def script(self) -> None:
        words = self._dice.choice([("EVAL", _SCRIPT), ("EVALSHA", _SHA)])
        self._counted("scripted", self._call(*words, 1, "scripted"))

    def push(self) -> None:
        if self._read("llen", "queue") < _BACKLOG_MAX:
            element = next(self._elements)
            self._record("push", "queue", ["left", element], self._call("LPUSH", "queue", element))
            self._ledger.produced.append(("queue", element))

    def pop(self) -> bool:
        _, element = self._call("BRPOP", "queue", 1) or (None, None)
        self._record("pop", "queue", ["right", None], element)
        if element:
            self._ledger.received.append(("queue", element))
        return bool(element)

    def add(self) -> None:
        if self._read("xlen", "stream") < _BACKLOG_MAX and self._dice.random() < _ADD_SHARE:
            element = next(self._elements)
            number = _number_of(self._call("XADD", "stream", "*", "job", element))
            self._record("xadd", "stream", [number, element], f"{number}-0")
            self._ledger.produced.append(("stream", element))

    def read_group(self) -> bool:
        reply = self._call("XREADGROUP", "GROUP", "group", self.name, "COUNT", 1, "BLOCK", 1000,
                           "STREAMS", "stream", ">")  # fmt: skip
        if not reply:
            self._record("xreadgroup", "stream", [self.name], None)
            return False
        _, entry, _, element = _flattened(reply)
        number = _number_of(entry)
        self._record("xreadgroup", "stream", [self.name], [[number, element]])
        self._ledger.received.append(("stream", element))
        replies = self._send("multi", ("XACK", "stream", "group", entry), ("XDEL", "stream", entry))
        steps = [(kind, "stream", number) for kind in ("xack", "xdel")]
        self._record("transaction", "stream", steps, replies)
        return True

    def watch(self) -> None:
        if value := self._increment_watched("watched"):
            self._ledger.received.append(("watched", value))
        if not self._increment_watched(self.name):
            raise ClientError("EXEC was aborted, although nobody else writes its key")

    def _increment_watched(self, key: str) -> int | None:
        self._call("WATCH", key)
        before = self._read("get", key)
        value = int(before or 0) + 1
        if self._dice.random() < 0.5:
            replies = self._send("multi", ("SET", key, value))
        else:  # One by one, so that a fault can hit an open transaction.
            queued = [self._call("MULTI"), self._call("SET", key, value)]
            assert queued == ["OK", "QUEUED"], queued
            replies = self._call("EXEC")
        if replies is None:
            return None
        steps = [("check", key, before), ("set", key, str(value))]
        self._record("transaction", key, steps, [1, *replies])
        return value

    def pipeline(self) -> None:
        """Mix reads and writes of a list with a shared counter and a local command.

        Nobody else uses the list, so its requests count as a transaction, which fixes their order.
        """
        drawn = [self._draw() for _ in range(self._dice.choice(_PIPELINE_LENGTHS))]
        requests = [request for request, _ in drawn]
        place = self._dice.randrange(len(requests))
        requests.insert(place, ("INCR", "pipelined"))
        local = self._dice.randrange(len(requests))
        requests.insert(local, ("CLIENT", "GETNAME"))
        replies = self._send("pipeline", *requests)
        name = replies.pop(local)
        assert name == self._client.name, name
        self._counted("pipelined", replies.pop(place))
        self._record("transaction", self.name, [step for _, step in drawn], replies)

    def _draw(self) -> tuple[Request, tuple[Any, ...]]:
        """Return a request on the worker's own list, and its step in the model."""
        key, element = self.name, next(self._elements)
        push = "return redis.call('LPUSH', KEYS[1], ARGV[1])"
        return self._dice.choice([
            (("RPUSH", key, element), ("push", key, "right", element)),
            (("LPUSH", key, element), ("push", key, "left", element)),
            (("EVAL", push, 1, key, element), ("push", key, "left", element)),
            (("LRANGE", key, 0, -1), ("lrange", key, 0, -1)),
            (("LLEN", key), ("llen", key)),
            (("LPOP", key), ("pop", key, "left", None)),
            (("DEL", key), ("del", key)),
        ])  # fmt: skip


# These neither block nor watch, so callers may share a connection for them.
SHARING = (Worker.count, Worker.script, Worker.push, Worker.add, Worker.pipeline)
WORKS = (*SHARING, Worker.pop, Worker.read_group, Worker.watch)


def _number_of(entry: str) -> int:
    """Return an entry's id as the single number that the model uses."""
    milliseconds, sequence = map(int, entry.split("-"))
    return milliseconds << 20 | sequence


def _flattened(reply: Any) -> Iterator[Any]:
    """Yield the strings of a reply, whose nesting depends on the library and the protocol."""
    if isinstance(reply, str):
        yield reply
    else:
        for part in reply.items() if isinstance(reply, dict) else reply:
            yield from _flattened(part)
