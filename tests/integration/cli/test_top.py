"""`raftkv top` and RAFT ON on real nodes."""

import contextlib
import json
import os
import pty
import select
import subprocess
import sys
import termios

import pytest

from raftkv import Client
from tests.support.cli.runner import run_command
from tests.support.cluster.fixtures import shared_cluster
from tests.support.cluster.processes import PATIENT, WAIT_S, node_environment
from tests.support.cluster.wire import Wire
from tests.support.threads import Threads

pytestmark = pytest.mark.slow

running = shared_cluster(*PATIENT, "writes.on_follower=proxy", upgraded=True)


@contextlib.contextmanager
def hammering(node, key):

    def hammer():
        while not threads.ended.wait(0.02):
            with contextlib.suppress(OSError), Wire(node.client) as wire:
                wire.call("CLIENT", "SETNAME", "hammer")
                for _ in range(20):
                    wire.call("GET", key)

    threads = Threads([hammer])
    with threads:
        yield


def top(node, *options, **environment):
    environment = {"RAFTKV_PROFILE": "none", **environment}
    return run_command(["top", "--nodes", node.client, *options], env=environment)


def report_with(cluster, node, condition, **environment):
    """Return the first JSON report that meets a condition; a stalled node may spoil some."""

    def met():
        result = top(node, "--json", **environment)
        report = json.loads(result.stdout) if result.stdout else None
        return report if report and condition(report) else None

    return cluster.wait_until(met, "the expected report")


def errors(report):
    return [row["error"] or "" for row in report["nodes"]]


def test_one_address_shows_who_hammers_another_node(cluster):
    first, _, third = cluster.nodes
    with hammering(third, b"hot\xff"):
        report = report_with(cluster, first, lambda one: one["keys"] and not any(errors(one)))
    assert [row["node"] for row in report["nodes"]] == ["n1", "n2", "n3"]
    client, key = report["clients"][0], report["keys"][0]
    assert (client["name"], client["nodes"]) == ("hammer", ["n3"])
    assert (key["key"], key["db"], key["writes"]) == ({"base64": "aG90/w=="}, 0, 0)


def test_the_full_screen_view_refreshes_and_restores_the_terminal(cluster):
    ours, theirs = pty.openpty()
    termios.tcsetwinsize(theirs, (24, 60))
    before = termios.tcgetattr(theirs)
    output = bytearray()

    def shows(text):
        while select.select([ours], [], [], 0)[0]:
            output.extend(os.read(ours, 65536))
        return text in output

    with hammering(cluster.nodes[1], b"a\x1b]0;title\x07"):
        process = subprocess.Popen(
            [sys.executable, "-m", "raftkv", "top", "--nodes", ",".join(cluster.addresses)],
            stdin=theirs, stdout=theirs, stderr=theirs,
            env={**node_environment(), "TERM": "xterm"},
        )  # fmt: skip
        try:
            cluster.wait_until(lambda: shows(rb'"a\x1b]0;title\a"'), "the key")
            os.write(ours, b"c")
            cluster.wait_until(lambda: shows(b"c clients"), "the connections")
            os.write(ours, b"q")
            cluster.wait_until(lambda: shows(b"\x1b[?1049l"), "the earlier screen")
            assert process.wait(WAIT_S) == 0
            assert termios.tcgetattr(theirs) == before
        finally:
            process.kill()
            process.wait(WAIT_S)
            os.close(ours)
            os.close(theirs)
    assert b"\x1b]0;" not in output


def test_a_user_needs_the_permission_and_sees_only_its_own_keys(cluster):
    node = cluster.nodes[0]
    # Without raft|on, each node is asked directly.
    rules = ("+raft|top", "+raft|status", "+raft|members", "+info")
    with Client(cluster.addresses) as client:
        client.execute("ACL", "SETUSER", "app", "on", ">pw", "+@all", "-@admin", "~*")
        client.execute("ACL", "SETUSER", "ops", "on", ">pw", *rules, "%R~ops:*")

    def is_denied():
        result = top(node, RAFTKV_USER="app", RAFTKV_PASSWORD="pw")
        return result.exit_code == 1 and "'raft|top'" in result.stderr

    cluster.wait_until(is_denied, "the denial")
    with hammering(cluster.nodes[2], "payroll"):
        login = {"RAFTKV_USER": "ops", "RAFTKV_PASSWORD": "pw"}
        report = report_with(cluster, node, lambda one: one["keys"], **login)
    assert {row["key"] for row in report["keys"]} == {None}


def test_a_follower_acts_on_the_other_nodes(cluster):
    leader = cluster.wait_until_settled()
    follower, other = cluster.others(leader)

    def on(*args):
        with Wire(follower.client) as wire:
            assert wire.call("CLIENT", "SETNAME", "page") == b"OK"
            return wire.call("RAFT", "ON", *args)

    def member_ids():
        return {row[1] for row in follower.call("RAFT", "MEMBERS")}

    cluster.wait_until(lambda: isinstance(on(other.id, "RAFT", "SNAPSHOT"), int), "a snapshot")
    other.cluster.wait_until(lambda: "RAFT SNAPSHOT" in other.log_text(), "the audit line")
    (line, *_) = (one for one in other.log_text().splitlines() if "RAFT SNAPSHOT" in one)
    assert f"via {follower.id}" in line
    # The two ports after those of n3 are reserved for this cluster.
    addresses = [f"127.0.0.1:{cluster.base_port + step + 3}" for step in (0, 100)]
    add, remove = ("RAFT", "MEMBER", "ADD", "n4", *addresses), ("RAFT", "MEMBER", "REMOVE", "n4")
    cluster.wait_until(lambda: on("@leader", *add) and b"n4" in member_ids(), "a new member")
    cluster.wait_until(lambda: on("@leader", *remove) and b"n4" not in member_ids(), "its removal")

    def has_moved():
        on("@leader", "RAFT", "TRANSFER", other.id)
        return cluster.leader() is other

    cluster.wait_until(has_moved, "the transfer")


def test_a_node_that_is_down_is_named_and_the_others_are_shown(cluster):
    first, second, _ = cluster.nodes
    second.kill()
    report = report_with(cluster, first, lambda one: [*map(bool, errors(one))] == [0, 1, 0])
    assert second.client in errors(report)[1]
    result = top(second)
    assert (result.exit_code, result.stdout) == (1, "")
    assert second.client in result.stderr
