"""A transaction that only reads is one linearizable read, and takes no log entry."""

from __future__ import annotations

import pytest

from raftkv.config.schema import Limits
from raftkv.kv.catalog.opcodes import INTERNAL_ERROR, Opcode
from raftkv.kv.guard import GUARD
from raftkv.kv.state import collection
from raftkv.kv.store import KvStore, ReadProgress
from tests.support.chaos import load
from tests.support.server.harness import FrontEnds, Node, pipeline
from tests.support.server.resumed import ResumedClient
from tests.support.server.simulated import ServedCluster

VIAS = ("leader", "follower")
DENIED = "NOPERM this user has no permissions to access one of the keys used as arguments"


@pytest.fixture(scope="module")
def shared() -> ServedCluster:
    cluster = ServedCluster()
    cluster.set_user("app", "~k* +@all -@admin")
    return cluster


@pytest.fixture
def cluster(shared) -> ServedCluster:
    shared.ask(shared.client("leader"), "FLUSHALL", "SET k 1", "HSET kh f v")
    # A follower that applies the flush later would report it to a client that tracks keys.
    shared.sim.run_until(shared.sim.converged)
    return shared


def multi(*lines):
    return ("MULTI", *lines, "EXEC")


def entries(cluster) -> int:
    return cluster.server("leader").replica.store.applied_index


def routes(node) -> list[str]:
    """Return how the replica was asked since the last call."""
    asked, node.replica.asked[:] = [how for how, _ in node.replica.asked], []
    return asked


@pytest.mark.parametrize("user", ["", "app"])
@pytest.mark.parametrize("via", VIAS)
def test_800_reads_take_no_entry(cluster, via, user):
    client, before = cluster.client(via, user), entries(cluster)
    replies = cluster.ask(client, *multi(*["HGET kh f"] * 800))
    assert replies == [b"OK", *[b"QUEUED"] * 800, [b"v"] * 800]
    assert entries(cluster) == before


@pytest.mark.parametrize("via", VIAS)
def test_errors_and_local_commands_keep_their_places(cluster, via):
    client, before = cluster.client(via), entries(cluster)
    lines = "hGet k f", "PING", "CONFIG GET databases", "LINDEX k x y", "GET k"
    assert cluster.ask(client, *multi(*lines))[-1].startswith("EXECABORT")
    lines = *lines[:3], "GETRANGE k x 1", "GET k"
    wrong, pong, config, invalid, value = cluster.ask(client, *multi(*lines))[-1]
    assert (wrong.split()[0], invalid.split()[0]) == ("WRONGTYPE", "ERR")
    assert (pong, config, value) == (b"PONG", [b"databases", b"16"], b"1")
    assert entries(cluster) == before


@pytest.mark.parametrize(
    "request_",
    [
        multi("GET k", "SET k 1"),
        multi("GET k", "KEYS *"),
        multi("SCAN 0"),
        multi("EVAL return(1) 0"),
        ("KV EXEC 0 0",),
    ],
    ids=" ".join,
)
def test_writes_listings_scripts_and_the_test_write_stay_in_the_log(request_):
    node = Node()
    assert isinstance(node.client().ask_all(*request_)[-1], list)
    assert routes(node) == ["propose"]


def test_the_chaos_clients_read_their_pairs_outside_the_log():
    node = Node()
    assert node.client().ask(load.request("pairget", "k", ())) == [None, None]
    assert routes(node) == ["read"]


@pytest.mark.parametrize("level", ["stale", "lease"])
def test_a_quorum_confirms_it_at_any_read_level(level):
    nodes = FrontEnds(level=level, on_follower="proxy")
    nodes["n1"].replica.leased = nodes["n2"].replica.can_read_by_index = True
    for name, route in (("n1", "read"), ("n2", "indexed")):
        nodes[name].client().send(pipeline(*multi("GET k")))
        assert routes(nodes[name]) == [route]


def test_a_deposed_leader_does_not_answer_from_its_store():
    cluster = ServedCluster()
    client, old = cluster.client("leader"), cluster.sim.leader()
    cluster.ask(client, "RAFT READS STALE", "SET k old")
    others = [name for name in cluster.sim.nodes if name != old.name]
    cluster.sim.network.stall([way for one in others for way in ((old.name, one), (one, old.name))])
    cluster.send(client, *multi("GET k"))
    assert cluster.replies(client)[-1].startswith(("CLUSTERDOWN", "NOTAPPLIED"))


