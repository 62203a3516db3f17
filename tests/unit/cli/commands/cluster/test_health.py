"""`raftkv health` against a scripted cluster."""

from __future__ import annotations

import json

import pytest

from tests.support.cli.runner import Run
from tests.support.client.fake_cluster import FakeCluster

NO_EXEC = "NOPERM this user has no permissions to run the 'exec' command"


def test_a_healthy_cluster_has_committed_an_empty_write(run: Run, cluster: FakeCluster) -> None:
    result = run("health", "--strict", "--json")
    assert result.exit_code == 0
    assert json.loads(result.stdout) == {
        "healthy": True, "writable": True, "tested": True, "problem": None,
        "cluster_id": None, "leader": "n1",
        "nodes": 3, "answering": 3, "tolerated_failures": 1, "warnings": [],
    }  # fmt: skip
    assert cluster.executed == [("n1", (b"KV", b"EXEC", b"0", b"0"))]


@pytest.mark.parametrize(
    ("fields", "shown"),
    [
        ({b"raft_future_warning": b"something new"}, "n2, n3: something new"),
        ({b"raft_leader_id": b""}, "n2, n3: not following the leader n1"),
        ({b"raft_admitted": 0}, "n2, n3: the new disk does not count yet"),
    ],
)
def test_a_warning_fails_only_a_strict_check(
    run: Run, cluster: FakeCluster, fields: dict[bytes, object], shown: str
) -> None:
    cluster.nodes[1].status = cluster.nodes[2].status = fields
    result = run("health")
    assert (result.exit_code, result.stdout.split(":")[0]) == (0, "degraded")
    assert shown in result.stdout.splitlines()
    assert run("health", "--strict").exit_code == 1


@pytest.mark.parametrize(
    ("reply", "problem"),
    [
        pytest.param(
            "UNKNOWN timeout", "a test write was not confirmed: timeout", marks=pytest.mark.slow
        ),
        ("NOTAPPLIED disk full", "a test write failed: disk full"),
        ("OOM command not allowed", "maxmemory is reached"),
    ],
)
def test_a_leader_that_cannot_commit_is_unhealthy_whatever_it_reports(
    run: Run, cluster: FakeCluster, reply: str, problem: str
) -> None:
    cluster.nodes[0].acts.extend([reply] * 1000)
    result = run("health", "--json", "--deadline", "5")
    assert (result.exit_code, json.loads(result.stdout)["problem"]) == (1, problem)


def test_a_full_leader_is_unhealthy_although_it_takes_the_test_write(
    run: Run, cluster: FakeCluster
) -> None:
    cluster.nodes[0].status = {b"raft_dataset_full": 1}
    result = run("health")
    assert (result.exit_code, "maxmemory is reached" in result.stdout) == (1, True)
    assert "maxmemory is reached" in run("ping", "--nodes", cluster.addresses[0]).stderr


@pytest.mark.parametrize(
    ("followers", "problem"),
    [
        ({}, None),
        ({b"raft_leader_id": b""}, "the leader n1 is cut off from the majority"),
        ({b"raft_disk_full": 1}, "the disk is full on n2, n3"),
    ],
)
def test_a_user_who_may_not_write_gets_a_verdict_by_status(
    run: Run, cluster: FakeCluster, followers: dict[bytes, object], problem: str | None
) -> None:
    cluster.nodes[0].acts.append(NO_EXEC)
    cluster.nodes[1].status = cluster.nodes[2].status = followers
    result = run("health", "--json")
    said = json.loads(result.stdout)
    assert (result.exit_code, said["tested"], said["problem"]) == (bool(problem), False, problem)


def test_an_unreachable_cluster_is_unhealthy(run: Run, cluster: FakeCluster) -> None:
    for node in cluster.nodes:
        node.stop()
    result = run("health")
    assert result.exit_code == 1
    assert result.stdout.startswith("unhealthy: cannot check the cluster: no node answers\n")


