"""CONFIG SET of the settings of one node, and RAFT SETTINGS."""

from __future__ import annotations

import pytest

from raftkv.config.loader import SETTINGS as FILE_SETTINGS
from raftkv.config.run_time import CHANGEABLE
from tests.support.cluster.wire import encode
from tests.support.server.harness import FrontEnds, Node


def rows(client, pattern=""):
    return {row[1].decode(): row[3::2] for row in client.ask(f"RAFT SETTINGS {pattern}")}


@pytest.mark.parametrize(
    ("name", "given", "shown"),
    [
        ("loglevel", "WARNING", "warning"),
        ("maxclients", "50", "50"),
        ("maxmemory-clients", "100mb", "104857600"),
        ("timeout", "5min", "300"),
        ("user-buffer-bytes-max", "1k", "1000"),
        ("address-input-bytes-per-second-max", "1mb/s", "1048576"),
        ("snapshot-log-bytes", "1gb", "1073741824"),
        ("snapshot-log-percent", "0", "0"),
        ("slowlog-log-slower-than", "-1", "-1"),
    ],
)
def test_a_value_holds_for_one_node_and_shows_its_source(name, given, shown):
    cluster = FrontEnds()
    client, other = cluster["n2"].client(), cluster["n1"].client()
    before = rows(client, name)[name]
    assert before[:3] == [before[3], b"node", b"config" if CHANGEABLE[name].key else b"default"]
    assert client.ask(f"CONFIG SET {name} {given}") == b"OK"
    assert rows(client, name)[name] == [shown.encode(), b"node", b"run time", before[3]]
    assert rows(other, name)[name] == before
    assert client.ask(encode("CONFIG", "SET", name, before[3])) == b"OK"
    assert rows(client, name)[name] == before


def test_every_listed_parameter_accepts_its_value_and_names_a_setting_of_the_file():
    client = Node().client()
    listed = rows(client)
    assert listed.keys() == CHANGEABLE.keys()
    for name, (value, *_) in listed.items():
        assert client.ask(encode("CONFIG", "SET", name, value)) == b"OK", name
        assert not CHANGEABLE[name].key or CHANGEABLE[name].key in FILE_SETTINGS


@pytest.mark.parametrize(
    ("name", "value", "reason"),
    [
        ("maxmemory", "lots", "argument must be a memory value"),
        ("maxmemory", b"\xff", "argument must be a memory value"),
        ("maxmemory", "9" * 5000, "argument must be a memory value"),
        ("maxmemory", "-1", "argument must be between 0 and"),
        ("maxclients", "1k", "couldn't be parsed into an integer"),
        ("timeout", "1_0", "couldn't be parsed into an integer"),
        ("loglevel", "loud", "must be one of the following: debug, verbose, notice"),
        ("snapshot-log-bytes", "1mb", "1048576 must be at least limits.snapshot_keep_log_bytes"),
        ("client-output-buffer-limit", "pubsub 1 0 0", "must be between 65536 and"),
        ("client-output-buffer-limit", "pubsub 32mb 8mb 60", "soft limits are not supported"),
        ("client-output-buffer-limit", "normal 0 0 0", "only the class pubsub can change"),
        ("client-output-buffer-limit", "pubsub", "Wrong number of arguments"),
    ],
    ids=lambda text: repr(text)[:30],
)
def test_a_value_is_checked_as_in_the_file(name, value, reason):
    assert reason in Node().client().ask(encode("CONFIG", "SET", name, value))


def test_the_log_level_reaches_the_logger():
    node = Node()
    levels = []
    node.service.log_level.on_change = levels.append
    for name in ("debug", "verbose", "notice", "nothing"):
        assert node.client().ask(f"CONFIG SET loglevel {name}") == b"OK"
    assert levels == ["debug", "info", "info", "critical"]


@pytest.mark.parametrize(("limit", "is_dropped"), [("64kb", True), ("8mb", False)])
def test_the_limit_of_subscribers_holds_for_those_that_are_connected(limit, is_dropped):
    node = Node()
    subscriber, admin = node.client(), node.client()
    subscriber.ask("SUBSCRIBE news")
    subscriber.transport.narrow(subscriber.connection)
    request = encode("CONFIG", "SET", "client-output-buffer-limit", f"pubsub {limit} 0 0")
    assert admin.ask(request) == b"OK"
    for _ in range(20):
        admin.ask(encode("PUBLISH", "news", "x" * 50_000))
    assert node.service.statistics.connections_closed_slow == is_dropped


def test_the_list_needs_the_admin_permission():
    client = Node().client()
    assert client.ask("ACL SETUSER default -@admin") == b"OK"
    for line in ("RAFT SETTINGS", "CONFIG SET loglevel debug", "RAFT CONFIG RESET maxmemory"):
        assert client.ask(line).startswith("NOPERM")


@pytest.mark.parametrize("name", ["lua-time-limit", "busy-reply-threshold"])
def test_the_time_limit_of_scripts_is_shown_but_not_lowered(name):
    client = Node().client()
    assert client.ask(f"CONFIG SET {name} 1") == b"OK"
    assert client.ask(f"CONFIG GET {name}") == [name.encode(), b"15000"]
