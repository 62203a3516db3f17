"""Blocked workers and open transactions that record each closed connection, and never resend."""

from __future__ import annotations

import itertools
import threading
import time
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any

from tests.support.chaos.retries import ask_leader
from tests.support.cluster.processes import WAIT_S, RealCluster
from tests.support.cluster.wire import Wire, encode
from tests.support.threads import Threads

_PAUSE_S = 0.05


class StrictClients(Threads):
    """Threads that run within a `with` block. After a closed connection, each opens another.

    Attributes:
        closed: How often each kind of client was closed.
    """

    def __init__(self, cluster: RealCluster, address: str) -> None:
        self._cluster, self._address = cluster, address
        self.closed: Counter[str] = Counter()
        self._flaws: list[str] = []
        self._numbers = itertools.count()
        self._pushed: list[int] = []
        self._popped: list[int] = []
        self._commits = 0
        self._lock = threading.Lock()
        steps = [self._push] * 2 + [self._pop] * 6 + [self._transact] * 2
        self._steps = [0] * len(steps)
        super().__init__([partial(self._repeat, *one) for one in enumerate(steps)], 2 * WAIT_S)

    def _repeat(self, index: int, step: Callable[[Wire], None]) -> None:
        while not self.ended.is_set():
            try:
                with Wire(self._address, timeout_s=2 * WAIT_S) as wire:
                    assert wire.call("AUTH", "app", "APP_PASSWORD") == b"OK"
                    while not self.ended.is_set():
                        step(wire)
                        self._steps[index] += 1
            except ConnectionError as error:
                if not isinstance(error, ConnectionRefusedError):
                    with self._lock:
                        self.closed[step.__name__.strip("_")] += 1
                time.sleep(10 * _PAUSE_S)
            except Exception as error:
                self._flaws.append(f"{step.__name__}: {error!r}")
                return

    def _push(self, wire: Wire) -> None:
        numbers = [next(self._numbers) for _ in range(3)]
        keys = ("strict:all", "strict:jobs")
        wire.send(b"".join(encode("RPUSH", key, one) for one in numbers for key in keys))
        for number in numbers:
            assert [type(wire.read()) for _ in keys] == [int, int]
            self._pushed.append(number)
        time.sleep(_PAUSE_S)

    def _pop(self, wire: Wire) -> None:
        if reply := wire.call("BLPOP", "strict:jobs", 5):
            self._popped.append(int(reply[1]))

    def _transact(self, wire: Wire) -> None:
        assert wire.call("WATCH", "strict:n") == b"OK"
        value = int(wire.call("GET", "strict:n") or 0)
        assert wire.call("MULTI") == b"OK"
        assert wire.call("SET", "strict:n", value + 1) == b"QUEUED"
        assert wire.call("INCR", "strict:commits") == b"QUEUED"
        time.sleep(5 * _PAUSE_S)
        if (reply := wire.call("EXEC")) is not None:
            assert reply == [b"OK", value + 1]
            with self._lock:
                self._commits += 1

    def wait_for_progress(self) -> None:
        """Wait until each client has finished a step that began after now."""
        goals = [count + 2 for count in self._steps]
        self._cluster.wait_until(
            lambda: self._flaws or all(map(int.__ge__, self._steps, goals, strict=False)),
            "all clients go on",
        )
        assert not self._flaws, self._flaws

    def judge(self) -> str:
        """After the block: only a closed connection may lose a reply, and nothing may repeat."""
        requests = [("LRANGE", f"strict:{name}", "0", "-1") for name in ("all", "jobs")]
        replies: list[Any] = ask_leader(self._cluster, [*requests, ("GET", "strict:commits")])
        written, waiting = ([*map(int, one)] for one in replies[:2])
        taken = self._popped + waiting
        repeated = sum(len(one) - len(set(one)) for one in (written, taken))
        lost = len(set(self._pushed) - set(written))
        undelivered = len(set(self._pushed) - set(taken))
        unanswered = int(replies[2]) - self._commits
        summary = (
            f"{self.closed.total()} closed connections; of {len(self._pushed)} pushes, "
            f"{lost} lost, {repeated} repeated, {undelivered} popped without a reply; "
            f"{self._commits} transactions, {unanswered} more without a reply"
        )
        assert not any((self._flaws, repeated, lost)), f"{summary}; {self._flaws}"
        assert undelivered <= self.closed["pop"], summary
        assert 0 <= unanswered <= self.closed["transact"], summary
        return summary
