"""A long command is named, shown as busy and stopped, on a cluster with TLS and logins."""

import json
import re
import socket

import pytest

from raftkv.deploy.cluster_files import RoleCounts
from tests.support.cluster.processes import PATIENT, WAIT_S, RealCluster, run_raftkv
from tests.support.cluster.production import ProductionCluster
from tests.support.cluster.wire import Wire, encode, split_address

pytestmark = pytest.mark.slow

STOPPED = "ERR not executed: the command was stopped by an administrator (RAFT KILL)"
MODULE = "tests.support.cluster.node_with_long_commands"
WRITE, READ = ("SETRANGE", "loop", 0, "secret value"), ("BITCOUNT", "loop")
SCRIPT = "redis.call('set', KEYS[1], 1) while true do pcall(redis.log, redis.LOG_DEBUG, 'x') end"


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    overrides = (*PATIENT, "writes.on_follower=proxy", "timing.leader_wait_ms=1000")
    with ProductionCluster(tmp_path_factory.mktemp("stop"), overrides=overrides) as cluster:
        for node in cluster.nodes:
            node.module = MODULE
        cluster.start_upgraded()
        cluster.wait_until_settled().call("CONFIG", "SET", "script-timeout-ms", 60_000)
        yield cluster


@pytest.fixture
def leader(shared):
    """The leader of an empty cluster, which must keep its term."""
    leader = shared.wait_for_leader()
    leader.call("FLUSHALL")
    term = shared.wait_until_converged()["term"]
    yield leader
    assert leader.call("INCR", "afterwards") == 1
    assert shared.wait_until_converged()["term"] == term
    shared.check_hashes()
    for node in shared.nodes:
        assert not re.search("clock_error|secret value|traceback", node.log_text())


@pytest.fixture
def admin(shared, leader):
    with Wire(shared.others(leader)[0].client, timeout_s=WAIT_S) as wire:
        yield wire


def raftkv(cluster, *arguments):
    options = ["--nodes", ",".join(cluster.addresses)]
    if isinstance(cluster, ProductionCluster):
        options += ["--cacert", cluster.app.cacert, "--password-file", cluster.files / "password"]
    done = run_raftkv(*arguments, *map(str, options), directory=cluster.directory)
    return done.returncode, done.stdout + done.stderr


def long_command(cluster, admin, *, after_ms=0):
    """Wait for the row of a command that can be stopped, unlike an entry that a node applies."""

    def found():
        rows = admin.call("RAFT", "BUSY")
        assert isinstance(rows, list), rows
        for fields in rows:
            words = [one.decode() if isinstance(one, bytes) else one for one in fields]
            row = dict(zip(words[::2], words[1::2], strict=True))
            if row["state"] == "running" and row["duration_ms"] > after_ms:
                return row
        return None

    return cluster.wait_until(found, "a long command")


def wait_for_line(cluster, node, pattern):
    cluster.wait_until(lambda: re.search(pattern, node.log_text()), f"the line {pattern}")


def send(wire, requests):
    wire.send(b"".join(encode(*one) for one in requests))


def test_a_transaction_of_intersections_is_shown_as_busy_and_stopped(shared, leader):
    for key in ("a", "b"):
        leader.call("SADD", key, *(f"m{n}" for n in range(30_000)))
    with Wire(shared.entry(leader), timeout_s=WAIT_S) as wire:
        wire.pipeline([("MULTI",), *[("SINTERCARD", 2, "a", "b")] * 30_000, ("SET", "done", 1)])
        send(wire, [("EXEC",)])
        wait_for_line(shared, leader, r'long_command .*"EXEC \(SINTERCARD.* key=a user=app client=')
        _, text = raftkv(shared, "status")
        assert re.search(rf"{leader.id} +busy .*the leader {leader.id} has been busy", text, re.S)
        code, text = raftkv(shared, *re.search(r"`raftkv (busy --stop \w+)`", text)[1].split())
        assert (code, "stopped" in text) == (0, True), text
        assert str(wire.read()) == STOPPED
        assert wire.call("EXISTS", "done") == 0


