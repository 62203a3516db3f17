"""PUBLISH, PUBSUB and CLIENT LIST cover the other nodes."""

from __future__ import annotations

import msgspec
import pytest

from raftkv.config.schema import Limits
from raftkv.encoding.framing import encode_frame
from raftkv.server.diagnostics.listings import SLICE_CLIENTS
from raftkv.server.diagnostics.remote_clients import TIMEOUT_MS, RemoteClients
from raftkv.types.peer_frames import PEER_CLIENTS, PEER_SUBSCRIPTIONS
from tests.support.cluster.wire import encode
from tests.support.repo import GOLDEN
from tests.support.server.harness import FrontEnds


def listed(client, line="CLIENT LIST"):
    return [
        dict(f.split("=") for f in one.split()) for one in client.ask(line).decode().splitlines()
    ]


def test_counts_cover_all_nodes():
    cluster = FrontEnds()
    for node in cluster.nodes.values():
        node.client_after("SUBSCRIBE news", "PSUBSCRIBE n*")
    leaving = cluster["n3"].client_after("SUBSCRIBE news", "SUBSCRIBE other", "SSUBSCRIBE news")
    client = cluster["n2"].client()
    assert client.ask("PUBSUB NUMSUB news other none") == [b"news", 4, b"other", 1, b"none", 0]
    assert client.ask("PUBSUB CHANNELS") == [b"news", b"other"]
    assert client.ask("PUBSUB NUMPAT") == client.ask("SPUBLISH news x") == 1
    assert client.ask("PUBLISH news x") == 7
    leaving.lose()
    cluster["n3"].wait(1)
    assert client.ask("PUBSUB CHANNELS") == [b"news"]
    assert client.ask("PUBSUB SHARDNUMSUB news") == [b"news", 0]


def test_a_pattern_counts_once_while_any_node_has_it():
    cluster = FrontEnds()
    here, there = cluster["n1"].client(), cluster["n2"].client()
    steps = [(here, "P", 1), (there, "P", 1), (here, "PUN", 1), (here, "P", 1), (there, "PUN", 1)]
    for client, verb, count in [*steps, (there, "P", 1), (there, "PUN", 1), (here, "PUN", 0)]:
        client.ask(f"{verb}SUBSCRIBE n*")
        client.node.wait(1)
        assert {one.client().ask("PUBSUB NUMPAT") for one in cluster.nodes.values()} == {count}


def test_a_script_gets_the_count_of_all_nodes():
    cluster = FrontEnds()
    cluster.lead("n3")
    for node in cluster.nodes.values():
        node.client_after("SUBSCRIBE news", "PSUBSCRIBE n*")
    script = "return {redis.call('publish','news','x'),redis.call('spublish','news','x')}"
    assert cluster["n3"].client().ask(encode("EVAL", script, "0")) == [6, 0]


def test_the_counts_that_a_cluster_client_adds_up_give_the_total():
    cluster = FrontEnds()
    for node in cluster.nodes.values():
        node.client_after("SUBSCRIBE news")
    clients = [node.client_after("READONLY") for node in cluster.nodes.values()]
    assert [client.ask("PUBSUB NUMSUB news")[1] for client in clients] == [3, 0, 0]


def test_a_peer_counts_only_while_it_is_linked():
    cluster = FrontEnds()
    cluster["n2"].client_after("PSUBSCRIBE *")
    client = cluster["n1"].client()
    cluster["n1"].listener.peer_down("n2")
    assert client.ask("PUBLISH news x") == 0
    cluster["n1"].listener.peer_up("n2")
    cluster["n2"].listener.peer_up("n1")
    assert client.ask("PUBLISH news x") == 1


def test_changes_for_a_stalled_peer_are_bounded_and_then_replaced():
    cluster = FrontEnds(limits=Limits(peer_queue_bytes_max=4))
    node = cluster["n2"]
    client = node.client_after("SUBSCRIBE old")
    node.network.is_holding = True
    node.client_after("SUBSCRIBE kept")
    names = " ".join(f"c{number}" for number in range(4500))
    client.send(f"SUBSCRIBE {names}")
    client.send("UNSUBSCRIBE")
    assert len(node.network.frames) == 2
    assert all(
        peer.unsent is None for peer in node.service.peers.remote_subscriptions._peers.values()
    )
    node.network.is_holding = False
    node.network.deliver()
    node.wait(1)
    assert cluster["n1"].client().ask("PUBSUB CHANNELS") == [b"kept"]


def test_the_counts_of_a_peer_are_bounded():
    node = FrontEnds(limits=Limits(uncommitted_bytes_max=500))["n1"]
    rows = [(0, b"%036d" % number, 1) for number in range(50)]
    node.listener.received("n2", PEER_SUBSCRIPTIONS, msgspec.msgpack.encode((False, rows)))
    assert len(node.client().ask("PUBSUB CHANNELS")) == 10


@pytest.mark.parametrize("kind", [PEER_SUBSCRIPTIONS, PEER_CLIENTS])
@pytest.mark.parametrize("body", [b"", b"\xc1", msgspec.msgpack.encode((False, [(3, b"c", 1)]))])
def test_a_malformed_frame_is_logged(kind, body):
    node = FrontEnds()["n1"]
    node.listener.received("n2", kind, body)
    assert len(node.observer.events) == 1


