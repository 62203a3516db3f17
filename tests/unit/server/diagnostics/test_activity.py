"""RAFT TOP: commands by client, and the hottest keys."""

from __future__ import annotations

import random

import pytest

from raftkv.kv.catalog.table import ROWS
from raftkv.server.diagnostics import activity, hot_keys
from raftkv.server.diagnostics.activity import IDLE_MS, INTERVAL_MS
from raftkv.server.diagnostics.hot_keys import KEY_BYTES_MAX, SAMPLES, KeySampler, hottest
from tests.support.cluster.wire import encode
from tests.support.server.harness import FrontEnds, Node, pipeline
from tests.support.server.requests import as_map, logged_in, settle

pytestmark = pytest.mark.usefixtures("cheap_passwords")


def top(viewer, line="RAFT TOP"):
    report = as_map(viewer.ask(line))
    for name in ("clients", "sources", "keys"):
        report[name] = [as_map(row) for row in report[name]]
    return report


def watching(node):
    viewer = node.client("10.0.0.9")
    assert top(viewer)["span_ms"] == 0
    return viewer


def measured(viewer, line="RAFT TOP"):
    viewer.node.wait(INTERVAL_MS)
    return top(viewer, line)


def keys(report):
    return {(row["db"], row["key"]): (row["reads"], row["writes"]) for row in report["keys"]}


def run(client, data):
    client.send(data)
    settle(client.node)
    return client.replies()


def is_hooked(client):
    return client.connection._hooks is not None


def test_the_client_that_hammers_comes_first_with_its_key():
    node = Node()
    quiet, hammer, idle = node.client("10.0.0.1"), node.client("10.0.0.2"), node.client()
    run(hammer, pipeline("CLIENT SETNAME batch", "GET before"))
    viewer = watching(node)
    run(quiet, pipeline("SET other secret"))
    sent = pipeline(*["INCR hot"] * 7, *["GET hot"] * 3)
    received = hammer.connection.usage.bytes_sent
    run(hammer, sent)
    report = measured(viewer)
    assert (report["span_ms"], report["sampled"], report["role"]) == (1000, 0, b"leader")
    assert (report["commands"], report["connections"]) == (11, 4)
    assert report["clients"][0] == {
        "gateway": b"",
        "id": hammer.connection.number, "addr": b"10.0.0.2:50000", "name": b"batch",
        "user": b"default", "cmd": b"get", "commands": 10, "bytes_in": len(sent),
        "bytes_out": hammer.connection.usage.bytes_sent - received,
    }  # fmt: skip
    assert idle.connection.number not in [row["id"] for row in report["clients"]]
    assert list(keys(report).items()) == [((0, b"hot"), (3, 7)), ((0, b"other"), (0, 1))]
    assert "secret" not in repr(report)
    assert list(keys(top(viewer, "RAFT TOP 1"))) == [(0, b"hot")]


def test_no_request_is_looked_at_before_the_first_viewer_or_after_the_last(node, client):
    assert not is_hooked(client)
    first, second = watching(node), watching(node)
    later = node.client()
    assert is_hooked(client)
    assert is_hooked(later)
    run(client, "GET a")
    assert keys(measured(first)) == keys(top(second)) == {(0, b"a"): (1, 0)}
    first.lose()
    node.wait(IDLE_MS - 1)
    assert is_hooked(client)
    node.wait(1)
    assert not any(map(is_hooked, (client, later, second, node.client())))
    assert top(second)["keys"] == []


def test_a_report_covers_the_last_three_seconds():
    node = Node()
    viewer, client = watching(node), node.client()
    run(client, "GET a")
    reports = [measured(viewer) for _ in range(4)]
    assert [(one["span_ms"], len(one["keys"])) for one in reports] == [
        (1000, 1), (2000, 1), (3000, 1), (3000, 0)
    ]  # fmt: skip