CASES = {
    "write": ([], [WRITE], "SETRANGE"),
    "read": ([], [READ], "BITCOUNT"),
    "stale read": ([("RAFT", "READS", "stale")], [READ], "BITCOUNT"),
    "script": ([], [("EVAL", SCRIPT, 1, "loop")], "EVAL"),
    "reading script": ([], [("EVAL_RO", "while true do end", 1, "loop")], "EVAL_RO"),
    "database": ([("SELECT", 3)], [("EVAL", SCRIPT, 1, "loop")], "EVAL"),
    "transaction": ([], [("MULTI",), WRITE, ("EXEC",)], "EXEC (SETRANGE)"),
}
IN_CI = [("write", "resume"), ("read", "resume"), ("database", "follower")]


@pytest.mark.parametrize(
    ("case", "via"),
    [
        pytest.param(case, via, marks=[] if (case, via) in IN_CI else [pytest.mark.long])
        for case in CASES
        for via in ("leader", "follower", "resume")
    ],
)
def test_a_stopped_command_has_no_effect_and_its_pipeline_goes_on(shared, leader, case, via):
    setup, requests, command = CASES[case]
    # A follower executes reads itself.
    node = shared.others(leader)[1 if "read" in case else 0]
    other = ("STRLEN", "other") if "read" in case else ("APPEND", "other", "")
    with Wire(shared.entry(via), timeout_s=WAIT_S) as wire, Wire(node.client) as admin:
        assert set(wire.pipeline([*setup, ("CLIENT", "SETNAME", "report")])) == {b"OK"}
        address = re.search(rb" addr=(\S+)", wire.call("CLIENT", "INFO"))[1].decode()
        send(wire, [other, *requests, other])
        row = long_command(shared, admin)
        assert admin.call("RAFT", "KILL", row["id"]) == b"OK"
        *_, reply, last = (wire.read() for _ in range(len(requests) + 2))
        assert (str(reply), last, wire.call("EXISTS", "loop")) == (STOPPED, 0, 0)
    assert (row["command"], row["key"], row["user"]) == (command, "loop", "app")
    assert row["db"] == (3 if case == "database" else 0)
    line = f"long_command .*id={row['id']} .*key=loop .*client={address} name=report"
    wait_for_line(shared, shared[row["via"] or row["node"]], line)
    wait_for_line(shared, node, f'audit .*"RAFT KILL {row["id"]}" result=OK')


def test_neither_an_old_id_nor_a_wrong_token_stops_the_next_command(shared, leader, admin):
    with Wire(leader.client, timeout_s=WAIT_S) as wire:
        send(wire, [READ, READ])
        first = long_command(shared, admin)
        assert admin.call("RAFT", "KILL", first["id"]) == b"OK"
        second = long_command(shared, admin)
        assert "not stopped" in str(admin.call("RAFT", "KILL", first["id"]))
        with socket.create_connection(split_address(leader.peer)) as peer:
            peer.sendall(b"raftkv-stop\0" + bytes(16))
        long_command(shared, admin, after_ms=second["duration_ms"] + 300)
        assert admin.call("RAFT", "KILL", second["id"]) == b"OK"
        assert [str(wire.read()), str(wire.read())] == [STOPPED] * 2


def test_an_entry_is_shown_as_busy_on_all_nodes_and_is_not_stopped(shared, leader, tmp_path):
    gate = tmp_path / "gate"
    gate.touch()
    with Wire(leader.client, timeout_s=WAIT_S) as wire:
        index = leader.status()["last_index"]
        send(wire, [("GETDEL", f"while:{gate}")])
        try:
            for node in shared.nodes:
                wait_for_line(shared, node, "long_command .*state=applying .*log_index=")
            code, text = raftkv(shared, "busy", "--stop")
        finally:
            gate.unlink()
        assert (code, "not stopped: the command is in the log" in text) == (1, True), text
        assert "busy for" in text
        assert wire.read() is None
        assert leader.status()["applied_index"] > index


def test_config_set_changes_the_time_limits_of_all_nodes(shared, leader, admin):
    assert admin.call("CONFIG", "SET", "command-timeout-ms", 100, "lua-time-limit", 1) == b"OK"
    assert "longer than 100 ms" in str(leader.call(*WRITE))
    assert "longer than 100 ms" in str(admin.call(*READ))
    assert leader.call("RAFT", "CONFIG", "RESET", "command-timeout-ms") == b"OK"
    assert leader.call("EVAL", "for i = 1, 3e6 do end return 1", 0) == 1
    assert admin.call("CONFIG", "SET", "script-timeout-ms", 20) == b"OK"
    assert "longer than 20 ms" in str(leader.call("EVAL", SCRIPT, 1, "loop"))
    assert admin.call("CONFIG", "SET", "script-timeout-ms", "60s") == b"OK"


