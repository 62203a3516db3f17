"""Files rot or are deleted under running processes, which repair them."""

from __future__ import annotations

import contextlib
import os
import shutil

import pytest

from tests.support.cluster.damage import Place, flip_bit, segments, snapshots
from tests.support.cluster.processes import SMALL_SEGMENTS, RealCluster
from tests.support.cluster.stalls import fill_cluster, wait_for_log
from tests.support.cluster.writers import read_all

pytestmark = pytest.mark.slow

ON_DISK = (*SMALL_SEGMENTS, "limits.log_memory_bytes_max=65536", "limits.snapshot_keep_log_bytes=0")


def filled(cluster, prefix="before"):
    return fill_cluster(cluster, prefix=prefix, count=1500, value_bytes=500)


def after_a_kill(cluster, keys):
    for node in cluster.nodes:
        node.kill()
    cluster.start()
    return read_all(cluster.wait_for_leader().client, list(keys))


def await_repair(node):
    def is_repaired():
        status = node.status() or {}
        return status.get("file_repairs") and "repairing" not in status["damage_warning"]

    node.cluster.wait_until(is_repaired, f"{node.id} has repaired its files")


@pytest.mark.parametrize("files", [snapshots, segments])
def test_a_follower_is_replaced_although_a_file_of_the_leader_has_rotted(tmp_path, files):
    with RealCluster(tmp_path, overrides=ON_DISK) as cluster:
        cluster.start()
        written = filled(cluster)
        leader, new = cluster.wait_for_leader(), cluster.followers()[0]
        if files is snapshots:
            cluster.wait_until_converged()
            leader.call("SAVE")
        path = files(leader.data_dir)[0]
        flip_bit(Place(path, path.stat().st_size // 2), 0)
        new.kill()
        new.wipe()
        new.start()
        cluster.wait_until_converged()
        await_repair(leader)
        assert [one.name for one in (leader.data_dir / "damaged").iterdir()] == [f"{path.name}.1"]
        assert 'raftkv_warning{kind="damage"} 1' in leader.http("/metrics")[1]
        assert after_a_kill(cluster, written) == written


def test_the_log_deleted_on_all_nodes_loses_no_write(tmp_path):
    with RealCluster(tmp_path, overrides=ON_DISK) as cluster:
        cluster.start()
        written = filled(cluster)
        for node in cluster.nodes:
            for path in (node.data_dir / "wal").iterdir():
                path.unlink()
        written |= filled(cluster, "after")
        for node in cluster.nodes:
            await_repair(node)
        assert after_a_kill(cluster, written) == written


def test_all_files_truncated_on_all_nodes_lose_no_write(tmp_path):
    with RealCluster(tmp_path, overrides=ON_DISK) as cluster:
        cluster.start()
        written = filled(cluster)
        for node in cluster.nodes:
            for path in filter(os.path.isfile, list(node.data_dir.rglob("*"))):
                with contextlib.suppress(FileNotFoundError):
                    os.truncate(path, 0)
        written |= filled(cluster, "after")
        for node in cluster.nodes:
            await_repair(node)
        assert after_a_kill(cluster, written) == written


def test_a_node_that_is_stopped_in_an_emptied_directory_first_writes_everything_again(tmp_path):
    with RealCluster(tmp_path, size=1, overrides=ON_DISK) as cluster:
        cluster.start()
        (node,) = cluster.nodes
        written = filled(cluster)
        for path in list(node.data_dir.iterdir()):
            path.rename(tmp_path / f"deleted-{path.name}")
        assert node.stop() == 0
        assert (node.data_dir / "lock").exists()
        assert after_a_kill(cluster, written) == written


def test_a_pass_finds_a_flipped_bit_and_a_replaced_directory_stops_the_node(tmp_path):
    overrides = (*ON_DISK, "storage.scrub_interval_seconds=0")
    with RealCluster(tmp_path, size=1, overrides=overrides) as cluster:
        cluster.start()
        (node,) = cluster.nodes
        filled(cluster)
        flip_bit(Place(segments(node.data_dir)[0], 5000), 0)
        await_repair(node)
        shutil.move(node.data_dir, tmp_path / "elsewhere")
        node.data_dir.mkdir()
        assert node.wait_for_exit() == 6
        wait_for_log(node, "was deleted, moved or unmounted")
