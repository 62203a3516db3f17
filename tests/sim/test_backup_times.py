"""The reported times of backups, through failovers, power cuts and lost disks."""

from __future__ import annotations

import random

import pytest

from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.snapshot.loader import SnapshotLoader
from raftkv.types import MemberRole
from tests.support.sim.cluster import SimCluster, SimCompletion, Violation
from tests.support.sim.disasters.successor import ask
from tests.support.sim.healthy_cluster import leader_of

pytestmark = pytest.mark.slow

ROLES = {"n1": MemberRole.VOTER, "n2": MemberRole.VOTER, "n3": MemberRole.WITNESS}
DONE = int(Opcode.BACKUP_DONE)


def settle(cluster):
    cluster.run(1500)
    cluster.run_until(lambda: cluster.leader() is not None and cluster.converged())


def restart(cluster, nodes, *, wipes=False):
    for node in nodes:
        node.crash(power_cut=True)
        if wipes:
            node.wipe()
    cluster.run(1500)
    for node in nodes:
        node.start()
    settle(cluster)


def play(seed):
    cluster = SimCluster(seed, roles=ROLES) if seed % 2 else SimCluster(seed)
    cluster.start()
    settle(cluster)
    dice, expected = random.Random(seed), [0, 0]
    nodes = [*cluster.nodes.values()]
    for number in range(6):
        kind = dice.randrange(2)
        time_ms = leader_of(cluster).replica.store.log_time_ms - dice.randrange(10_000)
        assert ask(cluster, [(DONE, kind, time_ms)]) == ["OK"]
        expected[kind] = max(expected[kind], time_ms)
        settle(cluster)
        for node in dice.sample(nodes, 2):
            node.replica.snapshots.take(SimCompletion(lambda _results, _failure: None))
        cluster.run(500)
        down = ([leader_of(cluster)], nodes, [dice.choice(nodes)])[number % 3]
        restart(cluster, down, wipes=number % 3 == 2)
        for status in (node.replica.status() for node in nodes):
            assert [status.backup_time_ms, status.archive_time_ms] == expected
            # Nothing is written meanwhile, so log time alone would show no age.
            assert max(status.backup_age_ms, status.archive_lag_ms) > 4000


@pytest.mark.long_except("0")
@pytest.mark.parametrize("seed", range(4))
def test_every_member_knows_the_times_after_each_fault(seed):
    play(seed)


def test_a_snapshot_that_drops_the_backup_times_is_detected(monkeypatch):
    monkeypatch.setattr(SnapshotLoader, "_take_backup_times", lambda *_: None)
    with pytest.raises((AssertionError, Violation)):
        play(0)