def test_a_pool_and_connections_that_have_closed_add_up_to_one_source():
    node = Node()
    viewer, staying = watching(node), node.client("10.0.0.1")
    for _ in range(2):
        run(staying, "PING")
        for _ in range(5):
            client = node.client("10.0.0.1")
            run(client, "GET a")
            client.lose()
        report = measured(viewer)
    source = report["sources"][0]
    assert (source["host"], source["connections"], source["commands"]) == (b"10.0.0.1", 11, 12)
    assert len(report["clients"]) == 2


def test_a_forwarded_request_counts_once_for_its_own_client():
    cluster = FrontEnds(on_follower="proxy")
    leader, follower = watching(cluster["n1"]), watching(cluster["n2"])
    client = cluster["n2"].client("10.0.0.2")
    client.send(pipeline("INCR n", "INCR n"))
    settle(*cluster.nodes.values())
    assert client.replies() == [1, 2]
    here, there = measured(follower), measured(leader)
    assert (here["clients"][0]["addr"], here["commands"]) == (b"10.0.0.2:50000", 2)
    assert keys(here) == {(0, b"n"): (0, 2)}
    assert (there["commands"], there["keys"]) == (0, [])


SCRIPT = "redis.call('incr', KEYS[1]) return redis.call('get', 'undeclared')"
OF_SCRIPT = {(0, b"a"): (0, 1), (0, b"undeclared"): (1, 0)}


@pytest.mark.parametrize(
    ("data", "expected"),
    [
        (pipeline("MULTI", "SET a 1", "GET a", "EXEC"), {(0, b"a"): (1, 1)}),
        (pipeline("MSET a 1 b 2", "MGET a a"), {(0, b"a"): (2, 1), (0, b"b"): (0, 1)}),
        (pipeline("KV TXN 1 a VALUE = 1 1 3 SET b 1 0"), {(0, b"a"): (1, 0), (0, b"b"): (0, 1)}),
        (pipeline("KV ONCE 1 1 1 INCR a"), {(0, b"a"): (0, 1)}),
        (encode("EVAL", SCRIPT, "1", "a"), OF_SCRIPT),
        (encode("MULTI") + encode("EVAL", SCRIPT, "1", "a") + encode("EXEC"), OF_SCRIPT),
        (
            encode("SELECT", "3") + encode("EVAL", SCRIPT, "1", "a"),
            {(3, b"a"): (0, 1), (3, b"undeclared"): (1, 0)},
        ),
        (
            pipeline("GET a", "SELECT 3", "GET a", "select 4", "GET a", "RESET", "SET a 1"),
            {(0, b"a"): (1, 1), (3, b"a"): (1, 0), (4, b"a"): (1, 0)},
        ),
        (
            encode("GET", b"\xff\x00\r\n") + encode("GET", b""),
            {(0, b"\xff\x00\r\n"): (1, 0), (0, b""): (1, 0)},
        ),
        (pipeline("AUTH ann secret", "secret a", "PUBLISH news secret", "GET"), {}),
    ],
)
def test_the_keys_of_each_kind_of_request(data, expected):
    node = Node()
    viewer = watching(node)
    run(node.client(), data)
    assert keys(measured(viewer)) == expected


def test_a_database_that_was_selected_earlier_and_a_mistyped_password(node, client):
    run(client, "SELECT 5")
    viewer = watching(node)
    assert run(client, pipeline("SET a 1", "GET a", "hunter2"))[:2] == [b"OK", b"1"]
    report = measured(viewer)
    assert keys(report) == {(5, b"a"): (1, 1)}
    assert "hunter2" not in repr(report)


def test_a_select_that_waits_behind_a_blocking_command():
    node = Node()
    viewer, client = watching(node), node.client()
    run(client, pipeline("BLPOP list 0", "SELECT 5"))
    run(client, "GET a")
    assert keys(measured(viewer)) == {(0, b"list"): (0, 1), (5, b"a"): (1, 0)}


