"""The admin port of real nodes: probes, metrics and status tell what is."""

from __future__ import annotations

import json
import re

import pytest

from tests.support.cluster.fixtures import shared_cluster
from tests.support.cluster.processes import PATIENT, WAIT_S, RealCluster
from tests.support.cluster.writers import fill

pytestmark = pytest.mark.slow

running = shared_cluster(*PATIENT)


def test_every_node_is_live_and_ready(cluster: RealCluster) -> None:
    leader = cluster.wait_for_leader()
    cluster.wait_until(
        lambda: all("not linked" not in node.http("/readyz")[1] for node in cluster.nodes), "linked"
    )
    for node in cluster.nodes:
        code, text = node.http("/livez")
        assert (code, json.loads(text)["live"]) == (200, True)
        code, text = node.http("/readyz")
        document = json.loads(text)
        assert (code, document["ready"], document["reasons"]) == (200, True, [])
        assert (document["node"], document["leader"]) == (node.id, leader.id)
        assert document["role"] == ("leader" if node is leader else "follower")


def test_without_a_leader_a_node_is_live_but_not_ready(cluster: RealCluster) -> None:
    survivor, *others = cluster.followers()
    for node in cluster.others(survivor):
        node.kill()
    cluster.wait_until(lambda: survivor.http("/readyz")[0] == 503, "not ready")
    assert "no leader" in survivor.http("/readyz")[1]
    assert survivor.http("/livez")[0] == 200
    others[0].start()
    cluster.wait_until(lambda: survivor.http("/readyz")[0] == 200, "ready again")


def test_a_restarted_node_waits_for_a_dead_member_only_for_a_while(cluster: RealCluster) -> None:
    dead, restarted = cluster.followers()
    dead.kill()
    restarted.kill()
    restarted.start()
    reason = f"not linked: waiting for {dead.id}"
    cluster.wait_until(lambda: reason in restarted.http("/readyz")[1], "it waits for the link")
    cluster.wait_until(lambda: restarted.http("/readyz")[0] == 200, "it gives up waiting")


def metrics(text: str) -> dict[str, float]:
    rows = [line.rsplit(" ", 1) for line in text.splitlines() if line and line[0] != "#"]
    return {name: float(value) for name, value in rows}


def test_metrics_count_what_happens(cluster: RealCluster) -> None:
    leader = cluster.wait_for_leader()
    code, text = leader.http("/metrics")
    assert code == 200
    before = metrics(text)
    fill(leader.client, prefix="metrics", count=100, value_bytes=10)
    after = metrics(leader.http("/metrics")[1])
    assert after["raftkv_keys"] == before["raftkv_keys"] + 100
    assert after["raftkv_commit_index"] > before["raftkv_commit_index"]
    assert after['raftkv_role{role="leader"}'] == 1


def test_the_status_is_that_of_the_redis_port(cluster: RealCluster) -> None:
    def linked() -> bool:
        documents = [json.loads(node.http("/api/status")[1]) for node in cluster.nodes]
        return all(set(one.get("links", {}).values()) <= {"up"} for one in documents)

    # Two followers can agree before the link between them is up.
    cluster.wait_until(linked, "every link is up")
    cluster.wait_until_converged()
    for node in cluster.nodes:
        code, text = node.http("/api/status")
        document = json.loads(text)
        status = node.status(WAIT_S)
        assert code == 200
        assert status is not None
        for name in ("node_id", "role", "term", "applied_index", "state_hash", "leader_id"):
            assert document[name] == status[name]


@pytest.mark.parametrize("path", ["/nosuch", "/../etc/passwd", "/api/status/x", "/%00"])
def test_an_unknown_path_returns_404(cluster: RealCluster, path: str) -> None:
    code, text = cluster.nodes[0].http(path)
    assert code == 404
    assert "error" in json.loads(text)


def test_every_stage_is_timed(cluster: RealCluster) -> None:
    leader = cluster.wait_for_leader()

    def counts() -> dict[str, float]:
        found = re.findall(r"^raftkv_(\w+)_seconds_count (\S+)", leader.http("/metrics")[1], re.M)
        return {name: float(count) for name, count in found}

    before = counts()
    assert set(before) == {"write", "read", "commit", "apply", "sync", "loop_lag"}
    leader.call("SET", "timed", "1")
    leader.call("GET", "timed")
    cluster.wait_until(
        lambda: all(count > before[name] for name, count in counts().items()), "all have counted"
    )
    cluster.wait_until(
        lambda: leader.http("/metrics")[1].count("raftkv_peer_round_trip_seconds{") == 2,
        "both peers have a round trip",
    )
