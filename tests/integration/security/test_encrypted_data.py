"""Nodes whose data is encrypted, each with its own key: unreadable, and never lost."""

from __future__ import annotations

import contextlib
import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from raftkv.storage.disk import RealDisk
from raftkv.storage.encryption_keys import add_data_key, load_data_keys, write_plain
from raftkv.storage.key_report import keys_in_use
from tests.support.cluster.damage import digest_of, wait_for_snapshots
from tests.support.cluster.processes import (
    SMALL_LOG,
    SMALL_SEGMENTS,
    ClusterNode,
    RealCluster,
    run_raftkv,
)
from tests.support.cluster.stalls import fill_cluster, set_all, wait_for_log
from tests.support.cluster.writers import read_all

BAD_CONFIG = 2
WORD = b"a word that nobody may read"


def key_file(node: ClusterNode) -> str:
    return str(node.cluster.directory / f"{node.id}.keys")


def encrypt(node: ClusterNode) -> None:
    add_data_key(key_file(node))
    node.overrides = (f"security.data_key_file={key_file(node)}",)


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealCluster]:
    """Two nodes with keys, and one whose data is plain."""
    overrides = (*SMALL_LOG, *SMALL_SEGMENTS)
    with RealCluster(tmp_path_factory.mktemp("encrypted"), overrides=overrides) as cluster:
        for node in cluster.nodes[:2]:
            encrypt(node)
        yield cluster


def files_with(node: ClusterNode, word: bytes) -> list[Path]:
    found = []
    for path in node.data_dir.rglob("*"):
        # A running node renames and deletes files.
        with contextlib.suppress(FileNotFoundError):
            if path.is_file() and word in path.read_bytes():
                found.append(path)
    return found


def in_use(node: ClusterNode) -> set[str]:
    return set(keys_in_use(RealDisk(str(node.data_dir))))


def write_more(cluster: RealCluster) -> None:
    """Write so much that a snapshot is due."""
    set_all(cluster, {f"more {number}": os.urandom(20_000) for number in range(8)})


@pytest.mark.slow
def test_only_the_disk_of_the_node_without_a_key_can_be_read(cluster: RealCluster) -> None:
    fill_cluster(cluster, prefix="first", count=300, value_bytes=100)
    set_all(cluster, {"word": WORD})
    cluster.wait_until_converged()
    first, second, third = cluster.nodes
    assert files_with(third, WORD)
    assert not files_with(first, WORD)
    assert not files_with(second, WORD)


def no_file(path: str) -> None:
    os.rename(path, path + ".away")


def others_may_read(path: str) -> None:
    os.chmod(path, 0o644)


def another_key(path: str) -> None:
    no_file(path)
    add_data_key(path)


def a_wrong_letter(path: str) -> None:
    text = Path(path).read_text()
    last = "1" if text[-2] == "0" else "0"
    Path(path).write_text(f"{text[:-2]}{last}\n")


@pytest.mark.parametrize(
    ("spoil", "says"),
    [
        pytest.param(no_file, "cannot be read", marks=pytest.mark.slow),
        pytest.param(others_may_read, "too permissive", marks=pytest.mark.slow),
        (another_key, "has no key"),
        (a_wrong_letter, "is damaged in line"),
    ],
)
def test_a_node_without_its_key_exits_and_leaves_its_files_unchanged(
    cluster: RealCluster, spoil: Callable[[str], None], says: str
) -> None:
    """All at once: then no other node could give back what one has lost."""
    expected = fill_cluster(cluster, prefix=spoil.__name__, count=300, value_bytes=500)
    wait_for_snapshots(cluster)
    cluster.wait_until_converged()
    for node in cluster.nodes:
        node.kill()
    for node in cluster.nodes[:2]:
        path = key_file(node)
        kept, name = Path(path).read_bytes(), load_data_keys(path).newest_id
        before = digest_of(node.data_dir)
        spoil(path)
        code, output = node.run_to_exit()
        assert code == BAD_CONFIG
        assert says in output
        assert path in output
        assert name in output or spoil is not another_key
        code, output = node.run_to_exit("security.data_key_file=")
        assert code == BAD_CONFIG
        assert f"must name the file with key {name}" in output
        assert digest_of(node.data_dir) == before
        Path(path).write_bytes(kept)
        os.chmod(path, 0o600)
        Path(path + ".away").unlink(missing_ok=True)
    cluster.start()
    cluster.wait_until_converged()
    for node in cluster.nodes:
        assert read_all(node.client, list(expected)) == expected


@pytest.mark.slow
def test_keys_are_changed_node_by_node_while_clients_write(cluster: RealCluster) -> None:
    """One gets a new key, one ends encryption, and one begins it."""
    first, second, third = cluster.nodes
    old = {load_data_keys(key_file(node)).newest_id for node in (first, second)}
    set_all(cluster, {"word": WORD})
    add_data_key(key_file(first))
    write_plain(key_file(second))
    encrypt(third)
    for node in cluster.nodes:
        node.stop()
        node.start()
        wait_for_log(node, " in_use=")
        (line,) = [line for line in node.log_since_start().splitlines() if "data_keys" in line]
        newest, used = line.split("newest=")[1].split(" in_use=")
        assert newest == load_data_keys(key_file(node)).newest_id
        assert newest in used.split(",")
        write_more(cluster)
    goals = [load_data_keys(key_file(node)).newest_id for node in cluster.nodes]
    assert goals[1] == "plain"
    assert not old & set(goals)

    def replaced() -> bool:
        write_more(cluster)
        return all(in_use(node) == {goal} for node, goal in zip(cluster.nodes, goals, strict=True))

    cluster.wait_until(replaced, "nothing needs an old key")
    assert not files_with(third, WORD)
    assert cluster.wait_for_leader().call("GET", "word") == WORD
    # So the old key can go, and the setting of the node that is plain.
    path = Path(key_file(first))
    path.write_text(path.read_text().rpartition("\n")[0].rpartition("\n")[0] + "\n")
    second.overrides = ()
    for node in (first, second):
        node.stop()
        node.start()
    cluster.wait_until_converged()
    assert cluster.wait_for_leader().call("GET", "word") == WORD


@pytest.mark.slow
def test_a_stopped_node_is_exported_with_its_keys(cluster: RealCluster, tmp_path: Path) -> None:
    node = cluster.nodes[0]
    set_all(cluster, {"word": WORD})
    cluster.wait_until_converged()
    node.stop()
    words = ("export", "-", "--data-dir", str(node.data_dir))
    refused = run_raftkv(*words, directory=tmp_path)
    assert refused.returncode == BAD_CONFIG
    name = load_data_keys(key_file(node)).newest_id
    assert f"--data-key-file: must name the file with key {name}" in refused.stderr
    saved = run_raftkv(*words, "--data-key-file", key_file(node), directory=tmp_path)
    assert saved.returncode == 0, saved.stderr
    assert WORD.decode() in saved.stdout


@pytest.mark.slow
def test_a_node_that_lost_its_disk_gets_a_snapshot_and_encrypts_it(cluster: RealCluster) -> None:
    node = cluster.nodes[0]
    node.stop()
    write_more(cluster)
    shutil.rmtree(node.data_dir)
    node.start()
    cluster.wait_until_converged()
    wait_for_snapshots(cluster)
    assert in_use(node) == {load_data_keys(key_file(node)).newest_id}
    assert not files_with(node, WORD)
