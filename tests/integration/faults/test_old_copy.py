"""A node that is started on an old copy of its data directory, such as a volume snapshot."""

from __future__ import annotations

import json
import shutil
import subprocess

import pytest

from raftkv.config.join_record import read_record, record_path
from raftkv.storage.disk import RealDisk
from raftkv.storage.floors import load_floors
from tests.support.cluster.members import EXIT_REFUSED, join
from tests.support.cluster.processes import (
    SMALL_LOG,
    SMALL_SEGMENTS,
    ClusterNode,
    RealCluster,
    run_raftkv,
)

pytestmark = pytest.mark.slow

WAIT_S = 30


def copy_directory(source, target) -> None:
    shutil.rmtree(target, ignore_errors=True)
    subprocess.run(["cp", "-a", source, target], check=True)


def write(cluster: RealCluster, key: str) -> None:
    """Write until it is acknowledged: a disk that stalls costs a leader its office."""

    def is_acknowledged() -> bool:
        try:
            return bool(cluster.wait_for_leader().call("SET", key, "written") == b"OK")
        except ConnectionError:
            return False

    cluster.wait_until(is_acknowledged, f"{key} is written")


def health(cluster: RealCluster, *options: str) -> tuple[int, str]:
    nodes = ",".join(cluster.addresses)
    done = run_raftkv("health", "--nodes", nodes, *options, directory=cluster.directory)
    return done.returncode, " ".join((done.stdout + done.stderr).split())


def copy_and_write_on(cluster: RealCluster, *nodes: ClusterNode) -> None:
    """Copy these nodes, write `second`, and wait until every node has saved that as a floor."""
    cluster.start_upgraded()
    write(cluster, "first")
    for node in nodes:
        cluster.wait_until_converged()
        node.stop()
        copy_directory(node.data_dir, node.directory / f"copy-{node.id}")
        node.start()
    write(cluster, "second")
    await_floors(cluster)


def await_floors(cluster: RealCluster) -> None:
    index = cluster.wait_until_converged()["applied_index"]

    def is_saved(node: ClusterNode) -> bool:
        floors = load_floors(RealDisk(str(node.data_dir)))[1].values()
        return sum(floor[1] >= index for floor in floors) == len(cluster.nodes)

    cluster.wait_until(lambda: all(map(is_saved, cluster.nodes)), "the floors are saved")


def put_back(node: ClusterNode) -> None:
    node.kill()
    copy_directory(node.directory / f"copy-{node.id}", node.data_dir)


def await_warning(node: ClusterNode) -> None:
    node.cluster.wait_until(lambda: node.status(WAIT_S)["old_copy_warning"], "it has noticed")


def test_an_old_copy_does_not_vote_while_the_leader_with_a_write_is_down(tmp_path) -> None:
    with RealCluster(tmp_path) as cluster:
        holder, knowing, old = cluster.nodes
        copy_and_write_on(cluster, old)
        cluster.make_leader(holder)
        knowing.kill()
        write(cluster, "last")
        holder.kill()
        put_back(old)
        knowing.start()
        old.start()
        await_warning(old)
        assert "old_copy_detected" in old.log_since_start()

        code, text = health(cluster, "--deadline", "2")
        assert code == 1
        assert "an old copy does not count (n3)" in text
        assert "Bring back n1" in text
        assert "n3: this data directory is an old copy" in text
        assert cluster.leader() is None

        old.kill()
        old.start()
        assert old.status(WAIT_S)["old_copy_warning"]
        holder.start()
        assert cluster.wait_for_leader().call("GET", "last") == b"written"
        assert health(cluster, "--wait")[0] == 0
        assert not old.status(WAIT_S)["old_copy_warning"]
        holder.kill()
        assert cluster.wait_for_leader().call("GET", "last") == b"written"


def test_health_points_to_recover_if_a_majority_are_old_copies(tmp_path) -> None:
    with RealCluster(tmp_path) as cluster:
        best, *old = cluster.nodes
        copy_and_write_on(cluster, *old)
        for node in old:
            node.kill()
        for node in old:
            put_back(node)
            node.start()
            await_warning(node)
        cluster.wait_until(lambda: best.status(WAIT_S)["role"] != "leader", "no leader is left")
        code, text = health(cluster, "--deadline", "2")
        assert code == 1
        assert "No majority remains: stop all nodes, and see `raftkv recover --help`" in text

        for node in cluster.nodes:
            node.kill()
        recover = ["recover", *(str(node.data_dir) for node in cluster.nodes)]
        plan = json.loads(run_raftkv(*recover, "--json", directory=tmp_path).stdout)["plan"]
        done = run_raftkv(*recover, "--token", plan["token"], directory=tmp_path)
        assert done.returncode == 0, done.stderr
        cluster.nodes[:] = [best]
        best.start()
        assert cluster.wait_for_leader().call("GET", "second") == b"written"


