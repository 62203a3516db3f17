#!/usr/bin/env python3
"""Offers a cluster five times the load that it can take, in several shapes.

    python tests/chaos/overload.py [--shapes writes scripts] [--duration 10]

Each shape gets a new cluster with the default settings. Clients that wait for their replies measure
its peak rate. Then five times that rate is offered, whether or not replies arrive; what the sockets
do not accept is reported as held back. Meanwhile a single client writes, and others ask each node
for its status and its probes. Then the clients give up, and the peak is measured again.

Exit code 0: no node ended, memory stayed within --memory-max, every acknowledged write is there and
no refused one, each node answered status requests, and the cluster served again. 1: otherwise.
The aims (80 % of the peak, no election) depend on a quiet machine, and are only printed.
"""

from __future__ import annotations

import contextlib
import os
import resource
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos.counted_load import (
    INCR,
    CountedLoad,
    Figures,
    Operation,
    check_all,
    spread,
)
from tests.support.chaos.script import Script
from tests.support.cluster.processes import ClusterNode, RealCluster, run_raftkv
from tests.support.cluster.wire import encode, url_of
from tests.tools.bench.harness.usage import processor_s

_MB = 1_000_000
_PEAK_CONNECTIONS = 50
_LARGE_VALUE = bytes(range(256)) * 1024
_SCRIPT = "redis.call('GET', 'absent') return redis.call('INCR', KEYS[1])"
_SET_LARGE = Operation(
    lambda key: encode("SET", f"large:{key[-1]}", _LARGE_VALUE) + encode("INCR", key), replies=2
)
_TRANSACTION = Operation(
    lambda key: encode("MULTI") + encode("INCR", key) + encode("GET", "absent") + encode("EXEC"),
    replies=4,
)


@dataclass(frozen=True)
class Shape:
    """One kind of load.

    Attributes:
        depth: Operations in flight per connection while the peak is measured.
        connections: Connections during the overload.
    """

    operation: Operation
    depth: int = 64
    connections: int = 50
    through_followers: bool = False


SHAPES = {
    "writes": Shape(INCR),
    "followers": Shape(INCR, through_followers=True),
    "large": Shape(_SET_LARGE, depth=1),
    "large-followers": Shape(_SET_LARGE, depth=1, through_followers=True),
    "reads": Shape(Operation(lambda key: encode("GET", key), done=b"$")),
    "scripts": Shape(Operation(lambda key: encode("EVAL", _SCRIPT, 1, key)), depth=16),
    "multi": Shape(_TRANSACTION, depth=16),
    "connections": Shape(INCR, connections=2000),
}


@contextlib.contextmanager
def repeating(questions: dict[str, Callable[[], bool]]) -> Iterator[dict[str, list[float | None]]]:
    """Ask each question again and again; yield how long each answer took, None for a failure."""
    times: dict[str, list[float | None]] = {name: [] for name in questions}
    is_over = threading.Event()

    def repeat(name: str) -> None:
        while not is_over.wait(0.25):
            begun_s = time.monotonic()
            try:
                is_good = questions[name]()
            except OSError:
                is_good = False
            times[name].append(time.monotonic() - begun_s if is_good else None)

    with ThreadPoolExecutor(len(questions)) as threads:
        futures = [threads.submit(repeat, name) for name in questions]
        try:
            yield times
        finally:
            is_over.set()
    for future in futures:
        future.result()


def questions_for(cluster: RealCluster, target: ClusterNode) -> dict[str, Callable[[], bool]]:
    nodes = cluster.nodes
    return {
        "one client's INCR": lambda: isinstance(target.call("INCR", "light"), int),
        "RAFT STATUS": lambda: all(node.status(timeout_s=20.0) for node in nodes),
        "/livez": lambda: all(node.http("/livez")[0] == 200 for node in nodes),
        "/readyz": lambda: all(node.http("/readyz")[0] == 200 for node in nodes),
    }


def status_command(cluster: RealCluster) -> str:
    begun_s = time.monotonic()
    nodes = ",".join(map(url_of, cluster.addresses))
    result = run_raftkv("status", "--nodes", nodes, directory=cluster.directory)
    return f"exit code {result.returncode} after {time.monotonic() - begun_s:.1f} s"


def term_of(cluster: RealCluster) -> int:
    return cluster.wait_until(lambda: cluster.wait_for_leader().status(), "a status")["term"]


