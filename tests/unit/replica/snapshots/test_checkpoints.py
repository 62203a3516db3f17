"""Checkpoints are proposed on demand, one at a time, and snapshots wait for them."""

from __future__ import annotations

from dataclasses import replace
from itertools import count
from typing import cast

import pytest

from raftkv.config.schema import TimingConfig
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.snapshot.writer import PIECE_BYTES_MAX
from raftkv.kv.store import KvStore
from raftkv.replica.runtime.demand import Demand
from raftkv.replica.snapshots.checkpoints import SLICE_PAUSE_MS, Checkpoints
from raftkv.replica.snapshots.corruption_check import CorruptionCheck, Verdict
from raftkv.replica.snapshots.snapshotter import CHECKPOINT_WAIT_MS, Snapshotter
from tests.support.kv.driver import apply
from tests.support.sim.cluster import SimCluster, SimNode
from tests.support.sim.healthy_cluster import append, followers_of, leader_of, submit


def led(*, interval_ms: int = 600_000, size: int = 3) -> tuple[SimCluster, SimNode]:
    cluster = SimCluster(12, size=size)
    for node in cluster.nodes.values():
        timing = TimingConfig(checkpoint_interval_ms=interval_ms)
        node.config = replace(node.config, timing=timing)
    cluster.start()
    cluster.run_until(lambda: cluster.converged() and cluster.leader() is not None)
    leader = leader_of(cluster)
    return cluster, leader


def images(node: SimNode) -> dict[int, bytes]:
    return node.replica.cluster.corruption_check._snapshot_hashes.own


def agrees(node: SimNode, index: int = 0) -> bool:
    replica = node.replica
    return replica.cluster.corruption_check.verdict(index, replica.configuration) is Verdict.AGREED


def test_all_nodes_hash_the_same_index_also_without_writes() -> None:
    cluster, leader = led(interval_ms=2000)
    append(cluster, leader, 20)
    cluster.run(7000)
    hashes = {node.name: dict(images(node)) for node in cluster.nodes.values()}
    first, *others = hashes.values()
    assert 2 <= len(first) <= 4
    assert all(other == first for other in others)
    assert all(agrees(node, max(first)) for node in cluster.nodes.values())


@pytest.mark.slow
def test_zero_interval_takes_checkpoints_only_for_snapshots() -> None:
    cluster, leader = led(interval_ms=0)
    append(cluster, leader, 5)
    cluster.run(30_000)
    assert not images(leader)
    answers = submit(leader.replica.snapshots.take)
    cluster.run_until(lambda: bool(answers))
    assert list(images(leader)) == answers[0]


def test_nodes_that_are_due_take_the_same_snapshot() -> None:
    cluster, leader = led()
    append(cluster, leader, 150, size=200)
    cluster.run(2000)
    indexes = {node.replica.status().snapshot_index for node in cluster.nodes.values()}
    assert len(indexes) == 1
    assert indexes != {0}


def test_a_follower_asks_the_leader() -> None:
    cluster, leader = led()
    append(cluster, leader, 5)
    follower = followers_of(cluster)[0]
    began_ms = cluster.world.now_ms
    answers = submit(follower.replica.snapshots.take)
    cluster.run_until(lambda: bool(answers))
    assert cluster.world.now_ms - began_ms < CHECKPOINT_WAIT_MS
    assert answers == [list(images(follower))]
    assert leader.replica.status().snapshot_index == 0
    # One request causes one checkpoint.
    cluster.run(5000)
    assert len(images(leader)) == 1


@pytest.mark.slow
def test_a_snapshot_is_not_named_before_a_quorum_has_the_same_data() -> None:
    cluster, leader = led()
    append(cluster, leader, 5)
    for node in followers_of(cluster):
        # They apply the checkpoint, but never hash.
        node.replica.snapshots.checkpoints._slice_ms = 1 << 60
        node.replica.snapshots.checkpoints.turn = lambda now_ms, leads: False  # type: ignore[method-assign]
    answers = submit(leader.replica.snapshots.take)
    cluster.run(20_000)
    assert not answers
    assert leader.replica.status().snapshot_index == 0
    cluster.run_until(lambda: bool(answers))
    assert cluster.events["snapshot_unverified"] == 1


