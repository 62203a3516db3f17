"""Snapshots by apply time and at shutdown keep the replay short, and the latter is never needed."""

from __future__ import annotations

from dataclasses import replace

import pytest

from raftkv.config.schema import Limits
from raftkv.kv.catalog import cluster_version
from raftkv.kv.store import KvStore
from raftkv.replica.snapshots.interval import interval_ms, shortens_restart
from raftkv.storage.identity import load_identity, save_identity
from raftkv.storage.snapshots import SHUTDOWN_NAME
from tests.support.sim.faults.slow_appliers import stop_with_snapshot
from tests.support.sim.healthy_cluster import follower_of, healthy, leader_of, submit, write

LIMITS = Limits(wal_segment_bytes=1 << 16, disk_reserve_bytes_max=0)


@pytest.mark.parametrize("when", ["never", "serving", "recovering"])
def test_a_few_expensive_entries_make_a_snapshot_due(monkeypatch, when):
    cluster = healthy(size=1, limits=replace(LIMITS, log_memory_bytes_max=1))
    node, apply, phase = leader_of(cluster), KvStore.apply, "serving"

    def expensive(*arguments):
        node.clock._boot_offset_ms += 400 * (phase == when)
        return apply(*arguments)

    monkeypatch.setattr(KvStore, "apply", expensive)
    # These checks know no clock that advances within a turn.
    for check in (cluster.log_time, cluster.lease_time):
        monkeypatch.setattr(check, "stamped", lambda *_: None)
    for _ in range(10):
        write(cluster)
    cluster.run(500)
    node.crash(power_cut=False)
    phase = "recovering"
    node.start()
    phase = "done"
    cluster.run(2000)
    assert cluster.events.get("snapshot_taken", 0) == (when != "never")


def test_a_large_store_takes_snapshots_less_often():
    limits = replace(LIMITS, snapshot_replay_percent=0)
    assert [interval_ms(limits, size, 200_000) for size in (4_000_000, 10**9)] == [3000, 40_000]
    assert [shortens_restart(LIMITS, 10**9, ms) for ms in (9000, 10_000)] == [False, True]


def test_the_interval_follows_the_speed_of_encoding_within_bounds():
    speeds = (1, 100_000, 200_000, 10**9)
    assert [interval_ms(LIMITS, 10**9, one) for one in speeds] == [40_000, 25_000, 12_500, 3000]
    assert interval_ms(LIMITS, 4_000_000, 200_000) == LIMITS.snapshot_replay_ms


@pytest.mark.parametrize(
    ("absent", "writes", "installs"), [(follower_of, 5, 0), (leader_of, 5, 0), (follower_of, 15, 1)]
)
def test_a_snapshot_by_apply_time_keeps_one_interval_of_log_for_an_absent_node(
    absent, writes, installs
):
    limits = replace(
        LIMITS, snapshot_log_bytes=80_000, snapshot_log_percent=0, snapshot_keep_log_bytes=0
    )
    cluster = healthy(limits=limits)
    node = absent(cluster)
    node.crash(power_cut=False)
    cluster.run(2000)
    replica = leader_of(cluster).replica
    for _ in range(writes // 5):
        for _ in range(5):
            write(cluster, bytes(7000))
        written = replica.store.applied_index
        replica.snapshots.schedule.note_apply_time(limits.snapshot_replay_ms)
        cluster.run(1000)
        assert replica.status().snapshot_index >= written
    node.start()
    cluster.run_until(cluster.converged)
    assert cluster.events.get("snapshot_installed", 0) == installs


def with_log(replay_ms=2000):
    cluster = healthy(limits=LIMITS)
    for number in range(5):
        write(cluster, b"%d" % number)
    cluster.run_until(cluster.converged)
    node = follower_of(cluster)
    node.replica.snapshots.schedule.note_apply_time(replay_ms)
    return cluster, node


def test_a_shutdown_snapshot_spares_the_replay_but_replaces_no_log_or_snapshot():
    cluster, node = with_log()
    before = node.replica.status()
    for _ in range(2):
        stop_with_snapshot(node)
        node.start()
        after = node.replica.status()
        assert (after.applied_index, after.state_hash) == (before.applied_index, before.state_hash)
        assert (after.snapshot_index, after.first_index) == (0, 1)
        assert node.disk.names("snapshots") == []
    cluster.run_until(lambda: node.replica.status().snapshot_index > 0, 5000)
    assert node.replica.snapshots.at_shutdown() is None


def test_a_node_that_may_have_to_return_to_an_old_release_writes_no_snapshot(monkeypatch):
    cluster, node = with_log()
    others = [one for one in cluster.nodes.values() if one is not node]
    for other in others:
        other.crash(power_cut=False)
    cluster.run_until(lambda: node.replica.status().leader_id is None)
    with monkeypatch.context() as patch:
        patch.setattr(cluster_version, "OLDEST_SERVED", cluster_version.NEWEST + 1)
        refused = submit(node.replica.snapshots.take)
        cluster.run(3000)
        assert refused
        assert (node.disk.names("snapshots"), node.replica.snapshots.at_shutdown()) == ([], None)
    answers = submit(node.replica.snapshots.take)
    cluster.run(3000)
    assert node.disk.names("snapshots")
    assert node.replica.snapshots.at_shutdown() is not None
    for other in others:
        other.start()
    cluster.run_until(lambda: bool(answers))


@pytest.mark.parametrize("cause", ["short replay", "full disk", "failed node"])
def test_no_shutdown_snapshot_is_written(cause):
    _, node = with_log(1000 if cause == "short replay" else 2000)
    if cause == "full disk":
        node.disk.capacity_bytes = node.disk.used_bytes + 10
    elif cause == "failed node":
        node.replica.context.fail(OSError("simulated: failure"))
    stop_with_snapshot(node)
    assert not node.disk.exists(SHUTDOWN_NAME)


@pytest.mark.parametrize("fault", ["empty", "unfinished", "flipped", "other term", "other cluster"])
def test_a_bad_shutdown_snapshot_is_ignored_and_the_log_replayed(monkeypatch, fault):
    cluster, node = with_log()
    core = node.replica._core
    with monkeypatch.context() as patch:
        if fault == "other term":
            patch.setattr(type(core.log), "term_at", lambda *_: 99)
        elif fault == "other cluster":
            other = replace(core.configuration, cluster_id="f" * 32)
            patch.setattr(core, "configuration_at", lambda _: other)
        for job in node.replica.snapshots.at_shutdown():
            job()
    node.crash(power_cut=False)
    file = node.disk.open(SHUTDOWN_NAME)
    if fault == "flipped":
        node.disk.flip_bit(SHUTDOWN_NAME, file.size() - 150, 1)
        node.disk.rotten = False
    elif fault in ("empty", "unfinished"):
        file.truncate(0 if fault == "empty" else file.size() - 1)
    node.start()
    assert (node.replica.store.applied_index, cluster.events["shutdown_snapshot_ignored"]) == (0, 1)
    assert not node.disk.exists(SHUTDOWN_NAME)
    cluster.run_until(cluster.converged)


def test_a_shutdown_snapshot_does_not_bring_back_a_skipped_entry():
    _, node = with_log()
    entry = (node.replica.store.applied_index, node.replica.term)
    stop_with_snapshot(node)
    identity = load_identity(node.disk, node_id=node.name)
    save_identity(node.disk, replace(identity, skipped=(entry,)))
    node.start()
    assert node.replica.store.applied_index == 0
