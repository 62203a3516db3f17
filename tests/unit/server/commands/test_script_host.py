"""What scripts get from their node: INFO and PUBSUB, the log, MONITOR and tracking."""

from __future__ import annotations

import re

import pytest

from raftkv.server.push import script_reads
from tests.support.server.databases import LineClient, proxying_cluster
from tests.support.server.harness import pipeline

CALL = "'return redis.call(unpack(ARGV))' 0"


def shown(monitor):
    return [re.sub(r'^\S+ |127\S+(?=])|"', "", line.decode()) for line in monitor.told()]


def invalidated(client):
    client.client.node.wait(50)
    return [keys for _, keys in client.told() + client.told()]


def tracking(cluster, node="n1", options=""):
    return LineClient(cluster, "HELLO 3", "SELECT 3", f"CLIENT TRACKING ON {options}", node=node)


def test_scripts_may_ask_about_their_node():
    cluster = proxying_cluster()
    LineClient(cluster, "SUBSCRIBE c")
    client = LineClient(cluster, "SELECT 3", node="n2")
    assert client.ask(f"EVAL {CALL} PUBSUB NUMSUB c d") == [b"c", 1, b"d", 0]
    assert client.ask(f"EVAL_RO {CALL} PUBSUB CHANNELS") == [b"c"]
    assert client.ask(f"EVAL {CALL} WAIT 1 0") == 1
    assert "not allowed from script" in client.ask(f"EVAL {CALL} CONFIG GET x")
    script = "redis.call('SET', 'a', 1) return redis.call('INFO', 'all')"
    assert b"db3:keys=1," in client.ask(f'EVAL "{script}" 0')
    script = "redis.setresp(3) return redis.call('INFO', 'cluster').verbatim_string.format"
    assert client.ask(f'EVAL "{script}" 0') == b"txt"
    client.ask("ACL SETUSER default -info")
    assert "can't run this command" in client.ask(f"EVAL {CALL} INFO")


def test_log_messages_are_bounded_and_survive_a_failure_of_their_script():
    cluster = proxying_cluster()
    script = r"""redis.log(redis.LOG_WARNING, 'a', 1, {}, '\255') redis.log('2', ('x'):rep(9999))
        redis.log(redis.LOG_VERBOSE, 'v') error('late')""".replace("\\", "\\\\")
    assert "late" in LineClient(cluster).ask(f'EVAL "{script}" 0')
    assert cluster["n1"].observer.events[-3:] == [
        ("script_warning", {"message": r"a 1 \xff"}),
        ("script_notice", {"message": "x" * 1000}),
        ("script_debug", {"message": "v"}),
    ]


def test_monitor_shows_the_database_of_each_request():
    cluster = proxying_cluster()
    early, monitor = LineClient(cluster, "SELECT 2"), LineClient(cluster, "MONITOR")
    early.all("GET a", "SELECT 5", "GET b", "RESET", "GET c")
    assert shown(monitor) == [
        "[2 ] GET a",
        "[5 ] SELECT 5",
        "[5 ] GET b",
        "[0 ] RESET",
        "[0 ] GET c",
    ]
    late = cluster["n1"].client()
    late.send(pipeline("KEYS *", "SELECT 1"))
    late.send("GET d")
    assert shown(monitor) == ["[0 ] KEYS *", "[1 ] SELECT 1", "[1 ] GET d"]


def test_monitor_shows_the_commands_of_a_script_to_those_who_may_see_them():
    cluster = proxying_cluster()
    client, monitor = LineClient(cluster, "SELECT 3"), LineClient(cluster, "MONITOR")
    script = "redis.call('set', 'a', 1) redis.call('select', 1) redis.call('get', 'b')"
    client.ask(f'EVAL "{script}" 0')
    assert shown(monitor)[1:] == ["[3 lua] set a 1", "[1 lua] select 1", "[1 lua] get b"]
    client.ask("ACL SETUSER default resetkeys ~a")
    client.ask(f'EVAL "{script}" 0')
    assert shown(monitor) == ["[3 lua] set a 1", "[1 lua] select 1"]


@pytest.mark.parametrize(("node", "name"), [("n1", "EVAL"), ("n1", "EVAL_RO"), ("n2", "EVAL_RO")])
def test_undeclared_keys_that_a_script_reads_are_tracked(node, name):
    cluster = proxying_cluster()
    cluster["n2"].replica.can_read_by_index = True
    client, other = tracking(cluster, node), tracking(cluster, node)
    writer = LineClient(cluster, "SELECT 3")
    assert client.all(f"{name} {CALL} MGET a b", f"{name} {CALL} GET c") == [[None, None], None]
    writer.all(f"EVAL {CALL} GET d", "MSET a 1 c 1 d 1")
    assert invalidated(client) == [[b"a", b"c"]]
    assert invalidated(other) == []
    assert not cluster[node].service.push.tracking._scripts._callers


def test_a_script_is_tracked_only_if_the_client_opts_in():
    cluster = proxying_cluster()
    client = tracking(cluster, options="OPTIN")
    client.all(f"EVAL_RO {CALL} GET a", "CLIENT CACHING YES", f"EVAL_RO {CALL} GET b")
    LineClient(cluster, "SELECT 3", "MSET a 1 b 1")
    assert invalidated(client) == [[b"b"]]


def test_a_read_only_script_that_ran_elsewhere_invalidates_everything():
    client = tracking(proxying_cluster(), "n2")
    client.ask(f"EVAL_RO {CALL} GET a")
    assert invalidated(client) == [None]
    assert invalidated(client) == []


def test_too_many_pending_scripts_invalidate_everything(monkeypatch):
    monkeypatch.setattr(script_reads, "CALLS_MAX", 2)
    client = tracking(proxying_cluster())
    client.all(*(f"EVAL {CALL} GET {key}" for key in "abc"))
    assert invalidated(client) == [None]
