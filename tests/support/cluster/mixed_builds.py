"""Checks a cluster of compiled and pure nodes. Run it in a compiled tree.

Each build leads while every command is sent, opens the other's data directory, and restores the
other's backup. The state hashes must agree throughout.
"""

from __future__ import annotations

import subprocess
import sys
import tempfile
from pathlib import Path

from tests.support.builds import pure_tree
from tests.support.cluster import fork_server
from tests.support.cluster.processes import WAIT_S, ClusterNode, RealCluster, node_environment
from tests.support.cluster.wire import ReplyError
from tests.support.sweep.checker import faults
from tests.support.sweep.client import Server
from tests.support.sweep.contexts import USER, USER_RULES
from tests.support.sweep.plans import short_plan
from tests.support.sweep.run import SETTINGS

_WRITES = (
    "INCR count", "SET string value EX 100000", "HINCRBY hash field 1", "RPUSH list a b",
    "SADD set a 1", "ZINCRBY ranks 1.5 a", "XADD stream * field value",
    "XREADGROUP GROUP group consumer STREAMS stream >",
)  # fmt: skip
_READS = (
    "MGET count string", "PEXPIRETIME string", "HGETALL hash", "LRANGE list 0 -1", "SMEMBERS set",
    "ZRANGE ranks 0 -1 WITHSCORES", "XRANGE stream - +", "XPENDING stream group",
)  # fmt: skip


def _ask(node: ClusterNode, *lines: str) -> list[object]:
    replies = [node.call(*line.split()) for line in lines]
    assert not any(isinstance(reply, ReplyError) for reply in replies), replies
    return replies


def _run(node: ClusterNode, *arguments: object) -> str:
    """Run a `raftkv` command of the same build as a node."""
    return subprocess.check_output(
        [sys.executable, "-m", "raftkv", *map(str, arguments)],
        cwd=node.directory, env=node_environment() | node.environment, text=True, timeout=WAIT_S,
    )  # fmt: skip


def _start(cluster: RealCluster) -> None:
    cluster.start()
    for node in cluster.nodes:
        assert node.build() == ("pure" if node.environment else "compiled"), node.id
    cluster.wait_until_upgraded()


def _send_every_command(cluster: RealCluster, leader: ClusterNode) -> None:
    cluster.make_leader(leader)
    (follower,) = cluster.others(leader)
    assert leader.call("ACL", "SETUSER", USER, *USER_RULES) == b"OK"
    for context, cases in short_plan().items():
        outcomes = Server((follower if context.at_follower else leader).client).run(context, cases)
        for case, outcome in zip(cases, outcomes, strict=True):
            found = list(faults(case, context, outcome))
            assert not found, f"{context}: {case.words}: {found}"
    cluster.wait_until_converged()


def _fill(cluster: RealCluster) -> list[object]:
    """Put every type of value into each node's snapshot and log; return what the reads give."""
    leader = cluster.wait_for_leader()
    _ask(leader, "FLUSHALL", "XGROUP CREATE stream group 0 MKSTREAM", *_WRITES)
    cluster.wait_until_converged()
    for node in cluster.nodes:
        _ask(node, "RAFT SNAPSHOT")
    _ask(leader, *_WRITES)
    cluster.wait_until_converged()
    return _ask(leader, *_READS)


def _swap_builds(cluster: RealCluster) -> None:
    one, other = cluster.nodes
    one.environment, other.environment = other.environment, one.environment
    for node in cluster.nodes:
        node.kill()
    _start(cluster)


def _read_from_backup(node: ClusterNode, environment: dict[str, str]) -> list[object]:
    backup, directory = node.directory / f"{node.id}.backup", node.directory / f"from-{node.id}"
    _run(node, "backup", "create", backup, "--nodes", node.client)
    directory.mkdir()
    with RealCluster(directory, size=1) as restored:
        (new,) = restored.nodes
        new.environment = environment
        _run(new, "restore", backup, "--config", new.config)
        _start(restored)
        return _ask(new, *_READS)


def check(directory: Path) -> None:
    with fork_server.in_use(), RealCluster(directory, size=2, overrides=SETTINGS) as cluster:
        compiled, pure = cluster.nodes
        pure.environment = {"PYTHONPATH": str(pure_tree(directory / "pure"))}
        assert "compiled" in _run(compiled, "--version")
        _start(cluster)
        for node in cluster.nodes:
            _send_every_command(cluster, node)
        expected = _fill(cluster)
        _swap_builds(cluster)
        for node, other in (cluster.nodes, reversed(cluster.nodes)):
            cluster.make_leader(node)
            assert _ask(node, *_READS) == expected
            assert _read_from_backup(node, other.environment) == expected
            assert "Traceback" not in node.log_text(), node.log_text()
        print(f"both builds have the state hash {cluster.wait_until_converged()['state_hash']}")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        check(Path(scratch))
