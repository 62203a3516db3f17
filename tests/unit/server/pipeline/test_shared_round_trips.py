"""Requests that share a round trip keep their order, their permissions and their freshness."""

from __future__ import annotations

import hashlib
import random

import pytest

from raftkv.seams import NOT_LEADER, OVERLOADED, TIMEOUT
from tests.support.cluster.wire import encode
from tests.support.replica.fakes import FakeCompletion
from tests.support.server.harness import FrontEnds, Node, pipeline
from tests.support.server.simulated import ServedCluster

VIAS = ("leader", "follower")
READ_ONLY = "EVAL_RO return(redis.call('get','n')) 0"
PUBLISHER = "return(redis.call('PUBLISH','c',ARGV[1]))"


def subscriber_of(node):
    return node.client_after("SUBSCRIBE c")


def messages(subscriber):
    subscriber.node.service.turn_ended()
    return [message[-1] for message in subscriber.replies()]


# ---------------------------------------------------------------- permissions


@pytest.mark.parametrize("via", VIAS)
@pytest.mark.parametrize("database", [0, 3])
def test_every_request_and_script_of_a_pipeline_is_checked(via, database):
    cluster = ServedCluster()
    cluster.set_user("app", "~k:* &k:* +@all")
    client = cluster.client(via, "app")
    _, session = cluster.ask(client, f"SELECT {database}", "KV SESSION OPEN")
    script = "EVAL return(redis.call('incr','n')) 0"
    for denied in (
        ["INCR n"], [script], [READ_ONLY], ["PUBLISH c m"], ["LCS k:a n"], ["XREAD STREAMS n 0"],
        ["MULTI", script, "EXEC"], [f"KV ONCE {session} 1 1 {script}"],
        [f"KV ONCE {session} 2 2 INCR n"], [f"KV ONCE {session} 3 3 KV EXEC 0 1 3 {script}"],
    ):  # fmt: skip
        first, *_, refusal, last = cluster.ask(client, "INCR k:n", *denied, "INCR k:n")
        assert "access" in str(refusal), denied
        assert last == first + 1


@pytest.mark.parametrize("via", VIAS)
@pytest.mark.parametrize("request_", ["INCR n", "GET n", "PUBLISH c m", "EVAL return(1) 1 n"])
def test_an_acl_change_holds_for_the_rest_of_its_pipeline(via, request_):
    cluster = ServedCluster()
    cluster.set_user("app", "~* &* +@all")
    revoke, grant = "ACL SETUSER app resetkeys resetchannels", "ACL SETUSER app ~* &*"
    replies = cluster.ask(cluster.client(via, "app"), request_, revoke, request_, grant, request_)
    assert [str(reply).startswith("NOPERM") for reply in replies[::2]] == [False, True, False]


@pytest.mark.parametrize("via", VIAS)
def test_a_user_who_deletes_itself_writes_nothing_more(via):
    cluster = ServedCluster()
    cluster.set_user("app", "~* +@all")
    cluster.ask(cluster.client(via, "app"), "INCR n", "ACL DELUSER app", "INCR n")
    assert cluster.ask(cluster.client(via), "GET n") == [b"1"]


@pytest.mark.parametrize("via", VIAS)
def test_an_acknowledged_revocation_holds_for_the_next_pipeline(via):
    cluster = ServedCluster()
    cluster.set_user("app", "~* +@all")
    client, operator = cluster.client(via, "app"), cluster.client("leader")
    cluster.send(operator, "ACL SETUSER app resetkeys")
    while not operator.replies():
        cluster.sim.run(0.1)
    replies = cluster.ask(client, "INCR n", READ_ONLY, "GET n", "EVAL return(1) 1 n")
    assert all("access" in reply for reply in replies)


# ---------------------------------------------------------------- PUBLISH