class Trial:
    """The three phases of one shape."""

    def __init__(self, script: Script, cluster: RealCluster, shape: Shape) -> None:
        self._script = script
        self._cluster = cluster
        self._shape = shape
        self._ended_s = 0.0
        self._processor = ""
        self.loads: list[CountedLoad] = []

    def _targets(self) -> list[ClusterNode]:
        leader = self._cluster.wait_for_leader()
        return self._cluster.others(leader) if self._shape.through_followers else [leader]

    @contextlib.contextmanager
    def _load(self, connections: int) -> Iterator[CountedLoad]:
        addresses = [self._cluster.entry(node) for node in self._targets()]
        self.loads.append(CountedLoad(addresses, self._shape.operation, connections))
        with contextlib.closing(self.loads[-1]) as load:
            yield load

    def _memory(self, measure: Callable[[ClusterNode], int]) -> str:
        nodes = self._cluster.nodes
        for node in nodes:
            assert node.is_running, f"{node.id} ended: {node.log_tail()}"
        return "/".join(f"{measure(node) // _MB}" for node in nodes) + " MB"

    def _measure(self, offer: Callable[[], Figures]) -> Figures:
        """Run a phase, and note the nodes' processor time, which tells if they were starved."""
        nodes = self._cluster.nodes
        before_s = [processor_s(node.pid) for node in nodes]
        figures = offer()
        used_s = [
            processor_s(node.pid) - one_s for node, one_s in zip(nodes, before_s, strict=True)
        ]
        shares = "/".join(f"{one_s / figures.seconds:.0%}" for one_s in used_s)
        each_us = sum(used_s) / (figures.done or 1) * 1e6
        self._processor = f"processor {shares}, {each_us:,.0f} us each"
        return figures

    def peak(self, phase: str) -> Figures:
        def served() -> Figures | None:
            with self._load(_PEAK_CONNECTIONS) as load:
                load.closed_loop(seconds / 4, self._shape.depth)
                figures = self._measure(lambda: load.closed_loop(seconds, self._shape.depth))
            return figures if figures.done else None

        seconds = self._script.arguments.duration / 4
        figures = self._cluster.wait_until(served, "the cluster serves")
        memory, term = self._memory(ClusterNode.memory_bytes), term_of(self._cluster)
        self._script.say(f"  {phase}: {figures}; memory {memory}; {self._processor}; term {term}")
        return figures

    def recover(self) -> None:
        """Wait until a write gets through behind what the clients have left."""

        def is_served() -> bool:
            with contextlib.suppress(OSError):
                return isinstance(self._targets()[0].call("INCR", "light"), int)
            return False

        self._cluster.wait_until(is_served, "a write succeeds")
        self._script.say(f"    served again after {time.monotonic() - self._ended_s:.1f} s")

    def overload(self, rate: float) -> Figures:
        cluster, say, arguments = self._cluster, self._script.say, self._script.arguments
        questions = questions_for(cluster, self._targets()[0])
        with (
            ThreadPoolExecutor(1) as thread,
            repeating(questions) as times,
            self._load(self._shape.connections) as load,
        ):
            command = thread.submit(status_command, cluster)
            figures = self._measure(lambda: load.open_loop(arguments.duration, rate))
            left, self._ended_s = load.unanswered, time.monotonic()
        memory = self._memory(ClusterNode.memory_peak_bytes)
        say(f"  during: {figures}; peak memory {memory}; {self._processor}")
        say(
            f"    offered {figures.offered:,}, held back {figures.offered - figures.sent:,}, sent "
            f"{figures.sent:,}, acknowledged {figures.done:,}, unanswered at the end {left:,}"
        )
        for name, taken in times.items():
            good = [one for one in taken if one is not None]
            say(f"    {name}: {len(good)} of {len(taken)} succeeded, {spread(good)}")
        say(f"    raftkv status: {command.result()}")
        assert any(times["RAFT STATUS"]), "a node did not answer RAFT STATUS"
        most = max(node.memory_peak_bytes() for node in cluster.nodes) // _MB
        assert most <= arguments.memory_max, f"a node used {most} MB"
        return figures


def run_shape(script: Script, name: str) -> str:
    shape, directory = SHAPES[name], script.directory / name
    directory.mkdir()
    overrides = ["writes.on_follower=proxy"] if shape.through_followers else []
    with script.cluster(*overrides, directory=directory) as cluster:
        cluster.start_upgraded()
        for node in cluster.nodes:
            node.http("/livez")  # The admin port is the last to start.
        script.say(
            f"{name}: {shape.connections} connections, leader {cluster.wait_for_leader().id}"
        )
        trial = Trial(script, cluster, shape)
        before = trial.peak("before")
        term = term_of(cluster)
        during = trial.overload(script.arguments.factor * before.rate)
        elections = term_of(cluster) - term
        trial.recover()
        after = trial.peak("after")
        cluster.wait_until_converged()
        writes = check_all(lambda: cluster.wait_for_leader().client, trial.loads)
    if writes:
        script.say(f"  all {writes:,} acknowledged writes are there, and no refused one")
    return (
        f"{name} {during.rate / before.rate:.0%} of the peak, {elections} elections, then "
        f"{after.rate / before.rate:.0%}"
    )


def run(script: Script) -> str:
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    results = [run_shape(script, name) for name in script.arguments.shapes]
    return f"{'; '.join(results)}; load average {os.getloadavg()[0]:.1f}"


def main(arguments: Sequence[str] | None = None) -> int:
    script = Script(__doc__, default_duration_s=10.0, no_via="each shape chooses its nodes")
    parser = script.parser
    parser.add_argument("--shapes", nargs="+", choices=SHAPES, default=list(SHAPES),
                        metavar="SHAPE", help=f"some of {', '.join(SHAPES)} (all)")  # fmt: skip
    script.add_number("--factor", 5.0, "offered load, as a multiple of the peak")
    script.add_number("--memory-max", 1000, "limit for each node's resident memory", "MB")
    return script.main(run, arguments)


if __name__ == "__main__":
    sys.exit(main())
