"""What a cluster does during and after one long command."""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.config.schema import TimingConfig
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.replica.runtime.stalls import HOLD_MS_MAX, OTHER_MS_MAX, TIMEOUT_FACTOR
from raftkv.seams import TIMEOUT
from tests.support.sim.cluster import SimCluster, SimNode
from tests.support.sim.faults.stalls import stall
from tests.support.sim.healthy_cluster import followers_of, healthy, leader_of, submit, write

# The longest election timeout, and the messages of an election.
ELECTION_MS = 600 + 50
COMMAND_BOUND_MS = TIMEOUT_FACTOR * TimingConfig().command_timeout_ms
SET = (Opcode.SET, b"key", b"value")
GET = (Opcode.GET, b"key")


@pytest.fixture
def cluster() -> SimCluster:
    started = healthy(seed=2)
    started.run(1000)
    return started


def until_replaced_ms(cluster: SimCluster, leader: SimNode) -> float:
    began_ms = cluster.world.now_ms
    cluster.run_until(lambda: cluster.leader() not in (leader, None), 2 * COMMAND_BOUND_MS)
    return cluster.world.now_ms - began_ms


@pytest.mark.parametrize("who", ["leader", "followers", "all"])
def test_an_announced_stall_causes_no_election(cluster: SimCluster, who: str) -> None:
    elections = cluster.elections
    leaders = [] if who == "followers" else [leader_of(cluster)]
    for node in leaders + ([] if who == "leader" else followers_of(cluster)):
        stall(node, 3000)
    cluster.run(4000)
    write(cluster)
    assert cluster.elections == elections


@pytest.mark.parametrize(
    ("applying", "bound_ms"),
    [(False, OTHER_MS_MAX), pytest.param(True, COMMAND_BOUND_MS, marks=pytest.mark.slow)],
)
def test_a_stuck_leader_is_replaced_after_the_bound(cluster, applying, bound_ms) -> None:
    leader = leader_of(cluster)
    stall(leader, 1e9, applying=applying)
    assert bound_ms < until_replaced_ms(cluster, leader) < bound_ms + HOLD_MS_MAX + ELECTION_MS


@pytest.mark.parametrize(
    ("fault", "stalled_ms", "hold_ms"),
    [("kill", 1000, 0), ("freeze", 1000, HOLD_MS_MAX), ("freeze", 2010, 0)],
)
def test_only_a_freeze_within_a_stall_delays_failover(cluster, fault, stalled_ms, hold_ms) -> None:
    leader = leader_of(cluster)
    stall(leader, 2000)
    cluster.run(stalled_ms)
    if fault == "kill":
        leader.crash(power_cut=False)
    else:
        leader.paused_until_ms = 1e9
    assert hold_ms < until_replaced_ms(cluster, leader) < hold_ms + ELECTION_MS


def test_a_leader_whose_frames_are_lost_is_replaced_and_follows(cluster: SimCluster) -> None:
    leader = leader_of(cluster)
    stall(leader, 2000, lost_share=1.0)
    assert until_replaced_ms(cluster, leader) < ELECTION_MS
    cluster.run_until(cluster.converged)
    assert not leader.replica.is_leader


def under_way(cluster: SimCluster) -> list[list[Any]]:
    """Let the leader begin a write and a read, and stall for longer than their timeout."""
    leader = leader_of(cluster)
    answers = [
        submit(leader.replica.writes.propose, [SET]),
        submit(leader.replica.reads.read, [GET]),
    ]
    leader.replica.turn()
    stall(leader, 6000)
    return answers


def test_requests_get_their_results_after_a_stall(cluster: SimCluster) -> None:
    # They are busy too, so that their answers come after the leader's first turn.
    for node in followers_of(cluster):
        stall(node, 6500)
    written, read = under_way(cluster)
    cluster.run(7000)
    assert written == [["OK"]]
    assert read in ([[None]], [[b"value"]])


def test_a_write_that_times_out_after_a_stall_is_unknown(cluster: SimCluster) -> None:
    for node in followers_of(cluster):
        stall(node, 12_000, applying=True)
    written, _ = under_way(cluster)
    cluster.run(9900)
    assert written == []
    cluster.run(200)
    assert written == [TIMEOUT]
    cluster.run(2500)
    assert leader_of(cluster).replica.store.execute(GET) == b"value"


def test_lease_time_pauses_in_a_stall_and_log_time_goes_on(cluster: SimCluster) -> None:
    leader = leader_of(cluster)
    store = leader.replica.store
    write(cluster)
    before = store.log_time_ms, store.lease_time_ms
    stall(leader, 5000)
    cluster.run(5000)
    write(cluster)
    assert store.log_time_ms - before[0] == pytest.approx(5000, abs=60)
    assert store.lease_time_ms - before[1] == pytest.approx(300, abs=30)


class Collector:
    def __init__(self) -> None:
        self.freezes = 0

    def after_bulk(self) -> None:
        self.freezes += 1


def test_a_turn_announces_a_long_apply_and_spares_the_collector(cluster: SimCluster) -> None:
    leader = leader_of(cluster)
    replica, collector = leader.replica, Collector()
    replica._applier.collector = collector
    write(cluster)
    assert collector.freezes == 0
    apply, applying = replica._applier._apply, []

    def slow_apply(*arguments: Any) -> None:
        for _ in range(20):
            replica.context.stalls.tick()
            cluster.world.now_ms += 10
        applying.append(replica.context.stalls.is_applying)
        apply(*arguments)

    replica._applier._apply = slow_apply
    write(cluster)
    assert applying == [True]
    assert not replica.context.stalls.is_applying
    assert collector.freezes == 1
