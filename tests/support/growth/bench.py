"""One simulated node with its server, and the cost of a request to it."""

from __future__ import annotations

import re
import shlex
import tracemalloc
from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple

import hiredis

from raftkv.config.schema import Limits
from raftkv.kv.catalog.cluster_version import NEWEST
from tests.support.costs import seconds
from tests.support.server.harness import Client
from tests.support.server.simulated import Server
from tests.support.sim.healthy_cluster import healthy, leader_of

type Request = str | Sequence[bytes]
type Meter = Callable[[Callable[[], None]], float]

_LIMITS = Limits(wal_segment_bytes=1280 * 1024)
_STEP_MS = 1
# Simulated time after which a request counts as blocked.
_PATIENCE_MS = 20_000


class Measurement(NamedTuple):
    """The cost of a request, the size of its replies, and the error among them, if any."""

    cost: float
    reply_bytes: int
    error: str


def peak_bytes(work: Callable[[], None]) -> int:
    """Measure the most memory that `work` holds at once. A copy shows here even if C makes it."""
    tracemalloc.start()
    try:
        seconds(work)
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def words_of(request: Request) -> tuple[bytes, ...]:
    """Return the arguments of a request; a text is quoted as in a shell."""
    if not isinstance(request, str):
        return tuple(request)
    return tuple(map(str.encode, shlex.split(request) if "'" in request else request.split()))


def packed(requests: Iterable[Request]) -> bytes:
    return b"".join(hiredis.pack_command(words_of(one)) for one in requests)


def is_error(reply: object) -> bool:
    return type(reply) is str


class Bench:
    """A cluster of one, in which a request takes its whole path, including the dry run and the log.

    Attributes:
        operator: A connection for everything that is not measured.
    """

    def __init__(self) -> None:
        self._sim = healthy(0, size=1, check_hashes=False, limits=_LIMITS)
        node = leader_of(self._sim)
        self._sim.run_until(lambda: node.replica.store.cluster_version == NEWEST)
        # The simulator's checks would be measured too.
        self._sim.after_turn = lambda _: None
        self._server = Server(node)
        self.store = node.replica.store
        self.operator = self.connect()

    def connect(self) -> Client:
        return Client(self._server)

    def ask(self, *requests: Request, client: Client | None = None) -> list[Any]:
        """Return the replies to a pipeline, which may be errors."""
        client = client or self.operator
        self._serve(client, packed(requests))
        return client.replies()

    def load(self, *requests: Request, client: Client | None = None) -> list[Any]:
        """Like `ask`, for requests that must succeed."""
        replies = self.ask(*requests, client=client)
        assert not any(map(is_error, replies)), next(filter(is_error, replies))
        return replies

    def settle(self, duration_ms: int = 200) -> None:
        """Let the node finish what it does in the background."""
        self._sim.run(duration_ms)

    def measure(self, meter: Meter, client: Client, request: Request) -> Measurement:
        """Measure a request, from its first byte to the last of its replies."""
        data = packed([request])
        client.replies()
        # The cache of 512 compiled patterns would favor the smaller request.
        re.purge()
        cost = meter(lambda: self._serve(client, data))
        size = len(client.transport.written)
        return Measurement(cost, size, next(filter(is_error, client.replies()), ""))

    def _serve(self, client: Client, data: bytes) -> None:
        pipeline = client.connection.pipeline
        if data:
            client.send(data)
        for _ in range(_PATIENCE_MS // _STEP_MS):
            if client.transport.closed or (pipeline.is_idle and client.transport.reading):
                break
            self._sim.run(_STEP_MS)
        failures = [one for one in self._server.observer.events if one[0].endswith("_failed")]
        self._server.observer.events.clear()
        assert not failures, failures
