"""Passwords and other users' values stay out of the audit log, MONITOR and SLOWLOG."""

import pytest

from tests.support.cluster.wire import encode
from tests.support.server.harness import Node, pipeline
from tests.support.server.requests import ask_slowly, audit_lines, logged_in

pytestmark = pytest.mark.usefixtures("cheap_passwords")


@pytest.mark.parametrize(
    "line",
    [
        "ACL SETUSER x > hunter2",
        "ACL SETUSER x on hunter2",
        "ACL SETUSER x >my +hunter2",
        "ACL SETUSER x >my ~hunter2 words",
        "ACL SETUSER x (~a > hunter2)",
        "ACL SETUSER x > (hunter2",
        "ACL SETUSER >hunter2 nonsense",
        "CONFIG SET requirepass my hunter2 x",
        "CONFIG SET requirepass=hunter2 x",
    ],
)
def test_a_mistyped_password_is_not_audited(line):
    node = Node()
    client = node.client()
    client.ask(line)
    (noted,) = audit_lines(node)
    assert noted[2].startswith("ERR")
    assert "hunter2" not in str(node.observer.events) + str(noted)


@pytest.mark.parametrize(
    "line",
    [
        "HELLO 3 SETNAME auth AUTH ann hunter2",
        "HELLO 3 AUTH ann my hunter2",
        "HELLO 3 AUTH setname hunter2",
        "KV EXEC 0 1 4 ACL SETUSER ann >hunter2",
        "KV TXN 0 0 1 2 AUTH hunter2",
    ],
)
def test_a_monitor_sees_no_password(line):
    node = Node()
    monitor = node.client_after("MONITOR")
    ask_slowly(node.client(), line, 0)
    (shown,) = monitor.replies()
    assert b"(redacted)" in shown
    assert b"hunter2" not in shown


@pytest.fixture
def node():
    node = Node()
    assert node.client().ask("ACL SETUSER ann on >pw ~own* %W~inbox* +@all") == b"OK"
    return node


HIDDEN = {
    "write-only key": encode("SET", "inbox", "private"),
    "one of several keys": encode("MSET", "own", "1", "inbox", "private"),
    "other key": encode("SET", "other", "private"),
    "transaction": pipeline("MULTI", "SET inbox private", "EXEC"),
    "condition": pipeline("KV TXN 0 1 3 SET inbox private 0"),
    "database": pipeline("SELECT 3", "RPUSH inbox private"),
    "script": encode("EVAL", "return redis.call('SET', 'other', ARGV[1])", "0", "private"),
    "large": encode("SET", "inbox", "private" * 1000),
}


@pytest.mark.parametrize("request_", HIDDEN.values(), ids=HIDDEN)
def test_a_monitor_sees_only_values_that_it_may_read(node, request_):
    ann, admin = logged_in(node), node.client()
    ann.ask("MONITOR")
    admin.ask("MONITOR")
    ask_slowly(node.client(), request_, 0)
    ask_slowly(node.client(), "SET own visible", 0)
    shown = str(ann.replies())
    assert ("private" in shown, "visible" in shown) == (False, True)
    assert "private" in str(admin.replies())


@pytest.mark.parametrize("name", HIDDEN)
def test_the_slow_log_shows_only_values_that_its_reader_may_read(node, name):
    ann, admin = logged_in(node), node.client()
    ask_slowly(admin, HIDDEN[name], 20)
    ask_slowly(admin, "SET own visible", 20)
    limited, full = ann.ask("SLOWLOG GET"), admin.ask("SLOWLOG GET")
    assert "private" in str(full)
    assert ("private" in str(limited), "visible" in str(limited)) == (False, True)
    assert [entry[:3] for entry in limited] == [entry[:3] for entry in full]