@pytest.mark.parametrize(
    ("fields", "why"),
    [
        ({b"raft_leader_id": b""}, "not following the leader n1"),
        ({b"raft_admitted": 0}, "the new disk does not count yet"),
        ({b"raft_applied_index": 3}, "6 committed entries are not applied yet"),
        ({b"raft_durable_index": 9}, "1 committed entries are not synced to its disk yet"),
        ({b"raft_damage_warning": b"repairing: wal"}, "repairing its files"),
        ({b"raft_certificate_warning": b"the CA x has expired: renew it"}, "the CA x has expired"),
    ],
)
def test_waiting_ends_only_once_every_member_could_take_over(run, cluster, fields, why):
    caught_up = {b"raft_commit_index": 9, b"raft_applied_index": 9}
    for node in cluster.nodes:
        node.status = caught_up
    assert run("health", "--wait", "--timeout", "0.001").exit_code == 0
    cluster.nodes[2].status = caught_up | fields
    result = run("health", "--wait", "--timeout", "0.001")
    assert result.exit_code == 1
    assert f"gave up after 0.001 s: n3: {why}" in result.stdout


@pytest.mark.parametrize(
    ("times_ms", "slow_node"),
    [
        ((1, 2, 800), "n3"),
        ((150, 2, 1), "n1"),
        ((800, 3000, 800), "n2"),
        ((1500, 1500, 3000), "n3"),
        ((None, None, 800), "n3"),
        ((1, 2, 40), None),
        ((800, 700, 900), None),
        ((1, 800, 800), None),
        ((1, 1, None), None),
        ((150, None, None), None),
    ],
)
def test_waiting_fails_if_a_stopped_node_would_leave_a_much_slower_disk_in_the_majority(
    run, cluster, times_ms, slow_node
):
    for node, sync_ms in zip(cluster.nodes, times_ms, strict=True):
        node.status = {b"raft_commit_index": 9, b"raft_applied_index": 9}
        if sync_ms is not None:
            node.status[b"raft_sync_ms"] = sync_ms
    result = run("health", "--wait", "--timeout", "0.001")
    assert result.exit_code == bool(slow_node)
    assert (f"{slow_node}: its disk is slow" in result.stdout) == bool(slow_node)


def test_only_waiting_fails_while_a_node_builds_an_index(run, cluster):
    for node in cluster.nodes:
        node.status = {b"raft_commit_index": 9, b"raft_applied_index": 9}
    cluster.nodes[2].status[b"raft_search_builds"] = 2
    result = run("health", "--wait", "--timeout", "0.001")
    assert result.exit_code == 1
    assert "n3: building 2 of its search indexes" in result.stdout
    assert run("health", "--strict").exit_code == 0


OBSERVER, LEARNER = ({b"voter": 0, b"role": role} for role in (b"observer", b"learner"))
WITNESS = {b"role": b"witness"}


@pytest.mark.parametrize(
    ("second", "third", "why"),
    [
        ({}, OBSERVER, "with 2 voters, stopping one stops the cluster"),
        (OBSERVER, LEARNER, "with 1 voter, stopping one stops the cluster"),
        (WITNESS, WITNESS, "n1 is the only voter with data"),
    ],
)
def test_waiting_fails_at_once_if_the_cluster_cannot_spare_a_voter(
    run, cluster, second, third, why
):
    for node in cluster.nodes:
        node.status = {b"raft_commit_index": 9, b"raft_applied_index": 9}
    cluster.member_fields = {"n2": second, "n3": third}
    result = run("health", "--wait")
    assert (result.exit_code, why in result.stdout, "gave up" in result.stdout) == (1, True, False)
    assert run("health", "--wait", "--allow-outage").exit_code == 0
    assert run("health").exit_code == 0


def test_waiting_goes_on_while_a_learner_may_become_the_third_voter(run, cluster):
    for node in cluster.nodes:
        node.status = {b"raft_commit_index": 9, b"raft_applied_index": 9}
    cluster.member_fields = {"n3": LEARNER}
    result = run("health", "--wait", "--timeout", "0.001")
    assert (result.exit_code, "gave up after 0.001 s: with 2 voters" in result.stdout) == (1, True)
    cluster.member_fields = {"n3": WITNESS}
    assert run("health", "--wait", "--timeout", "0.001").exit_code == 0