def test_it_sees_one_revision_although_reads_must_yield(monkeypatch):
    node = Node()
    node.client().ask("SET k 1")
    node.client().send(pipeline(*multi("GET k", "STRLEN k", "GET k")))
    ((commands, _),), store = node.replica.reading, node.replica.store
    monkeypatch.setattr(GUARD, "must_yield", True)
    assert store.execute_all(commands, ReadProgress([])) == [[b"1", 1, b"1"]]


@pytest.mark.parametrize("via", VIAS)
@pytest.mark.parametrize(
    ("key", "writes", "result"),
    [
        ("k", [], [b"v"]),
        ("k", ["SET k 1"], None),
        ("k", ["DEL k"], None),
        ("missing", [], [b"v"]),
        ("missing", ["SET other 1"], [b"v"]),
        ("missing", ["SET missing 1", "DEL missing"], None),
    ],
)
def test_a_changed_watched_key_aborts_it(cluster, via, key, writes, result):
    client = cluster.client(via)
    cluster.ask(client, f"WATCH {key}")
    for write in writes:
        cluster.ask(cluster.client("leader"), write)
    before = entries(cluster)
    assert cluster.ask(client, *multi("HGET kh f"))[-1] == result
    assert entries(cluster) == before


@pytest.mark.parametrize("via", VIAS)
def test_keys_expire_by_the_time_that_it_reports(cluster, via):
    client = cluster.client(via)
    _, deadline_ms = cluster.ask(client, "SET k 1 PX 80", "PEXPIRETIME k")
    cluster.ask(watcher := cluster.client(via), "WATCH k")
    seen = set()
    for _ in range(20):
        cluster.sim.run(2)
        value, left_ms, (seconds, micros) = cluster.ask(client, *multi("GET k", "PTTL k", "TIME"))[
            -1
        ]
        now_ms = int(seconds) * 1000 + int(micros) // 1000
        is_live = now_ms < deadline_ms
        assert (value, left_ms) == ((b"1", deadline_ms - now_ms) if is_live else (None, -2))
        seen.add(value)
    assert seen == {b"1", None}
    assert cluster.ask(watcher, *multi("HGET kh f"))[-1] is None


@pytest.mark.parametrize("via", VIAS)
def test_it_sees_earlier_writes_of_its_pipeline_and_no_later_one(cluster, via):
    read = multi("GET k")
    replies = cluster.ask(cluster.client(via), *read, "INCR k", *read, *multi("INCR k"), *read)
    assert [one for one in replies if isinstance(one, list)] == [[b"1"], [b"2"], [3], [b"3"]]


@pytest.mark.parametrize("via", VIAS)
def test_it_reads_the_selected_database(cluster, via):
    client = cluster.client(via)
    cluster.ask(client, "SELECT 3", "XADD s 1-1 f v")
    before = entries(cluster)
    result = cluster.ask(client, *multi("GET k", "RANDOMKEY", "DBSIZE", "XREAD STREAMS s 0"))[-1]
    assert result == [None, b"s", 1, [[b"s", [[b"1-1", [b"f", b"v"]]]]]]
    assert entries(cluster) == before


def test_a_gateway_logs_it_only_before_a_write_of_the_same_batch(cluster):
    client = ResumedClient(cluster)
    client.ask("PING")
    before = entries(cluster)
    assert client.ask(*multi(*["GET k"] * 800))[-1] == [b"1"] * 800
    assert entries(cluster) == before
    client.lose_answer(*multi("GET k"), "INCR k")
    assert client.replies() == [b"OK", b"QUEUED", [b"1"], 2]


def test_a_gateway_repeats_it_if_its_answer_is_lost(cluster):
    client = ResumedClient(cluster)
    client.ask("MULTI", "GET k")
    client.lose_answer("HGET kh f", "EXEC")
    assert client.replies() == [b"QUEUED", [b"1", b"v"]]


def test_the_store_executes_no_write_outside_the_log():
    store = KvStore()
    assert store.execute((Opcode.EXEC, 0, 1, 3, Opcode.SET, b"k", b"1")) == INTERNAL_ERROR
    assert store.find(b"k") is None