@pytest.mark.parametrize(
    ("kind", "fields"),
    [
        (PEER_SUBSCRIPTIONS, (True,)),
        (PEER_SUBSCRIPTIONS, (True, [(-1, b"c", 1)])),
        (PEER_SUBSCRIPTIONS, (True, [(0, b"c", -1)])),
        (PEER_SUBSCRIPTIONS, (True, [(0, b"c", 1 << 32)])),
        (PEER_SUBSCRIPTIONS, (True, [(0, 7, 1)])),
        (PEER_SUBSCRIPTIONS, (False, [(2, b"*" * 2000, 1)])),
        (PEER_CLIENTS, (1,)),
        (PEER_CLIENTS, (None, None)),
        (PEER_CLIENTS, (1, [(1, True)])),
        (PEER_CLIENTS, (1, [(b"1", True, b"")])),
    ],
)
def test_a_frame_with_invalid_fields_changes_nothing(kind, fields):
    cluster = FrontEnds()
    node = cluster["n1"]
    cluster["n2"].client_after("SUBSCRIBE news")
    node.listener.received("n2", kind, msgspec.msgpack.encode(fields))
    assert len(node.observer.events) == 1
    assert node.service.peers.remote_subscriptions.totals == ({b"news": 1}, {}, {})


def golden_frames(name):
    return (GOLDEN / name).read_text(encoding="ascii").splitlines()[1:]


def sent_frames(node, peer):
    return [encode_frame(kind, body).hex() for to, kind, body in node.network.frames if to == peer]


def test_the_bytes_of_subscriber_counts_never_change():
    node = FrontEnds()["n1"]
    node.network.is_holding = True
    node.client_after("SUBSCRIBE news", "SSUBSCRIBE shard", "PSUBSCRIBE n*", "UNSUBSCRIBE news")
    node.wait(1)
    assert sent_frames(node, "n2") == golden_frames("peer-subscriptions-v5.txt")


def test_the_bytes_of_a_question_for_clients_and_its_answer_never_change():
    node = FrontEnds()["n1"]
    node.network.is_holding, node.clock.now = True, 6
    clients = RemoteClients(node.service.context, node.network, lambda: [(3, True, b"id=3\n")])
    clients.ask(list)
    clients.received("n2", node.network.frames[0][2])
    assert sent_frames(node, "n2") == golden_frames("peer-clients-v5.txt")


def test_client_list_adds_the_named_clients_of_other_nodes():
    cluster = FrontEnds()
    cluster["n2"].client_after("CLIENT SETNAME worker")
    cluster["n2"].client_after("PING")
    cluster["n3"].client_after("CLIENT SETNAME listener", "SUBSCRIBE news")
    bystander, client = cluster["n1"].client(), cluster["n1"].client()
    rows = listed(client)
    assert [(row["name"], row.get("node")) for row in rows] == [
        *(("", None), ("", None), ("worker", "n2"), ("listener", "n3"))
    ]
    assert [row["name"] for row in listed(client, "CLIENT LIST TYPE pubsub")] == ["listener"]
    assert client.ask(f"CLIENT KILL ID {rows[2]['id']}") == 0
    assert not bystander.transport.closed


def test_client_list_leaves_out_a_peer_that_is_silent_or_goes_down():
    cluster = FrontEnds()
    node = cluster["n1"]
    cluster["n2"].client_after("CLIENT SETNAME worker")
    cluster["n3"].network.is_holding = True
    first, second = node.client(), node.client()
    first.send("CLIENT LIST")
    second.send("CLIENT LIST")
    node.wait(TIMEOUT_MS - 1)
    assert first.replies() == []
    node.wait(1)
    assert b"name=worker" in first.replies()[0]
    assert second.replies() == []
    node.listener.peer_down("n3")
    node.wait(1)
    assert b"name=worker" in second.replies()[0]


@pytest.mark.parametrize("crowded", ["n1", "n2"])
def test_others_are_served_during_a_long_client_list(crowded):
    cluster = FrontEnds()
    first, second = cluster["n1"].client(), cluster["n1"].client()
    crowd = [cluster[crowded].client_after("CLIENT SETNAME w") for _ in range(SLICE_CLIENTS + 9)]
    first.send("CLIENT LIST")
    first.send("PING")
    second.send("CLIENT LIST TYPE pubsub")
    assert crowd[0].ask("ECHO served") == b"served"
    assert first.replies() == []
    crowd.pop().lose()
    for node in [*cluster.nodes.values()] * 6:
        node.wait(1)
    lines, _ = first.replies()
    assert lines.count(b" name=w ") == len(set(lines.splitlines())) - 2 == len(crowd)
    assert second.replies() == [b""]


def test_a_long_client_list_is_abandoned_with_its_connection():
    node = FrontEnds()["n1"]
    gone, other = node.client(), node.client()
    gone.send("CLIENT LIST ID" + " 1" * 20 * SLICE_CLIENTS)
    other.send("CLIENT LIST")
    gone.lose()
    for _ in range(2):
        node.wait(1)
    assert other.replies()[0].count(b"\n") == 1
