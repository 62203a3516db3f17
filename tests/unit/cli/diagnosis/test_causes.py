"""Causes that real nodes cannot be made to show quickly, and how reports become rows."""

from __future__ import annotations

import errno
import json

import pytest

from raftkv.admin.recovery_probes import response_to
from raftkv.cli.diagnosis import causes, findings
from raftkv.cli.diagnosis.causes import Cause, ProbeFailure
from raftkv.cli.diagnosis.probe import ProbeResult, failed
from raftkv.cli.diagnosis.survey import arrange
from raftkv.cli.target import Target
from raftkv.client.status import NodeStatus
from tests.support.cli.runner import Run
from tests.support.client.fake_cluster import Failing, FakeCluster
from tests.support.repo import ROOT

REFUSED = ProbeFailure(Cause.REFUSED)


@pytest.mark.parametrize(
    ("error", "cause"),
    [
        (TimeoutError("timed out"), Cause.UNREACHABLE),
        (OSError(errno.EHOSTUNREACH, "No route to host"), Cause.UNREACHABLE),
        (TimeoutError("timed out resolving the host name"), Cause.UNKNOWN_HOST),
    ],
)
def test_network_errors_map_to_their_causes(error: OSError, cause: Cause) -> None:
    assert causes.of_connection_error(error).cause is cause


def test_the_admin_port_of_a_recovering_node_is_recognized() -> None:
    assert causes.of_first_bytes(response_to(b"*2\r\n")) == ProbeFailure(Cause.RECOVERING)


@pytest.mark.parametrize(
    ("command", "reply", "cause"),
    [
        (b"HELLO", "CLUSTERDOWN invalid username-password pair or user", "wrong_password"),
        (b"PING", "ERR max number of clients reached", "too_many_clients"),
        (b"PING", "DENIED The cluster has no password", "protected_mode"),
        (b"RAFT", "ERR unknown command 'RAFT'", "other_server"),
        (b"RAFT", "LOADING the dataset", "recovering"),
        (b"RAFT", "ERR something else", "other"),
    ],
)  # fmt: skip
def test_error_replies_map_to_their_causes(
    run: Run, cluster: FakeCluster, command: bytes, reply: str, cause: str
) -> None:
    cluster.canned[command] = Failing(reply)
    (node,) = json.loads(run("status", "--json", "-n", f"redis://:p@{cluster.addresses[0]}").stdout)
    assert node["cause"] == cause


def test_other_commands_explain_their_error(run: Run) -> None:
    words = ("-n", "typo.invalid:7001", "--deadline", "0.1")
    assert "does not resolve" in run("cli", "-e", "GET a", *words).stderr
    result = run("get", "a", "--json", *words)
    (cause,) = json.loads(result.stderr)["causes"]
    assert result.exit_code == 1
    assert cause["message"].startswith("typo.invalid:7001: the host name does not resolve")
    assert "spelling in --nodes" in cause["remedy"]


def test_the_manual_lists_every_cause() -> None:
    page = (ROOT / "docs" / "reference" / "cli.md").read_text(encoding="utf-8")
    assert not [cause for cause in Cause if f"`{cause.name.lower()}`" not in page]


def report(node: str, hosts: str, *, connected: int = 0) -> ProbeResult:
    """Return the report of a member of the cluster whose hosts are these letters."""
    members = [
        {"id": f"n{number}", "client": f"{host}:1", "peer": f"{host}:2", "connected": connected}
        for number, host in enumerate(hosts, 1)
    ]
    address = next(one["client"] for one in members if one["id"] == node)
    return ProbeResult(NodeStatus(address=address, node_id=node, leader_id="n1"), members=members)


def notes(reports: list[ProbeResult], *given: str, source: str = "RAFTKV_NODES") -> list[str]:
    target = Target(addresses=given, json=False, deadline_s=1, source=source)
    return [" | ".join(note) for note in findings.notes(arrange(reports, given), target)]


def test_a_node_of_another_cluster_gets_no_row() -> None:
    reports = [report("n1", "xy"), report("n1", "ab"), report("n2", "ab"), report("n2", "xy")]
    given = ("x:1", "a:1", "b:1")
    assert [one.address for one in arrange(reports, given).statuses] == ["a:1", "b:1"]
    assert notes(reports, *given) == [
        "x:1: the node there, n1, is not a member of this cluster | Remove it from RAFTKV_NODES."
    ]


def test_an_address_that_may_be_a_stopped_members_is_not_called_stale() -> None:
    reports = [report("n1", "ab"), failed("alias:1", REFUSED), failed("b:1", REFUSED)]
    assert len(arrange(reports, ("a:1", "alias:1")).nodes) == 2
    assert "Remove" not in str(notes(reports, "a:1", "alias:1"))


def test_a_node_that_its_peers_reach_is_not_called_stopped() -> None:
    (note,) = notes([report("n1", "ab", connected=1), failed("b:1", REFUSED)], "a:1")
    assert note.startswith("n2: connection refused | The node runs, since other nodes reach it")


def test_a_silent_cluster_names_a_profile_that_the_user_did_not() -> None:
    target = Target(
        addresses=("a:1",), json=False, deadline_s=1, source="p.toml", is_from_default_profile=True
    )
    (note,) = findings.notes(arrange([failed("a:1", REFUSED)], ["a:1"]), target)
    assert note.remedy.endswith("The addresses are those of the profile p.toml.")


def test_default_addresses_suggest_up_and_are_never_stale() -> None:
    assert "`raftkv up`" in notes([failed("a:1", REFUSED)], "a:1", source="")[0]
    assert notes([report("n1", "a"), failed("b:1", REFUSED)], "a:1", "b:1", source="") == []


@pytest.mark.parametrize(("cause", "is_shown"), [(Cause.REFUSED, False), (Cause.NO_TLS, True)])
def test_a_lost_link_is_shown_unless_its_node_is_stopped(cause: Cause, is_shown: bool) -> None:
    survivor = report("n1", "ab")
    del survivor.members[0]["connected"]
    survivor.status.fields["peer_warning"] = "cannot reach n2"
    shown = notes([survivor, failed("b:1", ProbeFailure(cause))], "a:1")
    assert ("n1: cannot reach n2 | " in shown) == is_shown