def test_snapshot_is_verified_even_if_followers_missed_its_checkpoint() -> None:
    cluster, leader = led()
    append(cluster, leader, 5)
    away = followers_of(cluster)
    answers = submit(leader.replica.snapshots.take)
    cluster.run_until(lambda: leader.replica.snapshots.snapshotter._attempt is not None)
    for node in away:
        node.crash(power_cut=False)
        node.start()
    cluster.run_until(lambda: bool(answers), 20_000)
    assert "snapshot_unverified" not in cluster.events
    assert agrees(cluster.leader() or leader)


def test_a_single_node_needs_no_peer() -> None:
    cluster, leader = led(size=1)
    append(cluster, leader, 5)
    answers = submit(leader.replica.snapshots.take)
    cluster.run_until(lambda: bool(answers), 2000)
    assert isinstance(answers[0], list)


@pytest.mark.slow
def test_the_store_takes_writes_during_a_walk_and_the_hash_is_of_the_checkpoint() -> None:
    cluster, leader = led(interval_ms=3000)
    for node in cluster.nodes.values():
        # Nodes write at different stages of their hashing.
        node.slow_disk = 3.0
    append(cluster, leader, 300, size=150)
    cluster.run(2000)
    assert "state_differs" not in cluster.events
    assert not cluster.stops


@pytest.mark.slow
def test_a_node_that_waits_for_a_snapshot_knows_how_far_it_is_behind() -> None:
    cluster, leader = led()
    away = followers_of(cluster)[0]
    away.crash(power_cut=False)
    away.disk.wipe()
    append(cluster, leader, 400, size=200)
    away.start()
    # It receives the leader's heartbeats, but no entry and no snapshot.
    away.replica.snapshots._inbox.received = lambda *_: None  # type: ignore[method-assign]
    cluster.run(5000)
    status = away.replica.status()
    assert status.applied_index == 0
    assert status.leader_commit_index >= 400
    assert status.lag_entries >= 400


class FakeSnapshotter:
    """Encodes snapshot pieces in the turns that the test chooses."""

    def __init__(self) -> None:
        self.took_pieces = self.wants_checkpoint = False

    def join(self, _store: KvStore, _now_ms: int) -> bool:
        return False


class FakeAgreement:
    is_asked_for_checkpoint = False

    def __init__(self) -> None:
        self.images: list[int] = []

    def checkpoint_reached(self) -> None:
        pass

    def ask_for_checkpoint(self, _wanted: object) -> None:
        pass

    def note_snapshot_hash(self, index: int, _image_hash: bytes) -> None:
        self.images.append(index)


def turns_of_a_walk(*, took_pieces: list[bool]) -> int:
    """Hash a store, and return how many turns that takes.

    Args:
        took_pieces: For each turn, whether a snapshot encodes pieces; the pattern repeats.
    """
    store = KvStore()
    value = bytes(PIECE_BYTES_MAX - 100)
    apply(store, [(int(Opcode.SET), b"large%d" % number, value) for number in range(10)])
    snapshotter, corruption_check = FakeSnapshotter(), FakeAgreement()
    demand = Demand(heartbeat_ms=50)
    demand.client_input = count(1).__next__
    checkpoints = Checkpoints(
        cast(CorruptionCheck, corruption_check),
        cast(Snapshotter, snapshotter),
        demand=demand,
        wake=lambda: None,
        interval_ms=0,
        now_ms=0,
    )
    checkpoints.reached(store, 0, store.applied_index)
    turns = 0
    while not corruption_check.images:
        snapshotter.took_pieces = took_pieces[turns % len(took_pieces)]
        checkpoints.turn(turns * SLICE_PAUSE_MS, leads=False)
        turns += 1
    return turns


def test_hashing_yields_at_most_every_other_turn_to_snapshot_pieces() -> None:
    alone = turns_of_a_walk(took_pieces=[False])
    assert alone > 5
    assert turns_of_a_walk(took_pieces=[True, False]) == 2 * alone
    assert turns_of_a_walk(took_pieces=[True]) == 2 * alone
