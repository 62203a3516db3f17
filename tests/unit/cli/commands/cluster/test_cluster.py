from __future__ import annotations

import json
from dataclasses import replace

import pytest

from raftkv.cli import terminal
from raftkv.cli.diagnosis import findings
from raftkv.client.status import NodeStatus, lag_entries, merge_statuses, status_from_reply
from raftkv.health.facts import Facts
from raftkv.health.findings import notes
from tests.support.cli.runner import Run
from tests.support.client.fake_cluster import Failing, FakeCluster
from tests.support.client.paused_time import PausedTime


def test_status_is_a_table_of_every_node(run: Run, cluster: FakeCluster) -> None:
    result = run("status", "--nodes", cluster.addresses[1])
    assert result.exit_code == 0
    lines = [line.split() for line in result.stdout.splitlines()]
    assert lines[0] == ["node", "role", "term", "commit", "applied", "lag", "address", "version"]
    assert lines[1] == ["n1", "leader", "7", "40", "40", "0", cluster.addresses[0], "0.7.0"]
    assert lines[2] == ["n2", "follower", "7", "38", "38", "2", cluster.addresses[1], "0.7.0"]
    assert result.stdout.splitlines()[-1] == (
        f"n1 leads at {cluster.addresses[0]}; 3 of 3 nodes answer"
    )


def test_a_node_that_is_down_is_in_the_table(run: Run, cluster: FakeCluster) -> None:
    cluster.nodes[2].stop()
    lines = run("status").stdout.splitlines()
    assert lines[3].split() == ["n3", "down", "-", "-", "-", "-", cluster.addresses[2], "-"]
    assert "2 of 3 nodes answer" in lines[4]


