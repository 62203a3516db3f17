"""Helpers for simulated clusters without faults: start one, find its leader, write to it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from raftkv.kv.catalog.opcodes import Opcode
from tests.support.sim.clients.workload import Workload
from tests.support.sim.cluster import SimCluster, SimCompletion, SimNode


def healthy(seed: int = 1, **settings: Any) -> SimCluster:
    """Start a `SimCluster` with `settings`, and wait until all nodes agree."""
    cluster = SimCluster(seed, **settings)
    cluster.start()
    cluster.run_until(lambda: cluster.leader() is not None and cluster.converged())
    return cluster


def leader_of(cluster: SimCluster) -> SimNode:
    """Return the leader, which must exist."""
    leader = cluster.leader()
    assert leader is not None
    return leader


def followers_of(cluster: SimCluster) -> list[SimNode]:
    return [node for node in cluster.nodes.values() if node is not leader_of(cluster)]


def follower_of(cluster: SimCluster) -> SimNode:
    return followers_of(cluster)[0]


def submit(method: Callable[..., None], *arguments: Any) -> list[Any]:
    """Make a request of a replica; return a list that receives its results or its failure."""
    answers: list[Any] = []
    method(*arguments, SimCompletion(lambda results, failure: answers.append(failure or results)))
    return answers


def call(cluster: SimCluster, method: Callable[..., None], *arguments: Any) -> Any:
    """Make a request of a replica, and wait for its results or its failure."""
    answers = submit(method, *arguments)
    cluster.run_until(lambda: bool(answers))
    (answer,) = answers
    return answer


def write(cluster: SimCluster, value: bytes = b"value") -> None:
    """Set `key` through the leader and wait for the acknowledgement."""
    propose = leader_of(cluster).replica.writes.propose
    assert call(cluster, propose, [(Opcode.SET, b"key", value)]) == ["OK"]


def append(cluster: SimCluster, node: SimNode, count: int, size: int = 100) -> None:
    """Write `count` log entries, each of which adds `size` bytes to one of seven keys."""
    for number in range(count):
        command = (Opcode.APPEND, b"key%d" % (number % 7), b"x" * size, 1 << 20)
        call(cluster, node.replica.writes.propose, [command])


def run_workload(seed: int = 3, duration_ms: float = 25_000) -> Workload:
    """Run clients against a cluster without faults, and check their history."""
    cluster = SimCluster(seed)
    cluster.start()
    cluster.run_until(lambda: cluster.leader() is not None)
    workload = Workload(cluster)
    cluster.run(duration_ms)
    workload.running = False
    cluster.run(7000)
    assert workload.is_answered()
    workload.read_everything()
    cluster.run_until(cluster.converged)
    workload.judge()
    return workload
