"""A data directory that was put back from a copy, and the last node that has the newest writes."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest

from tests.support.cluster.processes import SMALL_LOG, SMALL_SEGMENTS, RealCluster, run_raftkv

pytestmark = pytest.mark.slow


def write(cluster: RealCluster, key: str, value: str | int) -> None:
    """Write until it is acknowledged: a disk that stalls costs a leader its office."""

    def is_acknowledged() -> bool:
        try:
            return bool(cluster.wait_for_leader().call("SET", key, value) == b"OK")
        except ConnectionError:
            return False

    cluster.wait_until(is_acknowledged, f"{key} is written")


def put_back(cluster: RealCluster) -> None:
    """Let n1 and n3 acknowledge writes, put an old copy in n3's place, and lose n1.

    n2 is down from before the copy is made, so it cannot tell that the copy is old.
    """
    first, second, third = cluster.nodes
    cluster.start()
    write(cluster, "old", "1")
    cluster.wait_until_converged()
    second.stop()
    third.stop()
    copy = cluster.directory / "copy"
    shutil.copytree(third.data_dir, copy)
    third.start()
    for number in range(20):
        write(cluster, f"new:{number}", number)
    cluster.wait_until_caught_up(third)
    third.stop()
    first.kill()
    shutil.rmtree(third.data_dir)
    shutil.copytree(copy, third.data_dir)
    second.start()
    third.start()


@pytest.mark.parametrize("compacts", [False, True])
def test_the_last_holder_of_writes_is_told_how_to_save_them(tmp_path: Path, compacts: bool) -> None:
    small = (*SMALL_LOG, *SMALL_SEGMENTS) if compacts else ()
    with RealCluster(tmp_path, overrides=small) as cluster:
        put_back(cluster)
        for number in range(10):
            write(cluster, f"other:{number}", number)
        if compacts:
            # The snapshot is older than what n1 has, so that the logs meet behind it.
            assert int(cluster.wait_for_leader().call("RAFT", "SNAPSHOT")) < 24
        first = cluster["n1"]
        before = data_files(first.data_dir)
        code, text = first.run_to_exit()
        assert code == 3
        assert "Delete nothing yet" in text
        assert f"raftkv export --data-dir {first.data_dir}" in text
        assert "from a copy" not in text
        saved = tmp_path / "saved.jsonl"
        exported = run_raftkv(
            "export", str(saved), "--data-dir", str(first.data_dir), directory=tmp_path
        )
        assert exported.returncode == 0, exported.stderr
        keys = {json.loads(line)["key"] for line in saved.read_text().splitlines()}
        assert keys == {"old", *(f"new:{number}" for number in range(20))}
        assert data_files(first.data_dir) >= before


def data_files(directory: Path) -> set[Path]:
    """Omit the empty, preallocated segment, which a start removes and a worker makes again."""
    return {path for path in directory.rglob("*") if path.is_file()} - {directory / "wal/next"}


def test_a_damaged_log_is_exported_up_to_its_damage(tmp_path: Path) -> None:
    with RealCluster(tmp_path, size=1) as cluster:
        cluster.start()
        node = cluster.wait_for_leader()
        for number in range(50):
            write(cluster, f"key:{number}", "v" * 100)
        node.stop()
        (segment,) = (node.data_dir / "wal").glob("*.segment")
        data = bytearray(segment.read_bytes())
        data[data.index(b"key:40")] ^= 1
        segment.write_bytes(data)
        assert node.run_to_exit()[0] == 3
        saved = run_raftkv("export", "-", "--data-dir", str(node.data_dir), directory=tmp_path)
        assert saved.returncode == 1
        assert saved.stdout.count("key:") == 40
        assert (
            "left out: the newest writes, if there are any: the directory is damaged"
            in saved.stderr
        )
        assert segment.read_bytes() == data


def test_a_stopped_node_is_exported_as_the_running_cluster_is(tmp_path: Path) -> None:
    with RealCluster(tmp_path, size=1) as cluster:
        cluster.start()
        node = cluster.wait_for_leader()
        node.call("SET", "text", "v", "EX", 1000)
        node.call("HSET", "hash", *(word for n in range(3000) for word in (f"f{n}", n)))
        node.call("RAFT", "SNAPSHOT")
        node.call("RPUSH", "list", *range(9))
        node.call("SADD", "set", *range(9))
        node.call("ZADD", "zset", 1.5, "a", -2, "b")
        lease = int(node.call("KV", "LEASE", "GRANT", "60000"))
        node.call("KV", "LEASE", "ATTACH", lease, "text")
        directory = str(node.data_dir)
        refused = run_raftkv("export", "-", "--data-dir", directory, directory=tmp_path)
        assert refused.returncode == 1
        assert "is in use by process" in refused.stderr
        running = run_raftkv("export", "-", "--nodes", node.client, directory=tmp_path)
        node.stop()
        stopped = run_raftkv("export", "-", "--data-dir", directory, directory=tmp_path)
        assert sorted(stopped.stdout.splitlines()) == sorted(running.stdout.splitlines())
        assert "left out 1 leased key" in stopped.stderr
        assert stopped.stdout.count("\n") >= 4