def grow_and_go_back(cluster: RealCluster) -> None:
    """Grow from one voter to three, stop all, and put n1's directory back to before the growth."""
    cluster.start_upgraded()
    founder = cluster["n1"]
    founder.stop()
    copy_directory(founder.data_dir, founder.directory / "copy-n1")
    founder.start()
    write(cluster, "first")
    for number in (2, 3):
        join(cluster, number, "voter", client_port=cluster.base_port + number - 1)
    write(cluster, "second")
    await_floors(cluster)
    for node in cluster.nodes:
        node.kill()
    put_back(founder)


@pytest.mark.parametrize("is_pinned", [False, pytest.param(True, marks=pytest.mark.long)])
def test_a_copy_from_before_the_growth_does_not_lead_alone(tmp_path, is_pinned) -> None:
    with RealCluster(tmp_path, size=1) as cluster:
        grow_and_go_back(cluster)
        old = cluster["n1"]
        if is_pinned:
            pin = ("pin", "--cluster-id", read_record(record_path(old.config)), str(old.config))
            assert run_raftkv(*pin, directory=tmp_path).returncode == 0
        old.start("timing.leader_wait_ms=700")
        assert "CLUSTERDOWN" in str(old.call("SET", "lost", "1"))
        code, text = health(cluster, "--deadline", "2")
        assert (code, "Start the other members" in text) == (1, True), text
        assert "Remove it" not in text
        cluster.heal()
        assert health(cluster, "--wait")[0] == 0
        cluster.make_leader(old)
        assert old.call("GET", "second") == b"written"


@pytest.mark.parametrize("restarts", [0, pytest.param(2, marks=pytest.mark.long)])
def test_a_copy_that_has_led_alone_stops_and_keeps_its_data(tmp_path, restarts) -> None:
    """Without a restart, it repeats the term of its floor. Its log is the longest in any case."""
    with RealCluster(tmp_path, size=1) as cluster:
        grow_and_go_back(cluster)
        old, knowing, third = cluster.nodes
        cluster_id = read_record(record_path(old.config))
        shutil.rmtree(record_path(old.config).parent)
        for _ in range(restarts + 1):
            old.kill()
            old.start()
            cluster.wait_until(lambda: old.call("SET", "stray", "1") == b"OK", "it leads alone")
        for _ in range(30):
            old.call("INCR", "stray")
        knowing.start()
        assert old.wait_for_exit(15) == EXIT_REFUSED
        code, text = health(cluster, "--deadline", "2")
        assert (code, "Bring back n1 or n3" in text) == (1, True), text
        knowing.kill()
        code, said = old.run_to_exit()
        assert (code, "raftkv export" in said, cluster_id in said) == (EXIT_REFUSED, True, True)

        saved = run_raftkv("export", "-", "--data-dir", str(old.data_dir), directory=tmp_path)
        assert "stray" in saved.stdout
        pin = ("pin", "--cluster-id", cluster_id, str(old.config))
        assert run_raftkv(*pin, directory=tmp_path).returncode == 0
        shutil.rmtree(old.data_dir)
        for node in (old, knowing, third):
            node.start()
        assert health(cluster, "--wait")[0] == 0
        assert cluster.wait_for_leader().call("GET", "second") == b"written"


@pytest.mark.long
@pytest.mark.parametrize("has_record", [True, False])
def test_recover_lets_a_copy_from_before_the_growth_go_on_alone(tmp_path, has_record) -> None:
    with RealCluster(tmp_path, size=1) as cluster:
        grow_and_go_back(cluster)
        old, knowing, _ = cluster.nodes
        if not has_record:
            shutil.rmtree(record_path(old.config).parent)
        old.start()
        if not has_record:
            knowing.start()
            assert old.wait_for_exit(15) == EXIT_REFUSED
        for node in cluster.nodes:
            node.kill()
        recover = ["recover", str(old.data_dir)]
        plan = json.loads(run_raftkv(*recover, "--json", directory=tmp_path).stdout)["plan"]
        assert run_raftkv(*recover, "--token", plan["token"], directory=tmp_path).returncode == 0
        cluster.nodes[:] = [old]
        old.start()
        write(cluster, "alone")


@pytest.mark.long
def test_a_copy_from_before_a_snapshot_rejoins_twice_and_stays_readable(tmp_path) -> None:
    with RealCluster(tmp_path, overrides=(*SMALL_LOG, *SMALL_SEGMENTS)) as cluster:
        old = cluster["n3"]
        copy_and_write_on(cluster, old)
        for round_ in range(2):
            for number in range(300):
                write(cluster, f"{round_}:{number}:" + "k" * 1000)
            put_back(old)
            old.start()
            cluster.wait_until(lambda: "old_copy_detected" in old.log_since_start(), "it noticed")
            assert health(cluster, "--wait")[0] == 0
            assert "snapshot_installed" in old.log_since_start()
        cluster.check_hashes()
        old.stop()
        saved = run_raftkv("export", "-", "--data-dir", str(old.data_dir), directory=tmp_path)
        assert (saved.returncode, len(saved.stdout.splitlines())) == (0, 602)
