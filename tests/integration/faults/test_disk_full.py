"""A full disk is a state and not a failure: said, survived, and over when space returns.

Each node's data lies on a small file system of its own, which takes the right to
mount one; where that is missing, the tests are skipped. A limit on file sizes would
not do: it is a failed write, which stops a node.
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.deploy.cluster_files import RoleCounts
from tests.support.cluster.processes import (
    SMALL_SEGMENTS,
    WAIT_S,
    ClusterNode,
    RealCluster,
    run_raftkv,
)
from tests.support.cluster.stalls import wait_for_log
from tests.support.cluster.tmpfs import ballast, fill_disk, on_small_disks
from tests.support.cluster.wire import ReplyError, Wire
from tests.support.cluster.writers import fill, read_all

pytestmark = pytest.mark.slow

DISK_BYTES = 8 * 1024 * 1024


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealCluster]:
    if sys.platform != "linux" or os.geteuid() != 0:
        pytest.skip("a small file system can only be mounted by root on Linux")
    # No snapshot is due, and there is no space for one that frees log: so a full disk stays full.
    overrides = (*SMALL_SEGMENTS, "limits.disk_reserve_bytes_max=0")
    with on_small_disks(tmp_path_factory.mktemp("full"), overrides, DISK_BYTES) as cluster:
        # So n1 has no fit successor, and leads even with a full disk.
        for node in cluster.nodes[1:]:
            node.hide_lua()
            node.module = "hasty_node"
        # An export's snapshot waits this long for a checkpoint, which a full leader cannot append.
        (cluster.directory / "hasty_node.py").write_text(
            "import runpy, raftkv.replica.snapshots.snapshotter as snapshotter\n"
            "snapshotter.PATIENCE_MS = 3000\n"
            "runpy.run_module('raftkv', run_name='__main__')\n"
        )
        yield cluster


@pytest.fixture
def cluster(running: RealCluster) -> Iterator[RealCluster]:
    for node in running.nodes:
        ballast(node).unlink(missing_ok=True)
    running.heal()
    running.make_leader(running["n1"])
    leader = running.wait_until_settled()

    def is_at_rest() -> bool:
        # A snapshot that began as the space returned would free some after the next filling.
        has_space = not leader.status()["disk_missing_bytes"]
        return has_space and leader.info("persistence")["rdb_bgsave_in_progress"] == "0"

    running.wait_until(is_at_rest, "n1 has space and takes no snapshot")
    yield running
    for node in running.nodes:
        ballast(node).unlink(missing_ok=True)


def write_until_refused(node: ClusterNode) -> tuple[dict[str, bytes], list[str]]:
    """Write until every write is refused; return what was acknowledged and the refusals."""
    written: dict[str, bytes] = {}
    refusals: list[str] = []
    with Wire(node.client) as wire:
        for number in range(4000):
            key, value = f"full:{node.id}:{number}", b"v" * 2000
            reply = wire.call("SET", key, value)
            if reply == b"OK":
                written[key] = value
                refusals.clear()
            else:
                assert isinstance(reply, ReplyError)
                refusals.append(str(reply))
                if len(refusals) == 20:
                    break
    return written, refusals


def write_at_leader(node: ClusterNode, *request: str | bytes | int) -> object:
    """Send a repeatable request to a node, and follow its redirect."""
    try:
        reply = node.call(*request)
    except ConnectionError:
        # A former leader closes the connections that it would redirect, even a new one.
        wait_for_log(node, "handing_over")
        reply = node.call(*request)
    if not str(reply).startswith("MOVED"):
        return reply
    (leader,) = (one for one in node.cluster.nodes if one.client == str(reply).split()[-1])
    return write_at_leader(leader, *request)


def is_full(node: ClusterNode) -> bool:
    status = node.status(WAIT_S)
    return status is not None and status["disk_full"] == 1


def test_a_leader_whose_disk_fills_hands_over_before_it_refuses_a_write(tmp_path: Path) -> None:
    with on_small_disks(tmp_path, SMALL_SEGMENTS, 2 * DISK_BYTES) as cluster:
        cluster.start_upgraded()
        cluster.wait_until_converged()
        leader = cluster.wait_for_leader()
        fill_disk(leader)
        for number in range(400):
            assert write_at_leader(leader, "SET", number, os.urandom(10_000)) == b"OK"
        assert cluster.wait_for_leader() is not leader
        assert re.search(r'handing_over to=n\d reason="disk nearly full"', leader.log_text())
        assert "unfit to lead: disk" in leader.http("/readyz")[1]
        shown = run_raftkv("status", "--nodes", leader.client, directory=tmp_path)
        assert "unfit to lead: disk" in shown.stdout


def test_a_leader_without_space_refuses_definitely_and_goes_on_reading(
    cluster: RealCluster,
) -> None:
    leader = cluster.wait_for_leader()
    kept = fill(leader.client, prefix="kept", count=50, value_bytes=100)
    fill_disk(leader)
    written, refusals = write_until_refused(leader)
    assert set(refusals) == {"NOTAPPLIED disk full"}
    assert is_full(leader)
    # It still leads, reads are confirmed by the others, and nothing was lost.
    assert cluster.wait_for_leader() is leader
    assert leader.call("GET", "kept:1") == kept["kept:1"]
    # Everything that is asked says where, how much is missing, and what to do.
    code, text = leader.http("/readyz")
    warning = rf"disk full: no writes are taken; free \d+ MiB more in {leader.data_dir}"
    assert (code, re.search(warning, text) is not None) == (200, True)
    shown = run_raftkv("status", "--nodes", leader.client, directory=cluster.directory)
    assert re.search(warning, shown.stdout.replace("\n", " "))
    health = run_raftkv("health", "--nodes", leader.client, directory=cluster.directory)
    assert (health.returncode, "is full" in health.stdout) == (1, True), health.stdout
    metric = rf'raftkv_disk_missing_bytes{{path="{leader.data_dir}"}} [1-9]'
    assert re.search(metric, leader.http("/metrics")[1])
    said = rf"disk_full path={leader.data_dir} missing_bytes=\d+ advice="
    assert re.search(said, leader.log_text())
    # So data can be taken elsewhere.
    options = ("--nodes", leader.client, "--consistency", "key")
    exported = run_raftkv("export", *options, directory=cluster.directory)
    assert exported.returncode == 0, exported.stderr
    assert exported.stdout.count("\n") == leader.call("DBSIZE")
    assert "lease" not in exported.stderr
    # What was refused is nowhere, what was acknowledged is everywhere.
    cluster.wait_until_converged()
    for node in cluster.nodes:
        assert read_all(node.client, list(written)) == written
    assert {key.decode() for key in leader.call("KEYS", "full:*")} == set(written)
    # It ends by itself.
    ballast(leader).unlink()
    cluster.wait_until(lambda: not is_full(leader), "space is noticed")
    cluster.wait_until(lambda: leader.call("SET", "again", "1") == b"OK", "writes are taken")


def test_without_space_an_expired_key_is_refused_and_an_export_goes_on(
    cluster: RealCluster,
) -> None:
    leader = cluster.wait_for_leader()
    leader.call("FLUSHALL")
    fill_disk(leader)
    with Wire(leader.client) as wire:
        wire.call("HSET", "session", "user", "ada", "code", "1234")
        wire.call("HPEXPIRE", "session", 12_000, "FIELDS", 1, "code")
        wire.call("SET", "token", "x", "PX", 12_000)
    written, _ = write_until_refused(leader)
    refusal = "NOTAPPLIED disk full: an expired key cannot be removed"
    cluster.wait_until(lambda: leader.call("GET", "token") != b"x", "the deadline has passed")
    assert (
        str(leader.call("GET", "token")) == str(leader.call("HGET", "session", "code")) == refusal
    )
    assert leader.call("EVAL_RO", "return redis.call('HLEN', 'missing')", 0) == 0
    assert len(leader.call("KEYS", "*")) == leader.call("DBSIZE") == len(written) + 2
    for options in ((), ("--consistency", "key")):
        exported = run_raftkv(
            "export", "--nodes", leader.client, *options, directory=cluster.directory
        )
        assert exported.returncode == 0, exported.stderr
        assert all(f'"{key}"' in exported.stdout for key in [*written, "session"])
    ballast(leader).unlink()
    cluster.wait_until(lambda: leader.call("GET", "token") is None, "the key is removed")


def test_one_follower_without_space_is_no_reason_to_refuse(cluster: RealCluster) -> None:
    leader = cluster.wait_for_leader()
    follower, other = cluster.others(leader)
    fill_disk(follower)
    written: dict[str, bytes] = {}

    def followers_disk_is_full() -> bool:
        part = fill(leader.client, prefix=f"one:{len(written)}", count=100, value_bytes=2000)
        written.update(part)
        return is_full(follower)

    cluster.wait_until(followers_disk_is_full, "the follower's disk is full")
    written |= fill(leader.client, prefix="more", count=100, value_bytes=2000)
    assert not is_full(other)
    assert follower.is_running
    ballast(follower).unlink()
    cluster.wait_until_converged()
    assert read_all(follower.client, list(written)) == written


def test_a_node_that_is_killed_while_its_disk_is_full_starts_again(cluster: RealCluster) -> None:
    leader = cluster.wait_for_leader()
    fill_disk(leader)
    written, refusals = write_until_refused(leader)
    assert refusals
    leader.kill()
    survivor = cluster.wait_for_leader()
    written |= fill(survivor.client, prefix="survivor", count=50, value_bytes=100)
    ballast(leader).unlink()
    leader.start()
    cluster.wait_until_converged()
    for node in cluster.nodes:
        assert read_all(node.client, list(written)) == written


def test_without_space_in_a_majority_writes_are_refused_and_reads_served(
    cluster: RealCluster,
) -> None:
    leader = cluster.wait_for_leader()
    fill(leader.client, prefix="majority", count=10, value_bytes=10)
    for follower in cluster.others(leader):
        fill_disk(follower)
    written: dict[str, bytes] = {}
    unknown: list[str] = []
    with contextlib.suppress(OSError), Wire(leader.client) as wire:
        for number in range(4000):
            key = f"quorum:{number}"
            reply = wire.call("SET", key, b"v" * 2000)
            if reply == b"OK":
                written[key] = b"v" * 2000
                continue
            unknown.append(str(reply))
            if str(reply).startswith("NOTAPPLIED"):
                break
    # The first that found no quorum may be unknown; from then on the leader knows.
    assert all(reply.startswith(("NOTAPPLIED disk full", "UNKNOWN")) for reply in unknown), unknown
    cluster.wait_until(
        lambda: str(leader.call("SET", "refused", "1")) == "NOTAPPLIED disk full",
        "the leader refuses definitely",
    )
    assert leader.call("GET", "majority:1") is not None
    for follower in cluster.others(leader):
        assert follower.is_running
        ballast(follower).unlink()
    cluster.wait_until(lambda: leader.call("SET", "again", "1") == b"OK", "writes are taken")
    cluster.wait_until_converged()
    for node in cluster.nodes:
        assert read_all(node.client, list(written)) == written


def test_a_snapshot_frees_log_although_something_else_has_filled_all_disks(
    tmp_path: Path,
) -> None:
    if sys.platform != "linux" or os.geteuid() != 0:
        pytest.skip("a small file system can only be mounted by root on Linux")
    with on_small_disks(tmp_path, SMALL_SEGMENTS, 2 * DISK_BYTES) as cluster:
        cluster.start()
        leader = cluster.wait_for_leader()

        def write(node: ClusterNode, count: int) -> None:
            """Write so many times to a few keys, with pauses where the disk is full."""
            for number in range(count):
                request = ("SET", f"k{number % 50}", b"%d" % number + b"v" * 2000)
                # A snapshot on a full disk waits `PATIENCE_FULL_MS` for a checkpoint. A write may
                # time out meanwhile, which closes its connection.
                cluster.wait_until(lambda: write_at_leader(node, *request) == b"OK", "writes go on")  # noqa: B023

        write(leader, 1000)
        reserves = [node.data_dir / "snapshots" / "reserve" for node in cluster.nodes]
        cluster.wait_until(lambda: all(path.exists() for path in reserves), "there are reserves")
        for node in cluster.nodes:
            fill_disk(node)
        # Three times what the log could take without a snapshot.
        write(leader, 1500)
        # Each disk is nearly full again and again, but leadership does not circle.
        assert sum(node.log_text().count("handing_over") for node in cluster.nodes) <= 2
        wait_for_log(leader, "disk_nearly_full")
        # A node starts on such a disk, too.
        leader.kill()
        leader.start()
        write(cluster.wait_for_leader(), 500)
        assert all(node.is_running for node in cluster.nodes)
        assert all(ballast(node).exists() for node in cluster.nodes)
        cluster.wait_until_converged()


def test_a_new_node_without_space_for_its_log_says_what_it_needs(tmp_path: Path) -> None:
    if sys.platform != "linux" or os.geteuid() != 0:
        pytest.skip("a small file system can only be mounted by root on Linux")
    with on_small_disks(tmp_path, (), 3 * 1024 * 1024) as cluster:
        code, said = cluster.nodes[0].run_to_exit()
        assert code == 6
        assert "No space left on device" in said
        assert "free 16 MiB on that disk, then restart the node" in said


def test_a_full_witness_allows_reads_a_backup_and_a_new_disk_after_a_restart(
    tmp_path: Path,
) -> None:
    with on_small_disks(tmp_path, SMALL_SEGMENTS, 4 * DISK_BYTES, RoleCounts(0, 1)) as cluster:
        cluster.start_upgraded()
        cluster.wait_until_converged()
        survivor, witness = cluster.wait_for_leader(), cluster["n3"]
        (lost,) = cluster.others(survivor, witness)
        lost.kill()
        shutil.rmtree(lost.data_dir, ignore_errors=True)  # All but the mount point.
        fill_disk(witness)
        written, refusals = write_until_refused(survivor)
        assert "disk full" in refusals[-1]
        assert is_full(witness)
        key, value = written.popitem()

        survivor.kill()
        survivor.start()
        cluster.wait_until(lambda: survivor.call("GET", key) == value, "a read")
        saved = run_raftkv("backup", "create", "b", "--nodes", survivor.client, directory=tmp_path)
        assert saved.returncode == 0, saved.stderr

        lost.start()
        cluster.wait_until_caught_up(lost)
        cluster.wait_until(
            lambda: cluster.wait_for_leader().call("SET", "a", 1) == b"OK", "a write"
        )
        cluster.wait_until_converged()
        survivor.kill()
        cluster.wait_until(lambda: lost.call("GET", key) == value, "the new disk to serve")