@pytest.mark.parametrize("name", ["n1", "n2"])
@pytest.mark.parametrize("disconnects", [False, True])
def test_a_message_waits_for_earlier_writes_but_later_writes_do_not(name, disconnects):
    cluster = FrontEnds(on_follower="proxy")
    subscriber, client = subscriber_of(cluster[name]), cluster[name].client()
    client.send(pipeline("INCR n", "PUBLISH c 1", "INCR n", "PUBLISH c 2"))
    if disconnects:
        client.lose()
    assert messages(subscriber) == []
    cluster.turn()
    assert messages(subscriber) == [b"1", b"2"]
    assert client.replies() == ([] if disconnects else [1, 1, 2, 1])


@pytest.mark.parametrize("name", ["n1", "n2"])
@pytest.mark.parametrize("failure", [TIMEOUT, OVERLOADED])
def test_a_failed_write_is_not_announced(name, failure):
    cluster = FrontEnds(on_follower="proxy")
    subscriber, client = subscriber_of(cluster[name]), cluster[name].client()
    client.send(pipeline("INCR n", "PUBLISH c 1", "PUBLISH c 2"))
    cluster["n1"].replica.fail_all(failure)
    assert messages(subscriber) == []
    reason = failure.reason if failure.definite else "earlier command unknown"
    assert client.replies()[1:] == [f"NOTAPPLIED {reason}"] * 2


def test_waiting_messages_are_bounded_in_size(node, client):
    client.send(encode("INCR", "n") + encode("PUBLISH", "c", bytes(600_000)) * 3)
    assert not client.transport.reading
    node.replica.turn()
    assert client.replies() == [1, 0, 0, 0]


def test_messages_of_commands_scripts_and_transactions_keep_their_order():
    cluster = ServedCluster()
    subscriber, client = cluster.client("leader"), cluster.client("leader")
    cluster.ask(subscriber, "SUBSCRIBE c")
    digest = hashlib.sha1(PUBLISHER.encode()).hexdigest()
    cluster.ask(
        client, "INCR n", "PUBLISH c 1", f"EVAL {PUBLISHER} 0 2", "PUBLISH c 3",
        "MULTI", "INCR n", "PUBLISH c 4", "EXEC", "PUBLISH c 5",
        "MULTI", "INCR n", "PUBLISH c 6", "EXEC", "PUBLISH c 7", f"EVALSHA {digest} 0 8",
    )  # fmt: skip
    assert b"".join(messages(subscriber)) == b"12345678"


# ---------------------------------------------------------------- reads


@pytest.mark.parametrize("is_early", [False, True])
@pytest.mark.parametrize("later", [READ_ONLY, "GET n", "KEYS *"])
def test_a_read_round_does_not_cover_requests_that_arrive_after_it_began(later, is_early):
    node = Node()
    client = node.client()
    client.send(READ_ONLY)
    if not is_early:
        node.replica.turn()
    client.send(later)
    if is_early:
        node.replica.turn()
    assert client.replies() == [None]
    assert node.replica.reading or node.replica.sliced[0][2]


def test_a_failed_read_round_covers_nothing(node, client):
    client.send(pipeline(READ_ONLY, READ_ONLY))
    node.replica.fail_all(OVERLOADED)
    assert (len(node.replica.reading), node.replica.executed) == (1, 0)


# ---------------------------------------------------------------- leader changes


def depose(cluster):
    cluster.lead("n2")
    cluster["n1"].replica.fail_all(NOT_LEADER)
    cluster.turn(5)


def test_transactions_and_messages_follow_a_new_leader():
    cluster = FrontEnds(on_follower="proxy")
    subscriber, client = subscriber_of(cluster["n1"]), cluster["n1"].client()
    client.send(pipeline(*("MULTI", "INCR n", "EXEC", "PUBLISH c m") * 3))
    depose(cluster)
    assert client.replies() == [one for n in (1, 2, 3) for one in (b"OK", b"QUEUED", [n], 1)]
    assert messages(subscriber) == [b"m"] * 3
    assert client.connection.pipeline.replies.waiting_bytes == 0


