"""Helpers for simulated clusters without faults: start one, find its leader, write to it."""

from __future__ import annotations

from typing import Any

from raftkv.kv.catalog.opcodes import Opcode
from tests.support.sim.clients.workload import Workload
from tests.support.sim.cluster import Cluster, SimNode, SimSlot


def healthy(seed: int = 1, **settings: Any) -> Cluster:
    """Start a `Cluster` with `settings`, and wait until all nodes agree."""
    cluster = Cluster(seed, **settings)
    cluster.start()
    cluster.run_until(lambda: cluster.leader() is not None and cluster.converged())
    return cluster


def leader_of(cluster: Cluster) -> SimNode:
    """Return the leader, which must exist."""
    leader = cluster.leader()
    assert leader is not None
    return leader


def follower_of(cluster: Cluster) -> SimNode:
    """Return the first node that does not lead."""
    leader = leader_of(cluster)
    return next(node for node in cluster.nodes.values() if node is not leader)


def write(cluster: Cluster, value: bytes = b"value") -> None:
    """Set `key` through the leader and wait for the acknowledgement."""
    answers: list[object] = []
    slot = SimSlot(lambda results, failure: answers.append((results, failure)))
    leader_of(cluster).replica.writes.propose([(Opcode.SET, b"key", value)], slot)
    cluster.run_until(lambda: bool(answers))
    assert answers == [(["OK"], None)]


def run_workload(seed: int = 3, duration_ms: float = 25_000) -> Workload:
    """Run clients against a cluster without faults, and check their history."""
    cluster = Cluster(seed)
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
