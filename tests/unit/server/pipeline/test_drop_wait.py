"""FT.DROPINDEX is answered only once the index is gone."""

import pytest

from raftkv.config.schema import Limits
from raftkv.replica import search_runner
from raftkv.server.pipeline import drop_wait
from tests.support.server.resumed import ResumedClient
from tests.support.server.simulated import ServedCluster

CREATE, DROP = "FT.CREATE i PREFIX 1 d: SCHEMA t TAG", "FT.DROPINDEX i DD"
RECREATE = (DROP, "DBSIZE", CREATE, "HSET d:1 t new")
RECREATED = [b"OK", 0, b"OK", 1]


@pytest.fixture
def cluster():
    cluster = ServedCluster(limits=Limits(maxmemory=10_000))
    assert cluster.ask(cluster.client("leader"), CREATE, "HSET d:1 t a") == [b"OK", 1]
    return cluster


@pytest.fixture
def resume(monkeypatch):
    """Keep leaders from deleting documents until the returned function is called."""
    monkeypatch.setattr(search_runner.SearchRunner, "_delete", lambda *_: None)
    return monkeypatch.undo


def await_mark(cluster):
    store = cluster.server("leader").replica.store
    cluster.sim.run_until(lambda: store.indexes[b"i"].dropped_at is not None)


@pytest.mark.parametrize("via", ["leader", "follower"])
def test_later_requests_find_the_documents_deleted_even_in_a_full_store(cluster, via):
    client = cluster.client(via)
    (session,) = cluster.ask(client, "KV SESSION OPEN")
    once = f"KV ONCE {session} 1 1 {DROP}"
    for drop in (DROP, once):
        assert cluster.ask(client, f"HSET d:2 x {'x' * 10_000}", "SET k 1")[1].startswith("OOM")
        assert cluster.ask(client, drop, *RECREATE[1:]) == RECREATED
    assert cluster.ask(client, once, "DBSIZE", "FT._LIST") == [b"OK", 1, [b"i"]]


def test_all_drops_of_a_marked_index_outlast_the_request_timeout(cluster, resume):
    first, second = cluster.client("follower"), cluster.client("leader")
    cluster.send(first, *RECREATE)
    await_mark(cluster)
    cluster.send(second, "FT.DROPINDEX i")
    cluster.sim.run(first.node.service.config.timing.request_timeout_ms + 200)
    assert first.replies() == second.replies() == []
    resume()
    assert (cluster.replies(first), cluster.replies(second)) == (RECREATED, [b"OK"])


@pytest.mark.parametrize("is_answered", [True, False])
def test_a_follower_waits_for_the_next_leader_to_finish(cluster, resume, is_answered):
    client = cluster.client("follower")
    if not is_answered:
        client.node.listener.received = lambda *_: None
    cluster.send(client, *RECREATE)
    await_mark(cluster)
    cluster.sim.run(20)
    vars(client.node.listener).pop("received", None)
    cluster.kill_leader()
    cluster.sim.run(100)
    assert client.replies() == []
    resume()
    assert cluster.replies(client) == RECREATED


def test_a_resent_drop_waits_again_and_spares_the_new_index(cluster, resume):
    client = ResumedClient(cluster)
    client.start(*RECREATE)
    await_mark(cluster)
    cluster.kill_leader()
    client.lose(node_notices=False)
    assert client.listen() == []
    resume()
    assert client.replies() == RECREATED
    client.lose_answer(DROP, *RECREATE[2:])
    assert client.ask("DBSIZE", "FT._LIST") == [b"OK", b"OK", 1, 1, [b"i"]]


@pytest.mark.usefixtures("resume")
@pytest.mark.parametrize("cause", ["no quorum", "shutdown", "no progress"])
def test_a_drop_that_cannot_finish_is_unknown(cluster, monkeypatch, cause):
    client = cluster.client("leader")
    cluster.send(client, DROP, CREATE)
    await_mark(cluster)
    if cause == "no quorum":
        for server in set(cluster.servers.values()) - {client.node}:
            server.node.crash(power_cut=False)
    elif cause == "shutdown":
        client.node.service.drain()
    else:
        monkeypatch.setattr(drop_wait, "WAIT_MS_MAX", 100)
    assert [one.split()[0] for one in cluster.replies(client)] == ["UNKNOWN", "NOTAPPLIED"]


def test_a_drop_waits_for_as_long_as_keys_disappear(cluster, monkeypatch, resume):
    monkeypatch.setattr(drop_wait, "WAIT_MS_MAX", 300)
    client = cluster.client("leader")
    cluster.send(client, DROP)
    await_mark(cluster)
    cluster.ask(cluster.client("leader"), "DEL d:1")
    cluster.sim.run(450)
    resume()
    assert cluster.replies(client) == [b"OK"]