def test_it_is_served_at_maxmemory():
    node = Node(limits=Limits(maxmemory=1000))
    client = node.client()
    node.replica.store.dataset.set_limit(1000)
    client.ask("SETRANGE k 2000 x")
    assert client.ask("SET other 1").startswith("OOM")
    routes(node)
    assert client.ask_all(*multi("STRLEN k"))[-1] == [2001]
    assert routes(node) == ["read"]


def test_its_commands_share_the_limit_on_results():
    client = Node().client_after("RPUSH l " + " ".join(["x" * 50_000] * 20))
    count = collection.RESULT_BYTES_MAX // 1_000_000 + 2
    client.send(pipeline(*multi(*["LRANGE l 0 -1"] * count)))
    ((commands, _),) = client.node.replica.reading
    first, *_, last = client.node.replica.store.execute(*commands)
    assert (len(first), last.message) == (20, collection.TOO_MUCH_ASKED)


@pytest.mark.parametrize("via", VIAS)
@pytest.mark.parametrize("queued_later", [[], ["HGET kh f"]])
def test_a_permission_that_was_lost_after_queuing_is_missed(cluster, via, queued_later):
    cluster.set_user("shrinking", "~k* +@all")
    client = cluster.client(via, "shrinking")
    assert cluster.ask(client, "MULTI", "GET k") == [b"OK", b"QUEUED"]
    cluster.set_user("shrinking", "resetkeys ~kh")
    assert cluster.ask(client, *queued_later, "EXEC")[-1] == DENIED


def test_a_user_who_had_all_permissions_while_queuing_is_checked(cluster):
    cluster.set_user("shrinking", "~* &* +@all")
    client = cluster.client("leader", "shrinking")
    cluster.ask(client, "MULTI", "GET k")
    cluster.set_user("shrinking", "resetkeys ~kh")
    assert cluster.ask(client, "EXEC") == [DENIED]


def test_a_watched_key_that_the_user_lost_before_multi_is_checked(cluster):
    cluster.set_user("shrinking", "~k* +@all")
    client = cluster.client("leader", "shrinking")
    cluster.ask(client, "WATCH k")
    cluster.set_user("shrinking", "resetkeys ~kh")
    assert cluster.ask(client, *multi("HGET kh f"))[-1] == DENIED


def test_the_leader_reads_for_a_follower_that_forwards_it():
    nodes = FrontEnds(on_follower="proxy")
    nodes["n2"].replica.can_read_by_index = False
    client = nodes["n2"].client()
    client.send(pipeline(*multi("GET k")))
    nodes.turn(3)
    assert client.replies()[-1] == [None]
    assert routes(nodes["n1"]) == ["read"]


def test_a_forward_without_a_reply_is_not_applied_and_keeps_the_connection():
    nodes = FrontEnds(on_follower="proxy")
    follower = nodes["n2"]
    follower.replica.can_read_by_index, follower.network.is_holding = False, True
    client = follower.client()
    client.send(pipeline(*multi("GET k")))
    follower.wait(2 * follower.config.timing.request_timeout_ms)
    follower.service.turn_ended()
    assert client.replies()[-1].startswith("NOTAPPLIED")
    assert not client.transport.closed


@pytest.mark.parametrize("via", VIAS)
def test_its_keys_are_tracked(cluster, via):
    client = cluster.client(via)
    cluster.ask(client, "HELLO 3", "CLIENT TRACKING ON")
    assert cluster.ask(client, *multi("GET k"))[-1] == [b"1"]
    cluster.ask(cluster.client("leader"), "SET k 2")
    cluster.sim.run(200)
    assert client.replies() == [[b"invalidate", [b"k"]]]


@pytest.mark.parametrize("via", VIAS)
def test_its_commands_and_lookups_are_counted(cluster, via):
    client = cluster.client(via)

    def counts():
        lines = cluster.ask(client, "INFO everything")[0].decode().splitlines()
        return dict(line.split(":", 1) for line in lines if ":" in line)

    cluster.ask(client, "CONFIG RESETSTAT")
    before = counts()
    cluster.ask(client, *multi("GET k", "GET missing", "GET kh"))
    after = counts()
    assert after["cmdstat_get"].startswith("calls=3,")
    assert after["cmdstat_get"].endswith("failed_calls=1")
    assert after["cmdstat_kv|exec"].startswith("calls=1,")
    lookups = [
        int(after[name]) - int(before[name]) for name in ("keyspace_hits", "keyspace_misses")
    ]
    assert lookups == [2, 1]