@pytest.mark.parametrize(
    "later", [("SELECT 3", "MULTI"), ("MULTI", "UNKNOWN"), ("SELECT 3", "MULTI", "INCR n", "EXEC")]
)
def test_a_write_is_not_rerouted_past_a_change_of_its_connection(later):
    cluster = FrontEnds(on_follower="proxy")
    client = cluster["n1"].client()
    client.send(pipeline("INCR n", *later))
    depose(cluster)
    assert client.replies()[0] == "NOTAPPLIED not leader"


def appending(dice, number):
    """Return requests that append a number to a list, read its end, and announce the number."""
    push = f"RPUSH l {number}"
    script = f"EVAL return(redis.call('rpush','l',ARGV[1])) 0 {number}"
    read = dice.choice(["LINDEX l -1", "EVAL_RO return(redis.call('lindex','l',-1)) 0"])
    return [*dice.choice([[push], [script], ["MULTI", push, "EXEC"]]), read, f"PUBLISH c {number}"]


@pytest.mark.slow
@pytest.mark.long_except("*-0")
@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize(
    ("via", "fault"),
    [*((via, fault) for via in VIAS for fault in ("transfer", "partition")), ("follower", "crash")],
)
def test_a_leader_change_in_mid_pipeline_keeps_order_and_outcomes(via, fault, seed):
    dice, cluster = random.Random(seed), ServedCluster(seed)
    cluster.set_user("app", "~l &c +@all -@admin")
    client, subscriber = cluster.client(via, "app"), cluster.client(via)
    cluster.ask(subscriber, "SUBSCRIBE c")
    sim, old = cluster.sim, cluster.server("leader").node
    steps, moment = [appending(dice, number) for number in range(30)], dice.randrange(5, 25)
    for number, step in enumerate(steps):
        cluster.send(client, *step)
        sim.run(dice.choice([0, 0, 1, 4]))
        if number == moment and fault == "crash":
            old.crash(power_cut=False)
        elif number == moment and fault == "transfer":
            old.replica.cluster.transfer_leadership(None, FakeCompletion())
        elif number == moment:
            sim.network.stall(way for n in sim.nodes for way in ((n, old.name), (old.name, n)))
    sim.run_until(lambda: sim.leader() not in (None, old))
    sim.network.heal()
    replies = iter(cluster.replies(client))
    stored = [*map(int, cluster.ask(cluster.client("leader"), "LRANGE l 0 -1")[0])]
    assert stored == sorted(set(stored))
    announced = []
    for number, step in enumerate(steps):
        *_, written, read, published = (next(replies, "UNKNOWN") for _ in step)
        if not isinstance(written, str):
            assert number in stored
            assert isinstance(read, str) or int(read) == number
        elif not written.startswith("UNKNOWN"):
            assert number not in stored
        # A new leader does not count the former leader's subscribers at once.
        announced += [number] * (published in (0, 1))
    sim.run(1000)  # until the subscriber's node has applied the log
    assert [*map(int, messages(subscriber))] == announced
    assert set(announced) <= set(stored)
    if fault != "partition":
        assert announced == [*range(len(steps))]


def test_no_message_announces_a_write_that_a_deposed_leader_refused():
    cluster = FrontEnds(on_follower="proxy")
    # Without room for early replies, the leader sends its refusal among the others.
    cluster["n1"].service.peers.receiver.send_early = lambda *_, **__: False
    client, leader = cluster["n2"].client(), cluster["n1"].replica
    client.send(pipeline("SET a 1", "SCAN 0", "SET b 1", "PUBLISH c b", "PUBLISH c b"))
    leader.turn()
    leader.turn()
    leader.is_leader = False
    leader.fail_all(NOT_LEADER)
    assert client.replies() == [b"OK", [b"0", [b"a"]], *["NOTAPPLIED not leader"] * 3]


@pytest.mark.parametrize("between", [(), ("INCR m",)])
def test_a_publish_is_not_rerouted_without_the_write_before_it(between):
    cluster = FrontEnds(on_follower="proxy")
    client = cluster["n1"].client()
    client.send(pipeline("INCR n", "SELECT 3", *between, "PUBLISH c n"))
    depose(cluster)
    refused = "NOTAPPLIED not leader"
    assert client.replies() == [refused, b"OK", *[refused] * len(between), refused]
