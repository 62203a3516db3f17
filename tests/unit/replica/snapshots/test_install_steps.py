"""A running follower loads a snapshot in bounded steps."""

from __future__ import annotations

import pytest

from raftkv.config.schema import Limits
from raftkv.kv.snapshot.loader import SnapshotLoader
from raftkv.kv.state.expiry.deadline_index import BIN_ITEMS_MAX
from tests.support.kv.commands import command
from tests.support.sim.healthy_cluster import call, follower_of, healthy, leader_of


@pytest.mark.slow
def test_a_follower_indexes_deadlines_in_separate_callbacks(monkeypatch):
    cluster = healthy(limits=Limits(wal_segment_bytes=1 << 20, snapshot_keep_log_bytes=0))
    leader, follower = leader_of(cluster).replica, follower_of(cluster)
    follower.crash(power_cut=False)
    for batch in range(9):
        keys = range(batch * BIN_ITEMS_MAX // 4, (batch + 1) * BIN_ITEMS_MAX // 4)
        call(cluster, leader.writes.propose, [command("SET", key, "", "EX", 99) for key in keys])
    cluster.run(1000)
    call(cluster, leader.snapshots.take)
    moments, index_slice = set(), SnapshotLoader.index_slice

    def noted(loader):
        moments.add(cluster.world.now_ms)
        return index_slice(loader)

    monkeypatch.setattr(SnapshotLoader, "index_slice", noted)
    follower.start()
    cluster.run_until(cluster.converged)
    assert len(moments) >= 3
    assert follower.replica.store.status.expiring_count == 9 * BIN_ITEMS_MAX // 4