def test_names_are_shown_only_to_an_admin_who_may_read_them():
    node = Node()
    admin = node.client()
    admin.ask("ACL SETUSER ann on >pw +@all %R~app:* %W~drop:*")
    admin.ask("ACL SETUSER bob on >pw +@all -@admin ~*")
    assert logged_in(node, "bob").ask("RAFT TOP").startswith("NOPERM")
    assert not is_hooked(admin)
    ann = logged_in(node)
    top(ann)
    long = "app:" + "x" * KEY_BYTES_MAX
    lines = ["SELECT 2", "GET app:1", "GET drop:1", "GET pay:1", f"GET {long}1", f"GET {long}2"]
    run(admin, pipeline(*lines))
    shown = [(row["key"], row["key_bytes"]) for row in measured(ann)["keys"]]
    assert shown == [(b"app:1", 5), *[(None, 0)] * 4]
    cut = (long[:KEY_BYTES_MAX].encode(), len(long) + 1)
    assert [(row["key"], row["key_bytes"]) for row in top(admin)["keys"][3:]] == [cut, cut]


@pytest.mark.parametrize("count", ["0", "1001", "x", "1 2"])
def test_an_invalid_count_starts_nothing(count):
    client = Node().client()
    assert client.ask(f"RAFT TOP {count}").startswith("ERR")
    assert not is_hooked(client)


def test_the_rows_are_bounded_and_keep_the_busiest_source(monkeypatch):
    monkeypatch.setattr(activity, "ROWS_MAX", 5)
    node = Node()
    viewer = watching(node)
    for number in range(40):
        client = node.client(f"10.0.1.{number}")
        client.send(pipeline(*["PING"] * (9 if number == 3 else 1)))
        if number % 2:
            client.lose()
        assert len(node.service.client_services.activity._current.sources) <= 10
    report = measured(viewer, "RAFT TOP 1000")
    assert (len(report["sources"]), len(report["clients"]), report["commands"]) == (5, 5, 48)
    assert report["sources"][0]["host"] == b"10.0.1.3"


def feed(sampler, count, key_at):
    taken = 0
    for start in range(0, count, 100):
        for position in sampler.pick(100):
            sampler.add(0, [b"GET", key_at(start + position)])
            taken += 1
    return taken


def test_a_flood_of_keys_costs_few_samples_and_hides_no_hot_key():
    def key_at(number):
        return b"hot" if number % 10 == 0 else b"%d" % number

    sampler = KeySampler(random.Random(1))
    for samples_max in (10 * SAMPLES, 2 * SAMPLES):
        assert feed(sampler, 200_000, key_at) < samples_max
        counts, is_sampled = sampler.take()
        ((name, count),) = hottest([counts], is_sampled=is_sampled)
        assert name.start == b"hot"
        assert count.reads == pytest.approx(20_000, rel=0.25)
    sampler.take()
    assert feed(sampler, 300, key_at) > 290


def test_a_request_with_many_keys_adds_few_and_makes_none_look_hot():
    sampler = KeySampler(random.Random(1))
    sampler.add(0, [b"MGET", *(b"%d" % number for number in range(5000))])
    counts, is_sampled = sampler.take()
    assert len(counts) == hot_keys._KEYS_PER_REQUEST_MAX
    assert hottest([counts], is_sampled=is_sampled) == []


def test_a_malformed_request_yields_only_its_own_arguments():
    generator = random.Random(2)
    words = [b"0", b"1", b"2", b"9" * 18, b"-1", b"", b"KV", b"EXEC", b"STREAMS", b"STORE", b"GET"]
    sampler = KeySampler(generator)
    for row in ROWS:
        for length in range(9 if row.group in ("kv", "sessions", "raft") else 4):
            sampler.add(0, [*row.name.encode().split(b"|"), *generator.choices(words, k=length)])
    assert {name.start for name in sampler.take()[0]} <= set(words)
