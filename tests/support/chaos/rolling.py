"""The rolling restart of docs/runbooks/restart.md, and the data and the load that test it."""

from __future__ import annotations

import contextlib
import random
import time
from collections.abc import Callable, Iterator
from functools import partial
from itertools import pairwise
from typing import NamedTuple

from raftkv import Client
from tests.support.chaos.retries import ask_leader
from tests.support.cluster.processes import ClusterNode, RealCluster
from tests.support.cluster.production import ProductionCluster
from tests.support.cluster.wire import call
from tests.support.threads import Threads

# Enough to stop or load a store of gigabytes.
PATIENCE_S = 600.0
_VALUE_BYTES = 1000
_KEYS_A_REQUEST = 250
_KEYS_A_STEP = 20_000
_SET_MEMBERS = 5000
# Of all callers together; it lets pauses be measured to a few milliseconds.
_WRITES_PER_S = 500
_RESUME_LIMIT_S = 120.0


def fill_store(cluster: ProductionCluster, megabytes: int, dice: random.Random) -> None:
    """Write incompressible values, while the links are at full speed."""
    profile = cluster.profile
    if profile.is_shaped:
        cluster.links.set_baseline()
    count = megabytes * 1_000_000 // _VALUE_BYTES
    for step in range(0, count, _KEYS_A_STEP):
        requests = []
        for first in range(step, min(count, step + _KEYS_A_STEP), _KEYS_A_REQUEST):
            words: list[str | bytes] = ["MSET"]
            for number in range(first, first + _KEYS_A_REQUEST):
                words += f"bulk:{number}", dice.randbytes(_VALUE_BYTES)
            requests.append(tuple(words))
        ask_leader(cluster, requests, at_once=4)
    cluster.wait_until_converged(PATIENCE_S)
    if profile.is_shaped:
        cluster.links.set_baseline(round_trip_ms=profile.delay_ms, mbit=profile.mbit)


def log_unions(cluster: RealCluster, count: int) -> None:
    """Log commands that take few bytes and a long time to apply, one in each entry."""
    members = [word for number in range(_SET_MEMBERS) for word in (number, f"m{number}")]
    sets = [("ZADD", key, *members) for key in ("left", "right")]
    ask_leader(cluster, sets + [("ZUNIONSTORE", "union", 2, "left", "right")] * count, at_once=1)
    cluster.wait_until_converged(PATIENCE_S)


class Callers(Threads):
    """Threads that each increment their own counter; a context manager.

    Args:
        increment: Increments a key and returns its new value.

    Attributes:
        counts: The last acknowledged value of each key.
        errors: Every exception of `increment`, and every value out of sequence.
    """

    def __init__(self, cluster: RealCluster, increment: Callable[[str], int], count: int) -> None:
        self.counts: dict[str, int] = {}
        self.errors: list[str] = []
        self._cluster = cluster
        self._increment = increment
        self._acknowledged_s: dict[str, list[float]] = {f"count:{n}": [] for n in range(count)}
        self._spans_s: list[tuple[float, float]] = []
        super().__init__(partial(self._call, key) for key in self._acknowledged_s)

    def _call(self, key: str) -> None:
        while not self.ended.wait(random.uniform(0, 2 * len(self.works) / _WRITES_PER_S)):
            begun_s = time.monotonic()
            try:
                value = self._increment(key)
            except Exception as error:
                self.errors.append(f"{key}: {error!r}")
                continue
            finally:
                self._spans_s.append((begun_s, time.monotonic()))
            if key in self.counts and value != self.counts[key] + 1:
                self.errors.append(f"{key} went from {self.counts[key]} to {value}")
            self.counts[key] = value
            self._acknowledged_s[key].append(time.monotonic())

    def wait_for_all(self) -> None:
        """Wait until each caller has completed a write that it began after now."""
        goals = [(times, len(times) + 2) for times in self._acknowledged_s.values()]
        try:
            self._cluster.wait_until(
                lambda: all(len(times) >= goal for times, goal in goals),
                "all callers write",
                _RESUME_LIMIT_S,
            )
        except AssertionError as error:
            error.add_note(f"{len(self.errors)} errors of callers, the last: {self.errors[-3:]}")
            raise

    def pause_s(self, since_s: float) -> float:
        """Return the longest time between any two acknowledgements that ended after a moment."""
        moments = sorted(one for times in self._acknowledged_s.values() for one in times)
        return max(after - before for before, after in pairwise(moments) if after > since_s)

    def slowest_s(self, since_s: float) -> float:
        """Return the duration of the slowest call that ended after a moment."""
        return max(end_s - begun_s for begun_s, end_s in self._spans_s if end_s > since_s)

    def all_resumed_s(self, since_s: float) -> float:
        """Return the time from a moment until every caller had a write acknowledged."""
        each = self._acknowledged_s.values()
        return max(next(one for one in times if one > since_s) for times in each) - since_s


@contextlib.contextmanager
def pooled_callers(cluster: RealCluster, count: int) -> Iterator[Callers]:
    """Yield running callers that share our client, with its default deadline."""
    with (
        Client(cluster.urls, connections_max=count) as client,
        Callers(cluster, client.incr, count) as callers,
    ):
        callers.wait_for_all()
        yield callers


class Restart(NamedTuple):
    """One node's seconds from SIGTERM to its exit, and from its start to being ready."""

    node: str
    stop_s: float
    start_s: float

    def __str__(self) -> str:
        return f"{self.node} stopped in {self.stop_s:.1f} s and was ready in {self.start_s:.1f} s"


def restart_in_turn(cluster: RealCluster) -> Iterator[Restart]:
    """Restart every node, the leader last, and wait only for what the manual waits for."""
    leader = cluster.wait_for_leader()
    for node in (*cluster.others(leader), leader):
        begun_s = time.monotonic()
        code = node.stop(PATIENCE_S)
        assert code == 0, f"{node.id} exited with {code}\n{node.log_tail()}"
        stop_s = time.monotonic() - begun_s
        yield Restart(node.id, stop_s, _start_s(node, _is_ready))


def _is_ready(node: ClusterNode) -> bool:
    with contextlib.suppress(OSError):
        return node.http("/readyz?allow_witness")[0] == 200
    return False


def _start_s(node: ClusterNode, is_back: Callable[[ClusterNode], bool]) -> float:
    begun_s = time.monotonic()
    node.spawn()
    node.cluster.wait_until(
        lambda: not node.is_running or is_back(node), f"{node.id} is back", PATIENCE_S
    )
    assert node.is_running, f"{node.id} ended: {node.log_since_start()}"
    return time.monotonic() - begun_s


def recovery_s(node: ClusterNode) -> float:
    """Kill a node of an idle cluster; return how long it takes to start and apply all again."""
    goal = node.cluster.wait_until_converged(PATIENCE_S)["applied_index"]
    node.kill()
    return _start_s(node, lambda _: (node.status() or {}).get("applied_index", 0) >= goal)


def snapshot_load_s(node: ClusterNode) -> float:
    """Return the same for a node that has a current snapshot, and so nothing to replay."""
    node.cluster.wait_until_converged(PATIENCE_S)
    node.cluster.wait_until(
        lambda: call(node.client, "SAVE", timeout_s=PATIENCE_S) == b"OK", "a snapshot", PATIENCE_S
    )
    return recovery_s(node)
