"""A pipeline through a follower takes a few forwards, and keeps its order and its outcomes."""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.config.schema import Limits
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.server.forwarding.forward_frames import ANSWERED, encode_reply
from raftkv.server.forwarding.forward_groups import ForwardGroup
from raftkv.types import NodeId
from raftkv.types.peer_frames import PEER_FORWARD_REPLY
from tests.support.cluster.wire import encode
from tests.support.server.harness import Client, FrontEnds, pipeline

N1 = NodeId("n1")
MULTI = ("MULTI", "INCR n", "EXEC")


def proxied(**options: Any) -> FrontEnds:
    return FrontEnds(on_follower="proxy", **options)


def ask(cluster: FrontEnds, client: Client, *requests: str) -> list[Any]:
    client.send(pipeline(*requests))
    for _ in range(2 * len(requests)):
        cluster.turn()
        if client.connection.pipeline.is_idle:
            break
    return client.replies()


@pytest.mark.parametrize(
    ("requests", "forwards"),
    [
        pytest.param(("SET k v",) * 1000, 1, id="SET"),
        pytest.param(("SET k v EX 9",) * 1000, 1, id="SET EX"),
        pytest.param(("SET k v get",) * 200, 4, id="SET GET"),
        pytest.param(MULTI * 100, 1, id="MULTI"),
        pytest.param(MULTI * 400, 2, id="more than may be pending"),
        pytest.param(
            ("MULTI", "INCR n", "PUBLISH c m", "GET n", "EXEC") * 100, 2, id="mixed MULTI"
        ),
        pytest.param(("INCR n", "GET n") * 100, 2, id="alternating"),
        pytest.param(("INCR n", "PING", "GET") * 100, 1, id="local replies"),
        pytest.param(("EVAL return(1) 0", *MULTI) * 100, 2, id="scripts"),
        pytest.param(("SELECT 3", *("RPUSH l a", *MULTI, "LMPOP 1 l LEFT") * 50), 1, id="database"),
        pytest.param(("INCR n", "SELECT 3", "INCR n", "KEYS *"), 2, id="SELECT"),
        pytest.param(("INCR n", "WATCH n", "INCR n", *MULTI, *MULTI), 3, id="WATCH"),
    ],
)
def test_a_pipeline_gets_the_leaders_replies_in_a_few_forwards(requests, forwards) -> None:
    cluster, direct = proxied(), proxied()
    replies = ask(cluster, cluster["n2"].client(), *requests)
    assert len(replies) == len(requests)
    assert replies == ask(direct, direct["n1"].client(), *requests)
    assert cluster["n2"].service.statistics.forwards_sent == forwards


def test_long_replies_do_not_add_up_to_more_than_a_forward_may_return() -> None:
    cluster = proxied()
    client = cluster["n2"].client()
    client.send(encode("SET", "k", bytes(60_000)))
    assert ask(cluster, client, *["GETEX k"] * 300) == [b"OK", *[bytes(60_000)] * 300]


def test_a_forward_holds_1024_plain_requests() -> None:
    settings = proxied()["n2"].client().connection.settings
    group = ForwardGroup(N1, settings, Limits(), 1 << 30)
    request, command = [b"SET", b"k", b"v"], (int(Opcode.SET), b"k", b"v")
    assert sum(group.count(request, command) for _ in range(2000)) == 1024


def test_each_request_is_forwarded_as_the_user_who_sent_it() -> None:
    cluster = proxied()
    ask(cluster, cluster["n1"].client(), "ACL SETUSER app on nopass ~a +@all")
    script = "EVAL return(redis.call('incr','n')) 0"
    client = cluster["n2"].client()
    accounts = cluster["n2"].service.accounts
    accounts.log_in(client.connection.settings, b"app", accounts.users.by_name[b"app"].number)
    denied, _, allowed = ask(cluster, client, script, "RESET", script)
    assert "access" in denied
    assert allowed == 1


def test_the_log_has_the_replies_of_joined_transactions() -> None:
    cluster = proxied()
    node = cluster["n2"]
    cluster["n1"].network.is_holding = True
    client = node.client()
    client.send(pipeline(*MULTI * 3))
    node.listener.peer_down(N1)
    cluster["n1"].replica.answer_proposed()
    node.replica.end_turn()
    assert client.replies()[2::3] == [[1], [2], [3]]


def test_a_timeout_leaves_every_joined_write_unknown() -> None:
    node = proxied()["n2"]
    client = node.client()
    client.send(pipeline("INCR n", "PING", "GET n", "PING", "INCR n"))
    node.wait(node.config.timing.request_timeout_ms)
    assert client.replies()[::2] == ["UNKNOWN timeout", "NOTAPPLIED timeout", "UNKNOWN timeout"]
    assert client.transport.closed


@pytest.mark.parametrize("data", [b":1\r\n", b"nonsense"])
def test_a_malformed_reply_leaves_every_joined_write_unknown(data: bytes) -> None:
    node = proxied()["n2"]
    client = node.client()
    client.send(pipeline(*MULTI * 2))
    (body,) = encode_reply(((node.clock.wall_ms() << 20) + 1, ANSWERED, data), Limits())
    node.listener.received(N1, PEER_FORWARD_REPLY, body)
    assert client.replies()[2::3] == ["UNKNOWN the leader's reply is malformed"] * 2
