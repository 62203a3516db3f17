"""A leader that executes a long command keeps its term; one that is stuck or frozen does not."""

from __future__ import annotations

import signal
from pathlib import Path

import pytest

from tests.support.cluster.processes import WAIT_S, ClusterNode, RealCluster
from tests.support.cluster.tls import encrypt, make_certificates
from tests.support.cluster.wire import Wire, encode

pytestmark = pytest.mark.slow

FOR_EVER = "spin:600000"


def start(cluster: RealCluster, **environment: str) -> ClusterNode:
    for node in cluster.nodes:
        node.module = "tests.support.cluster.node_with_long_commands"
        node.environment = environment
    cluster.start_upgraded()
    return cluster.wait_until_settled()


def terms(cluster: RealCluster) -> set[int]:
    return {node.status(timeout_s=WAIT_S)["term"] for node in cluster.nodes}


def begin_endless_read(cluster: RealCluster, leader: ClusterNode, wire: Wire) -> None:
    wire.send(encode("STRLEN", FOR_EVER))
    cluster.wait_until(lambda: leader.status(timeout_s=1.0) is None, "the leader is stuck")


def successor(cluster: RealCluster, leader: ClusterNode) -> ClusterNode:
    def elected() -> ClusterNode | None:
        others = cluster.others(leader)
        return next((one for one in others if (one.status() or {}).get("role") == "leader"), None)

    return cluster.wait_until(elected, "another node leads")


@pytest.mark.long_except("True")
@pytest.mark.parametrize("tls", [False, True])
def test_long_commands_keep_the_term_and_the_links(tmp_path: Path, tls: bool) -> None:
    timeouts = ["timing.request_timeout_ms=2000", "timing.leader_wait_ms=1000"]
    with RealCluster(tmp_path, overrides=timeouts) as cluster:
        if tls:
            encrypt(cluster, make_certificates(tmp_path / "certificates"), "tls.peers=required")
        leader = start(cluster)
        before = terms(cluster)
        with Wire(leader.client, timeout_s=WAIT_S) as wire:
            # Longer than the silence that ends a link, the request timeout and the lease.
            lease = wire.call("KV", "LEASE", "GRANT", 2000)
            assert wire.call("STRLEN", "spin:2500") == 0
            assert wire.call("KV", "LEASE", "KEEPALIVE", lease) == 2000
            assert wire.call("GETDEL", "spin:2500") is None
            assert wire.call("SET", "next", "write") == b"OK"
        cluster.wait_until_converged()
        assert terms(cluster) == before
        for node in cluster.nodes:
            assert "peer_link_down" not in node.log_text()
            assert "duration_ms" in node.log_text()


def test_a_long_script_keeps_the_term(tmp_path: Path) -> None:
    script = "for _ = 1, 5e7 do end return redis.call('INCR', KEYS[1])"
    with RealCluster(tmp_path, overrides=["timing.script_timeout_ms=3500"]) as cluster:
        leader = start(cluster)
        before = terms(cluster)
        with Wire(leader.client, timeout_s=WAIT_S) as wire:
            assert "took longer" in str(wire.call("EVAL", "while true do end", 0))
            assert wire.call("EVAL", script, 1, "count") == 1
        assert terms(cluster) == before


@pytest.mark.pure
def test_a_leader_that_is_stuck_is_replaced_after_the_bound(tmp_path: Path) -> None:
    with RealCluster(tmp_path) as cluster:
        leader = start(cluster, BUSY_BOUND_MS="3000")
        before = terms(cluster)
        with Wire(leader.client) as wire:
            begin_endless_read(cluster, leader, wire)
            assert {node.status()["term"] for node in cluster.others(leader)} == before
            assert successor(cluster, leader).call("SET", "a", "1") == b"OK"


@pytest.mark.parametrize("number", [signal.SIGSTOP, signal.SIGKILL])
def test_a_leader_that_stops_in_a_long_command_is_replaced(tmp_path: Path, number: int) -> None:
    with RealCluster(tmp_path) as cluster:
        # Past the patience of this test: the bound cannot be what replaces it.
        leader = start(cluster, BUSY_BOUND_MS="600000")
        with Wire(leader.client) as wire:
            begin_endless_read(cluster, leader, wire)
            leader.signal(number)
            assert successor(cluster, leader).call("SET", "a", "1") == b"OK"


def test_a_request_to_stop_outlasts_the_ticks_of_a_long_command(tmp_path: Path) -> None:
    with RealCluster(tmp_path, size=1) as cluster:
        node = start(cluster)
        with Wire(node.client, timeout_s=WAIT_S) as wire:
            wire.send(encode("STRLEN", "spin:2000"))
            cluster.wait_until(lambda: node.status(timeout_s=0.5) is None, "the node is busy")
            assert node.stop() == 0
            assert wire.read() == 0
