"""What a client sees in standalone mode, and how the clients of a gateway are listed."""

import re

import pytest

from raftkv.client.status import direct_address, members_from_reply
from raftkv.types import MemberRole
from tests.support.differential.redis_process import running_redis
from tests.support.programs import require_redis_7_4
from tests.support.server.harness import FrontEnds, Node

DISABLED = "ERR This instance has cluster support disabled"
GATEWAY = "127.0.0.9:6379"


def standalone(node_id="n2", **options):
    return FrontEnds(redis_mode="standalone", **options)[node_id].client()


def through_gateway(node, address="127.0.0.5"):
    client = node.client(address)
    settings = client.connection.settings
    settings.is_standalone, settings.gateway = True, GATEWAY
    return client


def identity(ask):
    """Everything from which a client library concludes what kind of server it has."""
    hello, role = ask("HELLO"), ask("ROLE")
    pattern = rb"^(?:redis_mode|role|cluster_enabled|connected_slaves|slave\w+|master_host):\S*"
    return (
        re.findall(pattern, ask("INFO server replication cluster"), re.MULTILINE),
        hello[hello.index(b"mode") :][:4],
        (role[0], role[2:]),
        ask("CONFIG GET cluster-enabled"),
    )


ONE_REDIS = (
    [b"redis_mode:standalone", b"role:master", b"connected_slaves:0", b"cluster_enabled:0"],
    [b"mode", b"standalone", b"role", b"master"],
    (b"master", [[]]),
    [b"cluster-enabled", b"no"],
)


@pytest.mark.parametrize("leader", ["n1", None])
@pytest.mark.parametrize("node", ["n1", "n2", "n3"])
def test_every_node_with_data_is_a_master_without_replicas(node, leader):
    client = standalone(node, leader=leader, roles={"n3": MemberRole.OBSERVER})
    assert identity(client.ask) == ONE_REDIS


def test_a_witness_does_not_pass_for_an_empty_master():
    info, hello, role, _ = identity(standalone("n3", roles={"n3": MemberRole.WITNESS}).ask)
    assert info == [one.replace(b"master", b"witness") for one in ONE_REDIS[0]]
    assert (hello[1::2], role[0]) == ([b"standalone", b"witness"], b"sentinel")


def test_the_mode_belongs_to_the_connection_and_survives_reset():
    node = Node()
    client = through_gateway(node)
    client.ask("RESET")
    assert identity(client.ask) == ONE_REDIS
    assert b"redis_mode:cluster" in node.client().ask("INFO")


def test_a_follower_forwards_although_the_node_would_redirect():
    cluster = FrontEnds(redis_mode="standalone", on_follower="redirect")
    client = cluster["n2"].client()
    for line in ("RESET", "MULTI", "MSET a 1 b 2", "INFO cluster", "EXEC"):
        client.send(line)
    cluster.turn(3)
    assert client.replies()[-1] == [b"OK", b"# Cluster\r\ncluster_enabled:0\r\n"]


def test_only_the_health_check_remains_of_cluster_and_sentinel():
    client = standalone()
    assert client.ask("CLUSTER SLOTS") == client.ask("READONLY") == DISABLED
    assert client.ask("SENTINEL MASTERS").startswith("ERR unknown command 'SENTINEL'")
    assert client.ask("SENTINEL CKQUORUM raftkv").startswith(b"OK")
    assert standalone(leader=None).ask("SENTINEL CKQUORUM raftkv").startswith("NOQUORUM")


def test_hello_slots_is_cluster_slots_with_its_permission():
    client = standalone("n1")
    slots = FrontEnds()["n1"].client().ask("CLUSTER SLOTS")
    client.ask("ACL SETUSER finder on nopass +cluster|slots")
    client.ask("ACL SETUSER other on nopass +@all -cluster")
    client.ask("ACL SETUSER default off")
    client = client.node.client()
    assert client.ask("HELLO SLOTS").startswith("NOAUTH")
    client.ask("AUTH finder any")
    assert client.ask("HELLO SLOTS") == slots
    client.ask("AUTH other any")
    assert client.ask("HELLO SLOTS").startswith("NOPERM")
    (entry,) = client.ask("ACL LOG")
    assert entry[entry.index(b"client-info") + 1].endswith(b" lib-ver=")


def test_the_client_of_a_gateway_is_not_sent_to_a_node():
    """Without TLS to the gateway, it would send its password in the clear to a TLS port."""
    node = Node("n2", roles={"n3": MemberRole.WITNESS})
    client = through_gateway(node)
    assert client.ask("HELLO SLOTS") == []
    assert b"127.0.0.1" not in client.ask("INFO raft")
    for one, expected in ((client, ""), (node.client(), "127.0.0.1:7001")):
        assert direct_address(members_from_reply(one.ask("RAFT MEMBERS"))[0]) == expected
    assert client.ask("RAFT TRANSFER") == "NOTAPPLIED not leader"
    assert client.transport.closed


def test_the_clients_of_a_gateway_are_listed_and_killed_with_its_address():
    node = Node()
    client, operator = through_gateway(node), node.client()
    own, other = operator.ask("CLIENT LIST").decode().splitlines()
    assert f" addr=127.0.0.5:50000 laddr={GATEWAY} " in own
    assert own.endswith(f" gateway={GATEWAY}")
    assert "gateway" not in other
    for line in ("CLIENT INFO", "CLIENT LIST", "CLIENT LIST TYPE normal"):
        assert all(one.endswith(b" lib-ver=") for one in client.ask(line).splitlines())
    assert operator.ask(f"CLIENT KILL LADDR {GATEWAY}") == 1


def test_requirepass_points_to_the_command_that_replaces_it():
    reply = Node().client().ask("CONFIG SET requirepass hunter2")
    assert "ACL SETUSER default" in reply
    assert "hunter2" not in reply


@pytest.mark.slow
def test_replies_match_standalone_redis():
    client = standalone()
    with running_redis(require_redis_7_4()) as redis:

        def ask(line):
            return redis.call(*line.encode().split())

        assert identity(ask) == ONE_REDIS
        for line in (
            *("CLUSTER INFO", "CLUSTER NODES", "CLUSTER SHARDS", "CLUSTER KEYSLOT a", "CLUSTER"),
            *("CLUSTER HELP", "CLUSTER NOPE", "ASKING", "SENTINEL MASTERS", "sentinel slaves a"),
        ):
            assert client.ask(line) == ask(line).text
        # Later releases have more fields.
        if b"redis_version:7." in ask("INFO server"):
            assert ask("READONLY").text == ask("READWRITE").text == DISABLED
            ours, theirs = (re.sub(rb"=\S*", b"", one("CLIENT INFO")) for one in (client.ask, ask))
            assert ours == theirs
