"""The leader proposes history compaction, which all nodes apply at the same index."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace
from typing import Any

from raftkv.config.schema import Limits
from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.state.history.history import BYTES_KEPT, CHANGE_BYTES, PUT, REVISIONS_KEPT, History
from raftkv.kv.state.memory.memory_accounting import DatasetSize
from raftkv.replica.writes.history_compaction import SLACK_REVISIONS, HistoryCompaction
from raftkv.types import Configuration
from tests.support.sim.cluster import SimCluster, SimNode
from tests.support.sim.healthy_cluster import call, leader_of

COMPACT = int(Opcode.COMPACT)


def grown(history: History, revisions: int) -> None:
    for revision in range(history.revision + 1, history.revision + revisions + 1):
        history.add(revision, PUT, b"key", None, (b"v", 0, 1, revision, 1))


def proposed(limits: Limits, history: History) -> Command | None:
    store: Any = SimpleNamespace(dataset=DatasetSize(), history=history, settings={})
    return HistoryCompaction(limits).take(store, Configuration("", ()), 0)


def test_the_defaults_are_the_bounds_that_a_store_begins_with() -> None:
    limits = Limits()
    assert (limits.history_revisions, limits.history_bytes_max) == (REVISIONS_KEPT, BYTES_KEPT)


def test_nothing_is_proposed_below_the_bounds() -> None:
    limits, history = Limits(history_revisions=1000), History()
    history.bound(1000, BYTES_KEPT)
    grown(history, 1250 + SLACK_REVISIONS)
    assert proposed(limits, history) is None
    grown(history, 1)
    assert proposed(limits, history) == (COMPACT, history.revision - 1000, 1000, BYTES_KEPT)


def test_bytes_are_a_bound_as_well() -> None:
    size = 100 * (CHANGE_BYTES + 3)
    limits, history = Limits(history_bytes_max=size), History()
    history.bound(REVISIONS_KEPT, size)
    grown(history, 125)
    assert proposed(limits, history) is None
    grown(history, 1)
    assert proposed(limits, history) == (COMPACT, 26, REVISIONS_KEPT, size)


def test_changed_limits_are_proposed_once() -> None:
    limits, history = Limits(history_revisions=0), History()
    grown(history, 5)
    command = proposed(limits, history)
    assert command == (COMPACT, 0, 0, BYTES_KEPT)
    history.bound(*command[2:])
    assert proposed(limits, history) is None


def write(cluster: SimCluster, node: SimNode, count: int) -> None:
    for _ in range(0, count, 50):
        call(cluster, node.replica.writes.propose, [(int(Opcode.SET), b"key", b"value")] * 50)


def test_all_nodes_keep_what_the_leader_keeps() -> None:
    cluster = SimCluster(7, size=3)
    for node in cluster.nodes.values():
        node.config = replace(node.config, limits=replace(node.config.limits, history_revisions=60))
    cluster.start()
    cluster.run_until(lambda: cluster.converged() and cluster.leader() is not None)
    leader = leader_of(cluster)
    write(cluster, leader, 1000)
    cluster.run(100)
    cluster.run_until(cluster.converged)
    histories = [node.replica.store.history for node in cluster.nodes.values()]
    assert len({(one.compacted, one.revision, one.byte_count) for one in histories}) == 1
    assert histories[0].revisions_kept == 60
    assert 60 <= histories[0].change_count <= 75 + SLACK_REVISIONS
