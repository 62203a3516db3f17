"""The workloads and data shapes of `tests.tools.bench.costs`.

Every server gets the same number of requests, so their collections have the same sizes.
"""

from __future__ import annotations

import abc
import contextlib
import json
import os
import selectors
import ssl
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import cycle, islice
from pathlib import Path
from typing import Any, ClassVar

from tests.support.cluster.wire import Wire, access_of, encode, url_of
from tests.support.programs import has_node_package, node_path
from tests.support.repo import ROOT
from tests.tools.bench.harness.loads import KEYS, TIMEOUT_S, VALUE_BYTES, run_program

Request = tuple[str | bytes | int, ...]

RANDOM = "__rand_int__"  # redis-benchmark replaces it with a number below KEYS
OWN = "__own__"  # replaced with `Work.key_suffix`
VALUE = "v" * VALUE_BYTES
# 1 kB with 30 values.
DOCUMENT = json.dumps(
    {"count": 1, "tags": ["a", "b"], "items": [{"id": 1, "price": 2.5, "text": "t" * 75}] * 9}
)
FILL_DEPTH = 500
BITMAP_BITS = 8_000_000
RATE_LIMITER = """
local hits = redis.call('INCR', KEYS[1])
if hits == 1 then redis.call('EXPIRE', KEYS[1], ARGV[1]) end
return hits"""
SLIDING_WINDOW = """
local now, window, limit = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])
redis.call('ZREMRANGEBYSCORE', KEYS[1], '-inf', now - window)
local hits = redis.call('ZCARD', KEYS[1])
if hits >= limit then return {0, 0} end
redis.call('ZADD', KEYS[1], now, 'request:' .. ARGV[1])
redis.call('EXPIRE', KEYS[1], window)
return {1, limit - hits - 1}"""
WINDOWS = tuple(f"window:{number}" for number in range(100))