@pytest.mark.long
@pytest.mark.parametrize("command", [WRITE, READ], ids=["write", "read"])
def test_a_login_after_12_s_stops_a_command_of_the_gateway(shared, leader, admin, command):
    with Wire(shared.entry("resume"), timeout_s=WAIT_S) as wire:
        send(wire, [command])
        long_command(shared, admin, after_ms=12_000)
        code, text = raftkv(shared, "health")
        assert code == 1
        assert re.search(rf"no writes: the leader {leader.id} has been busy for \d\d s", text)
        code, text = raftkv(shared, "busy", "--stop", "--json")
        assert code == 0, text
        assert [(row["key"], row["state"]) for row in json.loads(text)] == [("loop", "stopped")]
        assert str(wire.read()) == STOPPED


@pytest.mark.long
def test_a_large_sort_is_stopped_in_its_trial_and_named_while_it_is_applied(shared, leader, admin):
    for first in range(0, 500_000, 10_000):
        leader.call("RPUSH", "list", *range(first, first + 10_000))
    sort = ["SORT", "list", "BY", "w:*", "GET", "v:*", "STORE", "sorted"]
    with Wire(leader.client, timeout_s=4 * WAIT_S) as wire:
        # Longer names of the weights slow the sort down, until it is long on any machine.
        while not re.search("state=running .*command=SORT", leader.log_text()):
            assert wire.pipeline([sort, ("DEL", "sorted")]) == [500_000, 1]
            sort[3] = "w" * (3 * len(sort[3]) + 500) + "*"
        # A follower that still applies one of these sorts could not ask for the stop in time.
        shared.wait_until_converged()
        send(wire, [sort])
        assert admin.call("RAFT", "KILL", long_command(shared, admin)["id"]) == b"OK"
        assert (str(wire.read()), wire.call("EXISTS", "sorted")) == (STOPPED, 0)
        assert wire.call(*sort) == 500_000
    wait_for_line(shared, leader, "state=applying .*command=SORT key=list")


@pytest.mark.long
def test_a_single_node_says_that_it_is_busy_and_outlasts_a_raised_limit(tmp_path):
    limits = ("timing.command_timeout_ms=400", "timing.hang_timeout_ms=2000")
    with RealCluster(tmp_path, size=1, overrides=limits) as cluster:
        (node,), gate = cluster.nodes, tmp_path / "gate"
        node.module = MODULE
        cluster.start_upgraded()
        assert node.call("CONFIG", "SET", "command-timeout-ms", 90_000) == b"OK"
        node.call("SAVE")
        node.stop()
        node.start()
        gate.touch()
        with Wire(node.client, timeout_s=WAIT_S) as wire:
            send(wire, [("STRLEN", f"while:{gate}")])
            wait_for_line(cluster, node, "long_command")
            with Wire(node.client, timeout_s=WAIT_S) as late:
                send(late, [("INCR", "late")])
                assert "busy for" in raftkv(cluster, "status")[1]
                assert "no other node reports" in raftkv(cluster, "busy", "--stop")[1]
                gate.unlink()
                assert (wire.read(), late.read()) == (0, 1)


@pytest.mark.long
def test_a_witness_stops_a_script_after_a_late_login(tmp_path):
    overrides = (*PATIENT, "timing.script_timeout_ms=60000")
    with RealCluster(tmp_path, roles=RoleCounts(witnesses=1), overrides=overrides) as cluster:
        cluster.start_upgraded()
        leader = cluster.wait_until_settled()
        leader.call("ACL", "SETUSER", "operator", "on", ">password", "+@admin")
        cluster.wait_until_converged()
        with Wire(leader.client, timeout_s=WAIT_S) as wire, Wire(cluster["n3"].client) as admin:
            send(wire, [("EVAL", SCRIPT, 1, "loop")])
            long_command(cluster, admin, after_ms=11_000)
            assert admin.call("AUTH", "operator", "password") == b"OK"
            row = long_command(cluster, admin)
            assert (row["key"], admin.call("RAFT", "KILL", row["id"])) == ("(redacted)", b"OK")
            assert str(wire.read()) == STOPPED