def test_status_names_the_builds_of_a_mixed_cluster(
    run: Run, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    pure = cluster.status_of

    def status(node):
        return pure(node) | ({b"raft_build": b"compiled"} if node.name == "n1" else {})

    monkeypatch.setattr(cluster, "status_of", status)
    cluster.nodes[2].stop()
    assert [line.split()[7:] for line in run("status").stdout.splitlines()[:4]] == [
        ["version", "build"], ["0.7.0", "compiled"], ["0.7.0", "pure"], ["-", "-"],
    ]  # fmt: skip
    nodes = json.loads(run("status", "--json").stdout)
    assert [one["build"] for one in nodes] == ["compiled", "pure", None]


def test_a_terminal_always_shows_the_builds(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(terminal, "is_terminal", lambda: True)
    assert run("status").stdout.count("pure") == 3


def test_status_without_any_node_fails(run: Run, cluster: FakeCluster) -> None:
    for node in cluster.nodes:
        node.stop()
    result = run("status")
    assert result.exit_code == 1
    assert "no node answers" in result.stdout


def test_status_json_lists_every_node(run: Run, cluster: FakeCluster) -> None:
    cluster.nodes[2].stop()
    said = json.loads(run("status", "--json").stdout)
    assert [(one["node"], one["role"], one["lag"]) for one in said] == [
        ("n1", "leader", 0), ("n2", "follower", 2), (None, None, None),
    ]  # fmt: skip
    assert said[0]["fields"]["commit_index"] == 40
    assert said[2]["error"]


def test_status_says_whom_the_first_election_waits_for() -> None:
    statuses = [NodeStatus(address="a:1", node_id="n1", fields={"waiting_for": "n3"})]
    assert findings.summary(statuses) == (
        "no leader; the first election waits for n3; 1 of 1 node answers", "red",
    )  # fmt: skip


def warnings(statuses: list[NodeStatus]) -> list[str]:
    nodes = [findings.node_facts(status) for status in statuses if not status.error]
    return [note.text for note in notes(Facts(nodes=nodes))]


def test_status_says_which_disk_is_full() -> None:
    fields = {"disk_warning": "disk full: free 5 MiB more in /data"}
    statuses = [
        NodeStatus(address="a:1", node_id="n1", fields={"disk_warning": ""}),
        NodeStatus(address="b:1", node_id="n2", fields=fields),
        NodeStatus(address="c:1", error="refused"),
    ]
    assert warnings(statuses) == ["n2: disk full: free 5 MiB more in /data"]


def test_the_warnings_of_a_node_are_shown_one_a_line() -> None:
    fields = {"disk_warning": "", "clock_warning": "a wrong clock", "address_warning": "moved"}
    shown = warnings([NodeStatus(address="a:1", node_id="n1", fields=fields)])
    assert shown == ["n1: a wrong clock", "n1: moved"]


def test_lost_disks_without_a_leader_point_to_recover() -> None:
    empty = [NodeStatus(address=name, node_id=name) for name in ("n1", "n2")]
    survivor = NodeStatus(address="n3", node_id="n3", commit_index=9, last_index=9)
    (shown,) = warnings([*empty, survivor])
    assert shown.startswith("n1, n2: an empty data directory")
    assert "raftkv recover" in shown
    assert warnings(empty) == []
    assert warnings([*empty, replace(survivor, leader_id="n3")]) == []


def test_member_list_prints_a_table_or_json(run: Run, cluster: FakeCluster) -> None:
    lines = [line.split() for line in run("member", "list").stdout.splitlines()]
    assert lines[0] == ["id", "client", "peer", "voter"]
    assert lines[1] == ["n1", cluster.addresses[0], "127.0.0.1:1", "yes"]
    said = json.loads(run("member", "list", "--json").stdout)
    assert [one["id"] for one in said] == ["n1", "n2", "n3"]


def test_a_status_of_resp2_is_understood() -> None:
    reply = [b"raft_node_id", b"n1", b"raft_role", b"leader", b"raft_last_index", b"9"]
    status = status_from_reply("a:1", reply)
    assert (status.node_id, status.is_leader, status.last_index) == ("n1", True, 9)


def test_a_malformed_status_reply_is_an_error() -> None:
    assert status_from_reply("a:1", b"x").error
    assert status_from_reply("a:1", {b"raft_term": b"many"}).error


def test_a_node_under_two_addresses_is_shown_once() -> None:
    first = NodeStatus(address="a:1", node_id="n1", role="leader", last_index=5)
    again = NodeStatus(address="localhost:1", node_id="n1", role="leader", last_index=5)
    silent = NodeStatus(address="b:1", error="refused")
    assert merge_statuses([silent, first, again]) == [first, silent]
    assert lag_entries(silent, [first, silent]) is None


def test_a_change_of_the_members_goes_to_the_leader(run: Run, cluster: FakeCluster) -> None:
    cluster.canned[b"RAFT"] = "OK"
    result = run("member", "add", "n4", "h4:7001", "h4:7101")
    assert (result.exit_code, result.stdout) == (
        0, "n4 is a learner now; let it vote with `raftkv member promote n4`\n",
    )  # fmt: skip
    for words, said in (
        (("promote", "n4"), "n4 votes now"),
        (("demote", "n4"), "n4 is a learner now"),
        (("move", "n4", "h5:7001", "h5:7101"), "n4 has new addresses"),
        (("remove", "n4"), "n4 is no longer a member"),
    ):
        assert run("member", *words).stdout == f"{said}\n"
    said = json.loads(run("member", "remove", "n4", "--json").stdout)
    assert said == {"member": "n4", "change": "remove", "done": True}


def test_a_refused_change_fails_definitely(
    run: Run, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    PausedTime().install(monkeypatch)
    cluster.canned[b"RAFT"] = Failing("ERR n4 is not a member")
    result = run("member", "remove", "n4")
    assert result.exit_code == 1
    assert "n4 is not a member" in result.stderr
    cluster.canned[b"RAFT"] = Failing("NOTAPPLIED n4 has not caught up yet: 7 entries to go")
    result = run("member", "promote", "n4", "--deadline", "0.2")
    assert result.exit_code == 1
    assert "7 entries to go" in result.stderr
    cluster.canned[b"RAFT"] = Failing("UNKNOWN leadership lost")
    assert run("member", "promote", "n4").exit_code == 5


def test_transfer_prints_the_new_leader(run: Run, cluster: FakeCluster) -> None:
    cluster.canned[b"RAFT"] = b"n2"
    assert run("transfer").stdout == "n2 leads now\n"
    assert json.loads(run("transfer", "n2", "--json").stdout) == {"leader": "n2"}


@pytest.mark.parametrize(
    "refusal",
    [
        "ERR n1 is already the leader",
        "NOTAPPLIED this node is already the leader",
    ],
)
def test_a_transfer_to_the_leader_succeeds(
    run: Run, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch, refusal: str
) -> None:
    PausedTime().install(monkeypatch)
    cluster.canned[b"RAFT"] = Failing(refusal)
    result = run("transfer", "n1", "--deadline", "0.2")
    assert (result.exit_code, result.stdout) == (0, "n1 leads now\n")
    cluster.canned[b"RAFT"] = Failing("ERR n9 is not a voter")
    assert run("transfer", "n9").exit_code == 1


@pytest.mark.parametrize("change", ["add", "move"])
def test_a_mistyped_host_of_a_member_gets_a_warning(
    run: Run, cluster: FakeCluster, change: str
) -> None:
    cluster.canned[b"RAFT"] = "OK"
    cluster.nodes[2].stop()
    not_started = cluster.addresses[2]
    assert run("member", change, "n4", not_started, not_started).stderr == ""
    result = run("member", change, "n4", not_started, "typo.invalid:7101")
    assert result.exit_code == 0
    assert result.stderr.startswith("warning: typo.invalid: the host name does not resolve")
    assert "raftkv member move n4" in result.stderr


def test_a_stale_or_second_address_adds_no_row(run: Run, cluster: FakeCluster) -> None:
    again = f"localhost:{cluster.nodes[0].port}"
    nodes = ",".join([again, *cluster.addresses, "gone.invalid:7001"])
    lines = run("status", "--nodes", nodes).stdout.splitlines()
    assert [line.split()[0] for line in lines[1:4]] == ["n1", "n2", "n3"]
    assert lines[4:] == [
        f"n1 leads at {again}; 3 of 3 nodes answer",
        "gone.invalid:7001: not the address of a member; the host name does not resolve",
        "  Remove it from --nodes.",
    ]
    assert len(json.loads(run("status", "--nodes", nodes, "--json").stdout)) == 3


def test_ping_warns_without_a_leader_and_still_succeeds(run: Run, cluster: FakeCluster) -> None:
    assert run("ping").stderr == ""
    cluster.leader = None
    result = run("ping")
    assert (result.exit_code, result.stdout) == (0, "PONG\n")
    assert "has no leader" in result.stderr