@dataclass(frozen=True)
class Timing:
    """Operations per second, and latencies in milliseconds."""

    rate: float
    p50_ms: float
    p99_ms: float

    @classmethod
    def of(cls, latencies_s: Sequence[float], seconds: float) -> Timing:
        slow = sorted(latencies_s)[len(latencies_s) * 99 // 100]
        return cls(len(latencies_s) / seconds, statistics.median(latencies_s) * 1e3, slow * 1e3)


@dataclass(frozen=True, kw_only=True)
class Work(abc.ABC):
    """One row of the table.

    Attributes:
        count: Operations per round.
        via_follower: Send to a follower, if the server has one.
        etcd: The operation of the load program for etcd that does the same, if any.
        key_suffix: Keeps the growing keys apart, if one cluster is measured in several ways.
        speaks_tls: Whether its clients use TLS at an address that asks for it.
    """

    speaks_tls: ClassVar[bool] = True

    name: str
    count: int
    clients: int = 50
    via_follower: bool = False
    etcd: str = ""
    key_suffix: str = ""

    def missing(self) -> str:
        """Return why it cannot run on this machine, if there is a reason."""
        return ""

    @abc.abstractmethod
    def prepared(
        self, address: str, count: int
    ) -> contextlib.AbstractContextManager[Callable[[], Timing]]:
        """Do what is not to be measured, and provide the function that is.

        The workloads of `MAIN` spread their clients over several addresses, given with commas.
        """


def checked(replies: list[Any]) -> list[Any]:
    """Return the replies, or raise the first error among them."""
    for reply in replies:
        if isinstance(reply, Exception):
            raise RuntimeError(reply)
    return replies


@dataclass(frozen=True, kw_only=True)
class Command(Work):
    """One command, sent by redis-benchmark.

    Attributes:
        setup: Sent first. Its reply replaces `None` in `words`.
        options: Further options of redis-benchmark.
    """

    speaks_tls = False

    words: tuple[str | int | None, ...]
    pipeline: int = 1
    options: tuple[str, ...] = ()
    setup: Request = ("PING",)

    @contextlib.contextmanager
    def prepared(self, address: str, count: int) -> Iterator[Callable[[], Timing]]:
        with Wire(_each_of(address)[0]) as wire:
            (reply,) = checked([wire.call(*self.setup)])
        words = [reply.decode() if word is None else str(word) for word in self.words]
        words = [word.replace(OWN, self.key_suffix) for word in words]
        arguments = ["-P", str(self.pipeline), *self.options, *words]
        yield lambda: _redis_benchmark(address, count, self.clients, arguments)


def _each_of(addresses: str) -> list[str]:
    """Split addresses at their commas; a single one keeps its login."""
    return addresses.split(",") if "," in addresses else [addresses]


def _redis_benchmark(addresses: str, count: int, clients: int, arguments: list[str]) -> Timing:
    """Run one program for each address, all at once; return the latencies of the slowest."""
    shares = len(_each_of(addresses))
    if access := access_of(addresses):
        arguments = ["--user", access.user, "-a", access.password, *arguments]

    def run(address: str) -> tuple[float, float, float]:
        host, _, port = address.rpartition(":")
        output = run_program([
            "redis-benchmark", "-h", host, "-p", port, "--csv", "-n", str(count // shares),
            "-c", str(clients // shares), "-r", str(KEYS), *arguments,
        ])  # fmt: skip
        rate, _, _, p50, _, p99, _ = output.strip().replace('"', "").split(",")[-7:]
        # The program counts whole milliseconds, and prints `inf` for a run of less than one.
        return min(float(rate) * shares, count * 1000), float(p50), float(p99)

    with ThreadPoolExecutor(shares) as pool:
        return Timing(*min(pool.map(run, _each_of(addresses))))


@dataclass(frozen=True, kw_only=True)
class Queue(Work):
    """An item that is pushed and popped. Most clients are workers, so that their pops block."""

    speaks_tls = False

    producers: int = 10

    @contextlib.contextmanager
    def prepared(self, address: str, count: int) -> Iterator[Callable[[], Timing]]:
        def run() -> Timing:
            with ThreadPoolExecutor(1) as pool:
                push, pop = ["LPUSH", "queue", VALUE], ["BRPOP", "queue", "60"]
                pushes = pool.submit(_redis_benchmark, address, count, self.producers, push)
                timing = _redis_benchmark(address, count, self.clients - self.producers, pop)
                pushes.result()
            return timing

        yield run


@dataclass(frozen=True, kw_only=True)
class Exchange(Work):
    """Requests that all clients send in lockstep, on connections opened beforehand."""

    requests: Callable[[int], list[Request]]
    tls: ssl.SSLContext | None = None
    setup: Request = ("PING",)

    @contextlib.contextmanager
    def prepared(self, address: str, count: int) -> Iterator[Callable[[], Timing]]:
        def run() -> Timing:
            latencies = []
            started = time.perf_counter()
            for first in range(0, count, self.clients):
                batches = [self.requests(first + place) for place in range(self.clients)]
                sent = time.perf_counter()
                for wire, batch in zip(wires, batches, strict=True):
                    wire.send(b"".join(encode(*request) for request in batch))
                for wire, batch in zip(wires, batches, strict=True):
                    checked([wire.read() for _ in batch])
                    latencies.append(time.perf_counter() - sent)
            return Timing.of(latencies, time.perf_counter() - started)

        with contextlib.ExitStack() as stack:
            addresses = islice(cycle(_each_of(address)), self.clients)
            wires = [stack.enter_context(Wire(one, self.tls)) for one in addresses]
            checked([wires[0].call(*self.setup)])
            yield run


@dataclass(frozen=True, kw_only=True)
class Steady(Work):
    """Clients that each send their next request as soon as they have a reply.

    Unlike with redis-benchmark, their handshakes and logins are not measured.
    """

    request: Callable[[int], Request]

    @contextlib.contextmanager
    def prepared(self, address: str, count: int) -> Iterator[Callable[[], Timing]]:
        requests = [encode(*self.request(number)) for number in range(count)]

        def run(count: int = count) -> Timing:
            latencies, sent, unsent = [], {}, iter(requests[:count])

            def send(wire: Wire) -> None:
                if request := next(unsent, None):
                    sent[wire] = time.perf_counter()
                    wire.send(request)

            started = time.perf_counter()
            for wire in wires:
                send(wire)
            while sent:
                if not (ready := selector.select(TIMEOUT_S)):
                    raise RuntimeError(f"{self.name} gets no reply")
                for key, _ in ready:
                    checked([key.data.read()])
                    latencies.append(time.perf_counter() - sent.pop(key.data))
                    send(key.data)
            return Timing.of(latencies, time.perf_counter() - started)

        with contextlib.ExitStack() as stack:
            selector = stack.enter_context(selectors.DefaultSelector())
            wires = [stack.enter_context(Wire(address)) for _ in range(self.clients)]
            for wire in wires:
                selector.register(wire.socket, selectors.EVENT_READ, wire)
            run(self.clients)  # A gateway may open a session for a client's first write.
            yield run


@dataclass(frozen=True, kw_only=True)
class Dialogue(Work):
    """One client, which awaits each reply. All requests for a number count as one operation."""

    requests: Callable[[int], list[Request]]
    clients: int = 1

    @contextlib.contextmanager
    def prepared(self, address: str, count: int) -> Iterator[Callable[[], Timing]]:
        def run(count: int = count) -> Timing:
            latencies = []
            for requests in map(self.requests, range(count)):
                started = time.perf_counter()
                checked([wire.call(*request) for request in requests])
                latencies.append(time.perf_counter() - started)
            return Timing.of(latencies, sum(latencies))

        with Wire(address) as wire:
            run(1)  # A gateway may open a session for a client's first write.
            yield run


@dataclass(frozen=True, kw_only=True)
class Connect(Work):
    """A new connection for one request, after the login if the address has one."""

    request: Request = ("PING",)
    clients: int = 1
    tls: ssl.SSLContext | None = None

    @contextlib.contextmanager
    def prepared(self, address: str, count: int) -> Iterator[Callable[[], Timing]]:
        def run() -> Timing:
            latencies = []
            for _ in range(count):
                started = time.perf_counter()
                with Wire(address, self.tls) as wire:
                    checked([wire.call(*self.request)])
                latencies.append(time.perf_counter() - started)
            return Timing.of(latencies, sum(latencies))

        yield run


@dataclass(frozen=True, kw_only=True)
class Job(Work):
    """A job of a real queue library, from enqueueing to its result; `clients` run at once."""

    speaks_tls = False

    library: str
    clients: int = 1

    def missing(self) -> str:
        if self.library == "bullmq":
            return "" if has_node_package("bullmq") else "NODE_MODULES_OF_TESTS has no bullmq"
        found = subprocess.run(
            [_python_of_apps(), "-c", f"import {self.library}"], capture_output=True, check=False
        )
        return f"PYTHON_OF_APPS has no {self.library}" if found.returncode else ""

    @contextlib.contextmanager
    def prepared(self, address: str, count: int) -> Iterator[Callable[[], Timing]]:
        if self.library == "bullmq":
            program = ["node", str(Path(__file__).with_name("bullmq_jobs.js")), str(self.clients)]
        else:
            program = [_python_of_apps(), "-m", f"{__package__}.python_jobs", self.library]

        def run() -> Timing:
            output, errors = process.communicate("go\n", timeout=TIMEOUT_S)
            if process.returncode:
                raise RuntimeError(f"{self.name} failed: {errors[-1500:]}")
            latencies = json.loads(output)
            return Timing.of(latencies, sum(latencies) / self.clients)

        with subprocess.Popen(
            [*program, url_of(address), str(count)], cwd=ROOT, env=os.environ | node_path(),
            text=True, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE,
        ) as process:  # fmt: skip
            try:
                assert process.stdout is not None
                process.stdout.readline()
                yield run
            finally:
                process.kill()


def _python_of_apps() -> str:
    return os.environ.get("PYTHON_OF_APPS", sys.executable)


def _text(size: int) -> str:
    return os.urandom(size // 2).hex()


def _store_session(number: int) -> list[Request]:
    key = f"session:{number}"
    return [
        ("MULTI",), ("HSET", key, "user", number, "data", VALUE), ("EXPIRE", key, 3600),
        ("ZADD", "last-seen", number, key), ("EXEC",),
    ]  # fmt: skip


def _set(number: int) -> Request:
    return ("SET", f"key:{number:012}", VALUE)


def _get(number: int) -> Request:
    return ("GET", f"key:{number:012}")


def _web_request(number: int) -> list[Request]:
    return [*map(_get, range(number, number + 5)), _set(number)]


def _set_or_script(number: int) -> list[Request]:
    if number % 10:
        return [_set(number)]
    return [("EVAL", RATE_LIMITER, 1, f"hits:{number}", 3600)]


def _slide_window(number: int) -> list[Request]:
    """The request's number is its time, so a window has ten members at any rate."""
    key = WINDOWS[number % len(WINDOWS)]
    return [("EVAL", SLIDING_WINDOW, 1, key, number, 10 * len(WINDOWS), 20)]


_SET = ("SET", f"key:{RANDOM}", VALUE)
_GET = ("GET", f"key:{RANDOM}")
_INCR = ("INCR", f"counter:{RANDOM}")

WORKS: tuple[Work, ...] = (
    Command(name="SET, 1 client", count=1_000, words=_SET, clients=1, etcd="put"),
    Command(name="GET, 1 client", count=2_000, words=_GET, clients=1, etcd="range"),
    Command(name="INCR, 1 client", count=1_000, words=_INCR, clients=1),
    Command(name="SET", count=15_000, words=_SET, etcd="put"),
    Command(name="GET", count=40_000, words=_GET, etcd="range"),
    Command(name="SET, pipeline 16", count=80_000, words=_SET, pipeline=16),
    Command(name="GET, pipeline 16", count=240_000, words=_GET, pipeline=16),
    Command(name="SET, 500 clients", count=15_000, words=_SET, clients=500),
    Command(name="SET of 100 kB", count=500, words=("SET", "blob:1", VALUE * 1000)),
    Command(name="SET of 1 kB", count=10_000, words=("SET", "text", DOCUMENT)),
    Command(name="JSON.SET of 1 kB", count=10_000, words=("JSON.SET", "json", "$", DOCUMENT)),
    Command(name="GET of 1 kB", count=20_000, words=("GET", "text"),
            setup=("SET", "text", DOCUMENT)),
    Command(name="JSON.GET of 1 kB", count=20_000, words=("JSON.GET", "json", "$"),
            setup=("JSON.SET", "json", "$", DOCUMENT)),
    Command(name="JSON.NUMINCRBY in 1 kB", count=3_000, setup=("JSON.SET", "json", "$", DOCUMENT),
            words=("JSON.NUMINCRBY", "json", "$.count", 1)),
    Command(name="INCR", count=10_000, words=_INCR),
    Command(name="INCR through a follower", count=10_000, words=_INCR, via_follower=True),
    Command(name="SET with EX", count=10_000, words=("SET", f"cache:{RANDOM}", VALUE, "EX", 3600)),
    Command(name="PUBLISH", count=15_000, words=("PUBLISH", "news", VALUE)),
    Command(name="PUBLISH, pipeline 16", count=80_000, words=("PUBLISH", "news", VALUE),
            pipeline=16),
    Command(name="HSET", count=10_000, words=("HSET", f"hash{OWN}", RANDOM, VALUE)),
    Command(name="LPUSH", count=10_000, words=("LPUSH", f"list{OWN}", VALUE)),
    Command(name="LRANGE of 100", count=5_000, words=("LRANGE", "page", 0, 99),
            setup=("RPUSH", "page", *[VALUE] * 100)),
    Command(name="ZADD", count=10_000, words=("ZADD", f"ranks{OWN}", RANDOM, f"member:{RANDOM}")),
    Command(name="XADD", count=10_000, words=("XADD", f"stream{OWN}", "*", "field", VALUE)),
    Command(name="Lua rate limiter", count=5_000, setup=("SCRIPT", "LOAD", RATE_LIMITER),
            words=("EVALSHA", None, 1, f"hits:{RANDOM}{OWN}", 3600)),
    Exchange(name="Lua sliding-window limiter", count=4_000, requests=_slide_window,
             setup=("DEL", *WINDOWS)),
    Connect(name="new connection", count=200),
    Exchange(name="GET in lockstep", count=20_000, requests=lambda number: [_get(number)]),
    Exchange(name="SET in lockstep", count=10_000, requests=lambda number: [_set(number)]),
    Exchange(name="SET in lockstep with 10 % scripts", count=10_000, requests=_set_or_script),
    Queue(name="queue with BRPOP", count=3_000),
    Exchange(name="MULTI of 3", count=3_000, requests=_store_session),
    Exchange(name="MULTI of 3, 10 clients", count=2_000, clients=10, requests=_store_session),
    Exchange(name="SETBIT in 1 MB, 10 clients", count=2_000, clients=10,
             requests=lambda number: [("SETBIT", "bits", number * 997 % BITMAP_BITS, 1)],
             setup=("SET", "bits", bytes(BITMAP_BITS // 8))),
    Job(name="RQ job", count=40, library="rq"),
    Job(name="Celery task", count=100, library="celery"),
    Job(name="BullMQ job", count=150, library="bullmq"),
    Job(name="BullMQ job, 50 at once", count=1_000, library="bullmq", clients=50),
)  # fmt: skip
# The workloads whose geometric mean sums up a comparison.
CORE = (
    "SET, 1 client", "GET, 1 client", "SET", "GET", "SET, pipeline 16", "GET, pipeline 16",
    "HSET", "ZADD", "Lua rate limiter",
)  # fmt: skip
# These also run through five gateways.
MAIN = ("SET", "GET", "Lua rate limiter", "MULTI of 3", "queue with BRPOP")
JOBS = tuple(work.name for work in WORKS if isinstance(work, Job))
GROUPS = {"core": CORE, "main": MAIN, "jobs": JOBS}
# The workloads of the part `deployed`.
DEPLOYED: tuple[Work, ...] = (
    Connect(name="connect, AUTH, GET, close", count=200, request=_get(0)),
    Steady(name="SET, clients in Python", count=15_000, request=_set),
    Steady(name="GET, 1 client", count=2_000, clients=1, request=_get),
    Steady(name="SET, 1 client", count=500, clients=1, request=_set),
    Dialogue(name="web request", count=300, requests=_web_request),
    *(work for work in WORKS if work.name in (*MAIN, *JOBS)),
)


@dataclass(frozen=True)
class Shape:
    """A kind of data, and the requests that store one more of it, given an unused key."""

    name: str
    count: int
    requests: Callable[[str], list[Request]]

    def batches(self, count: int, start: int = 0) -> Iterator[list[Request]]:
        """Yield the requests for `count` items from number `start` on, `FILL_DEPTH` at a time."""
        for first in range(start, start + count, FILL_DEPTH):
            numbers = range(first, min(first + FILL_DEPTH, start + count))
            yield [request for number in numbers for request in self.requests(f"key:{number:012}")]


def _members() -> list[str]:
    return [_text(10) for _ in range(10)]


def _pairs(prefix: str) -> list[str]:
    """Return ten members, each after a field or score that begins with `prefix`."""
    return [word for place, one in enumerate(_members()) for word in (f"{prefix}{place}", one)]


_SCORE = "170000000000"  # with one more digit, a time in milliseconds

SHAPES = (
    Shape("string of 100 B with TTL", 100_000,
          lambda key: [("SET", key, _text(100), "EX", 86_400)]),
    Shape("string of 1 kB", 30_000, lambda key: [("SET", key, DOCUMENT.replace(" ", ""))]),
    Shape("JSON of 1 kB", 30_000, lambda key: [("JSON.SET", key, "$", DOCUMENT)]),
    Shape("hash of 10 fields of 10 B", 50_000, lambda key: [("HSET", key, *_pairs("field"))]),
    Shape("list of 10 elements of 10 B", 50_000, lambda key: [("RPUSH", key, *_members())]),
    Shape("set of 10 members of 10 B", 50_000, lambda key: [("SADD", key, *_members())]),
    Shape("sorted set of 10 members of 10 B", 50_000, lambda key: [("ZADD", key, *_pairs(_SCORE))]),
    Shape("sorted set of 10 members of 10 B with TTL", 50_000,
          lambda key: [("ZADD", key, *_pairs(_SCORE)), ("EXPIRE", key, 86_400)]),
    Shape("stream entry of 2 fields", 100_000,
          lambda _: [("XADD", "stream", "*", "kind", "click", "data", _text(20))]),
)  # fmt: skip
