"""The workloads of `tests.tools.bench.harness.comparison`, which run for a time, not a count."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import batched, chain
from pathlib import Path

from tests.support.cluster.wire import encode, split_address
from tests.support.programs import has_node_package, node_path
from tests.tools.bench.harness.cost_workloads import RANDOM, RATE_LIMITER, VALUE, Request, Timing
from tests.tools.bench.harness.loads import TIMEOUT_S, run_program
from tests.tools.bench.harness.rivals import Rival

KEYS = 20_000
LARGE = 200_000
_ENDLESS = 10**12


@dataclass(frozen=True)
class Clients:
    """Clients that each send `requests` at once, and again when they have all replies.

    Attributes:
        writes: Whether a replicated Valkey is then asked to wait for a replica.
        listens: They send only once, and read whatever comes.
    """

    count: int
    requests: Sequence[Request]
    writes: bool = False
    listens: bool = False


def _writers(count: int, *requests: Request) -> Clients:
    return Clients(count, requests, writes=True)


def _readers(count: int, *requests: Request) -> Clients:
    return Clients(count, requests)


@dataclass(frozen=True)
class Load:
    """One row of a comparison.

    Attributes:
        measured: The clients whose exchanges are counted.
        beside: Other clients, which run meanwhile.
        data: Returns the requests that fill an empty server.
        keys: The bound of the random numbers in the requests.
        operations: How many operations one exchange counts as.
        setting: The arguments of a `CONFIG SET` for raftkv.
    """

    name: str
    measured: Clients
    beside: Clients | None = None
    data: Callable[[], Iterable[Request]] = tuple
    keys: int = KEYS
    operations: int = 1
    setting: Request = ()

    def missing(self) -> str:
        """Return why it cannot run on this machine, if there is a reason."""
        return ""

    def run(
        self, server: Rival, confirmation: Sequence[Request], seconds: float, directory: Path
    ) -> tuple[Timing, int]:
        """Return the timing, and the number of operations with those of the warm-up."""

        def command(clients: Clients, seconds: float, file: Path) -> list[str]:
            requests = [*clients.requests, *(confirmation if clients.writes else ())]
            file.write_bytes(b"".join(encode(*request) for request in requests))
            numbers = (
                split_address(server.address)[1], clients.count,
                _ENDLESS if clients.listens else len(requests), self.keys,
                server.latencies.round_trip_us * server.is_remote, round(seconds * 1000),
            )  # fmt: skip
            return [server.latencies.programs.clients, *map(str, numbers), str(file)]

        with contextlib.ExitStack() as stack:
            if self.beside:
                stack.enter_context(
                    _meanwhile(command(self.beside, TIMEOUT_S, directory / "beside"))
                )
            return self._result(
                run_program(command(self.measured, seconds, directory / "measured"))
            )

    def _result(self, output: str) -> tuple[Timing, int]:
        rate, p50_ms, p99_ms, count = map(float, output.splitlines()[-1].split())
        return Timing(rate * self.operations, p50_ms, p99_ms), int(count) * self.operations


@contextlib.contextmanager
def _meanwhile(command: list[str]) -> Iterator[None]:
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout is not None
            process.stdout.readline()
            yield
            if process.poll() is not None:
                raise RuntimeError("the clients beside the measured ones have failed")
        finally:
            process.kill()


class BullMq(Load):
    """Jobs of BullMQ, which waits for no replica. Its few connections pass through the relay."""

    def missing(self) -> str:
        return "" if has_node_package("bullmq") else "NODE_MODULES_OF_TESTS has no bullmq"

    def run(
        self, server: Rival, confirmation: Sequence[Request], seconds: float, directory: Path
    ) -> tuple[Timing, int]:
        _, port = split_address(server.relay.addresses.get(server.address, server.address))
        words = [Path(__file__).with_name("bullmq_flow.js"), port, self.measured.count]
        command = ["node", *map(str, words), str(seconds * 1000)]
        return self._result(run_program(command, environment=os.environ | node_path()))


def _filled(head: Request, count: int, item: Callable[[int], Request]) -> Iterator[Request]:
    """Yield the requests that begin with `head`, and have `count` items between them."""
    for numbers in batched(range(count), 1000, strict=False):
        yield (*head, *chain.from_iterable(map(item, numbers)))


def _strings() -> Iterable[Request]:
    return _filled(("MSET",), KEYS, lambda number: (f"key:{number:012}", VALUE))


def _blobs(size: int) -> Callable[[], Iterable[Request]]:
    return lambda: (("SET", f"key:{number:012}", "x" * size) for number in range(10))


def _hash(fields: int) -> Callable[[], Iterable[Request]]:
    return lambda: _filled(("HSET", "hash"), fields, lambda number: (f"{number:012}", VALUE[:20]))


def _ranks() -> Iterable[Request]:
    return _filled(("ZADD", "ranks"), LARGE, lambda number: (number, f"m{number:012}"))


def _stream() -> Iterable[Request]:
    return [("XGROUP", "CREATE", "stream", "group", "$", "MKSTREAM")]


def _documents(items: int) -> Callable[[], Iterable[Request]]:
    rows = [{"id": number, "text": "t" * 30, "tags": ["a", "b"]} for number in range(items)]
    text = json.dumps({"items": rows})
    return lambda: (("JSON.SET", f"key:{number:012}", "$", text) for number in range(100))


def _products() -> Iterator[Request]:
    schema = ("title", "TEXT", "shop", "TAG", "price", "NUMERIC")
    yield ("FT.CREATE", "products", "PREFIX", 1, "product:", "SCHEMA", *schema)
    for number in range(5000):
        fields = ("title", f"w{number % 100:012} thing", "shop", f"{number % 100:012}")
        yield ("HSET", f"product:{number}", *fields, "price", number)


_SET = ("SET", f"key:{RANDOM}", VALUE)
_GET = ("GET", f"key:{RANDOM}")
_LIMIT = ("EVAL", RATE_LIMITER, 1, f"hits:{RANDOM}", 600)
_MULTI = (("MULTI",), ("INCR", f"count:{RANDOM}"), _SET, ("HSET", f"user:{RANDOM}", "data", VALUE),
          ("EXEC",))  # fmt: skip
_XADD = ("XADD", "stream", "MAXLEN", "~", 10_000, "*", "data", VALUE)
_XREADGROUP = (
    "XREADGROUP",
    "GROUP",
    "group",
    "me",
    "COUNT",
    100,
    "NOACK",
    "STREAMS",
    "stream",
    ">",
)
_JSON_PATH = ("JSON.SET", f"key:{RANDOM}", "$.items[3].id", f"1{RANDOM}")
_PUBLISHERS = _writers(5, ("PUBLISH", "news", VALUE))
_SUBSCRIBERS = Clients(200, [("SUBSCRIBE", "news")], listens=True)

COMMON: tuple[Load, ...] = (
    Load("GET, 1 client", _readers(1, _GET), data=_strings),
    Load("GET, 50 clients", _readers(50, _GET), data=_strings),
    Load("GET, 500 clients", _readers(500, _GET), data=_strings),
    Load("GET, pipelines of 16", _readers(50, *[_GET] * 16), data=_strings, operations=16),
    Load("GET, 5 clients beside 5 writers", _readers(5, _GET), _writers(5, _SET), _strings),
    Load("SET, 1 client", _writers(1, _SET), data=_strings),
    Load("SET, 5 clients", _writers(5, _SET), data=_strings),
    Load("SET, 50 clients", _writers(50, _SET), data=_strings),
    Load("SET, 500 clients", _writers(500, _SET), data=_strings),
    Load("SET, pipelines of 16", _writers(50, *[_SET] * 16), data=_strings, operations=16),
    Load("MULTI of 3", _writers(50, *_MULTI), data=_strings),
    Load("Lua rate limiter", _writers(50, _LIMIT), data=_strings),
    Load("queue with BRPOP", _writers(10, ("LPUSH", "queue", VALUE)),
         _writers(40, ("BRPOP", "queue", 60)), _strings),
    BullMq("BullMQ jobs", Clients(50, ()), data=_strings),
)  # fmt: skip
FEATURES: tuple[Load, ...] = (
    Load("SET of 100 kB", _writers(10, ("SET", f"key:{RANDOM}", "x" * 100_000)), keys=10),
    Load("GET of 100 kB", _readers(10, _GET), data=_blobs(100_000), keys=10),
    Load("SET of 5 MB", _writers(1, ("SET", f"key:{RANDOM}", "x" * 5_000_000)), keys=10),
    Load("GET of 5 MB", _readers(1, _GET), data=_blobs(5_000_000), keys=10),
    Load("MGET of 100", _readers(10, ("MGET", *[f"key:{RANDOM}"] * 100)), data=_strings),
    Load("SCAN of 10", _readers(10, ("SCAN", 0)), data=_strings),
    Load("SCAN of 1,000", _readers(10, ("SCAN", 0, "COUNT", 1000)), data=_strings),
    Load("HGETALL of 10", _readers(10, ("HGETALL", "hash")), data=_hash(10)),
    Load("HGETALL of 1,000", _readers(10, ("HGETALL", "hash")), data=_hash(1000)),
    Load("HSET in 100,000", _writers(50, ("HSET", "hash", RANDOM, RANDOM)), data=_hash(100_000),
         keys=100_000),
    Load("ZADD in 200,000", _writers(50, ("ZADD", "ranks", RANDOM, f"m{RANDOM}")), data=_ranks,
         keys=LARGE),
    Load("ZADD of 100 in 200,000", _writers(10, ("ZADD", "ranks", *[RANDOM, f"m{RANDOM}"] * 100)),
         data=_ranks, keys=LARGE),
    Load("ZRANGE of 10", _readers(10, ("ZRANGE", "ranks", RANDOM, "+inf", "BYSCORE", "LIMIT", 0, 10,
                                       "WITHSCORES")), data=_ranks, keys=LARGE // 2),
    Load("ZRANGE of 1,000", _readers(10, ("ZRANGE", "ranks", 5000, 5999, "WITHSCORES")),
         data=_ranks),
    Load("XADD", _writers(50, _XADD), data=_stream),
    Load("100 XADD and XREADGROUP", _writers(10, *[_XADD] * 100, _XREADGROUP), data=_stream),
    Load("XRANGE of 1,000", _readers(10, ("XRANGE", "stream", "-", "+", "COUNT", 1000)),
         data=lambda: [_XADD] * 1000),
    Load("PUBLISH to 200", _PUBLISHERS, _SUBSCRIBERS, setting=("durable-pubsub", "no")),
    Load("durable PUBLISH to 200", _PUBLISHERS, _SUBSCRIBERS, setting=("durable-pubsub", "yes")),
    Load("JSON.SET of a path in 1 kB", _writers(10, _JSON_PATH), data=_documents(15), keys=100),
    Load("JSON.SET of a path in 100 kB", _writers(10, _JSON_PATH), data=_documents(1500), keys=100),
    Load("FT.SEARCH for a word", _readers(10, ("FT.SEARCH", "products", f"w{RANDOM}")),
         data=_products, keys=100),
    Load("FT.SEARCH for a tag and a range",
         _readers(10, ("FT.SEARCH", "products", f"@shop:{{{RANDOM}}} @price:[0 2500]")),
         data=_products, keys=100),
)  # fmt: skip
