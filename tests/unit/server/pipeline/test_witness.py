"""The server of a witness, which never answers from its store, and that of an observer."""

import pytest

from raftkv.kv.catalog.table import ROWS
from raftkv.server.command_table import Kind
from raftkv.types import MemberRole, NodeId, Term
from tests.support.cases import first_short
from tests.support.cluster.wire import encode
from tests.support.server.harness import FrontEnds, Node
from tests.support.sweep.cases import cases_of

WITNESS = {"n3": MemberRole.WITNESS}
REFUSAL = "NOTAPPLIED n3 is a witness and holds no data; send this command to another node"
# Local commands that depend on the data.
REFUSED = [
    "KV WATCH PREFIX k", "CLIENT TRACKING ON BCAST", "CLUSTER COUNTKEYSINSLOT 1", "RAFT STALENESS",
    "SAVE", "BGSAVE", "LASTSAVE", "SUBSCRIBE news", "PSUBSCRIBE __keyspace@0__:*", "SSUBSCRIBE a",
    "SUBSCRIBE +sdown __keyevent@0__:set",
]  # fmt: skip
MODES = ["READONLY", "RAFT READS stale", "RAFT READS bounded 5000", "RAFT READS lease", "MULTI"]


def requests_of_the_catalogue():
    return [case.words for row in ROWS for case in cases_of(row, varied=False)[:1]]


def uses_of_the_store(replica):
    """Return what the server asked of the store."""
    waiting = (replica.proposed, replica.reading, replica.sliced, replica.indexed)
    return replica.executed, [one for queue in waiting for one in queue]


@pytest.mark.parametrize(
    "case",
    first_short([
        (mode, routing, leader)
        for mode in MODES for routing in ("proxy", "redirect") for leader in ("n1", None)
    ]),
)  # fmt: skip
def test_no_command_of_the_catalogue_uses_the_store_of_a_witness(case):
    """No leader is also how the server sees the moment in which the witness itself leads."""
    mode, routing, leader = case
    node = Node("n3", roles=WITNESS, on_follower=routing, leader=leader)
    node.listener.peer_up(NodeId("n1"))
    node.replica.can_read_by_index = True
    routed = 0
    for words in requests_of_the_catalogue():
        if words[0] in (b"AUTH", b"HELLO") or words[:2] == (b"CLIENT", b"PAUSE"):
            continue
        client = node.client()
        client.send(mode)
        assert client.replies() == [b"OK"]
        forwards = node.service.statistics.forwards_sent
        client.send(encode(*words) + (encode("EXEC") if mode == "MULTI" else b""))
        node.wait(0 if leader else 2100)
        assert uses_of_the_store(node.replica) == (0, []), words
        spec = node.service.context.table.find(list(words))
        if spec is not None and spec.kind != Kind.LOCAL:
            replies = client.replies()
            is_forwarded = node.service.statistics.forwards_sent > forwards
            assert is_forwarded or str in map(type, replies), (words, replies)
            routed += 1
        client.lose()
    assert routed > 200


@pytest.mark.parametrize("line", REFUSED)
def test_a_witness_says_why_it_refuses_a_local_command(line):
    assert Node("n3", roles=WITNESS).client().ask(line) == REFUSAL


def test_sentinel_clients_may_subscribe_on_a_witness():
    client = Node("n3", roles=WITNESS).client()
    client.send("SUBSCRIBE +switch-master")
    client.send("PSUBSCRIBE [-+]sdown")
    assert [reply[-1] for reply in client.replies()] == [1, 2]


def test_a_stale_read_on_a_witness_returns_the_leaders_data():
    cluster = FrontEnds(roles=WITNESS, on_follower="proxy", level="stale")
    cluster["n1"].client().ask("SET k v")
    client = cluster["n3"].client()
    client.send("GET k")
    cluster.turn()
    assert (client.replies(), cluster["n3"].replica.executed) == ([b"v"], 0)


def test_a_witness_never_resends_a_write_whose_reply_was_lost():
    """A data node would look for the write in the entries that it applies; a witness sees none."""
    cluster = FrontEnds(roles=WITNESS, on_follower="proxy")
    witness = cluster["n3"]
    client = witness.client()
    client.send("INCR k")
    witness.listener.peer_down(NodeId("n1"))
    cluster.lead("n2")
    witness.replica.applied_term = Term(witness.replica.term)
    witness.wait(50)
    assert client.replies() == ["UNKNOWN link to the leader lost"]
    assert cluster["n2"].replica.proposed == []


@pytest.mark.parametrize("asked", ["n1", "n2", "n3"])
@pytest.mark.parametrize("leader", ["n1", None])
def test_topology_replies_never_name_a_witness(asked, leader):
    client = FrontEnds(roles=WITNESS, leader=leader)[asked].client()
    for line in (
        "CLUSTER SLOTS", "CLUSTER SHARDS", "CLUSTER NODES", "SENTINEL MASTERS", "ROLE",
        "SENTINEL GET-MASTER-ADDR-BY-NAME raftkv", "SENTINEL REPLICAS raftkv", "INFO replication",
    ):  # fmt: skip
        reply = client.ask(line)
        assert not isinstance(reply, str), line
        assert "7003" not in repr(reply), line
    assert {node[1] for node in client.ask("CLUSTER SLOTS")[0][2:]} == {7001, 7002}


def test_a_witness_calls_itself_neither_master_nor_replica():
    client = Node("n3", roles=WITNESS).client()
    assert client.ask("ROLE") == [b"sentinel", [b"raftkv"]]
    assert b"role:witness\r\n" in client.ask("INFO replication")
    assert b"raft_member_role:witness\r\n" in client.ask("INFO raft")
    assert client.ask("HELLO 3")[b"role"] == b"witness"


def test_sentinel_events_never_name_a_witness():
    cluster = FrontEnds(roles=WITNESS)
    client = cluster["n1"].client_after("PSUBSCRIBE +*")
    cluster["n1"].listener.peer_down(NodeId("n3"))
    cluster.lead("n2")
    cluster.turn()
    assert [message[2] for message in client.replies()] == [b"+switch-master", b"+slave"]


def test_leadership_is_not_transferred_to_a_witness():
    reply = Node(roles=WITNESS).client().ask("RAFT TRANSFER n3")
    assert reply == "ERR n3 is a witness; the leader must hold the data"


def test_an_observer_proxies_whatever_its_config_says():
    cluster = FrontEnds(roles={"n3": MemberRole.OBSERVER}, on_follower="redirect")
    client = cluster["n3"].client()
    assert client.ask("RESET") == b"RESET"
    client.send("SET k v")
    cluster.turn()
    assert client.replies() == [b"OK"]
    assert client.ask("RAFT ROUTING redirect") == b"OK"
    assert client.ask("SET k v").startswith("MOVED")


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("ADD n4 a:1 a:2 voter", "ERR role must be LEARNER, OBSERVER or WITNESS, got 'voter'"),
        ("MOVE n2 a:1 a:2 witness", "ERR wrong number of arguments for 'raft|member' command"),
        ("CONFIG n4", "ERR n4 is not a member"),
        ("CONFIG n2 a:1 a:2", "ERR n2 is already a member"),
    ],
)
def test_raft_member_names_what_is_wrong(line, error):
    assert Node().client().ask(f"RAFT MEMBER {line}") == error
