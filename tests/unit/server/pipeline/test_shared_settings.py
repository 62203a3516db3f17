"""CONFIG SET notify-keyspace-events and RAFT CONFIG."""

from __future__ import annotations

from raftkv.seams import TIMEOUT
from tests.support.server.harness import Cluster, Node

NAME = "notify-keyspace-events"


def ask(cluster, client, line):
    client.send(line)
    for _ in range(3):
        cluster.turn()
    (reply,) = client.replies()
    return reply


def values(cluster, name=NAME):
    return [node.client().ask(f"CONFIG GET {name}")[1] for node in cluster.nodes.values()]


def test_a_follower_that_redirects_sets_it_for_the_cluster():
    cluster = Cluster()
    assert ask(cluster, cluster["n2"].client(), f"CONFIG SET timeout 9 {NAME} KEA") == b"OK"
    assert values(cluster) == [b"AKE"] * 3
    assert values(cluster, "timeout") == [b"0", b"9", b"0"]
    assert cluster["n1"].client().ask(f"RAFT CONFIG RESET {NAME}") == b"OK"
    assert values(cluster) == [b""] * 3


def test_it_needs_the_permission_for_config_set_and_no_other():
    cluster = Cluster()
    client = cluster["n1"].client()
    client.ask("ACL SETUSER u on nopass +config|set")
    client.ask("ACL SETUSER default -@admin")
    assert ask(cluster, client, f"CONFIG SET {NAME} KEA").startswith("NOPERM")
    assert ask(cluster, client, f"RAFT CONFIG SET {NAME} KEA").startswith("NOPERM")
    assert not cluster["n1"].shared.store.settings
    other = cluster["n2"].client()
    cluster["n2"].service.accounts.log_in(
        other.connection.session, b"u", cluster["n1"].shared.store.users.by_name[b"u"].number
    )
    assert ask(cluster, other, f"CONFIG SET {NAME} KEA") == b"OK"


def test_no_parameter_changes_if_the_entry_fails():
    node = Node()
    client = node.client()
    client.send(f"CONFIG SET timeout 9 {NAME} KEA")
    node.replica.proposed.pop()[1].fail(TIMEOUT)
    node.replica.turn()
    node.replica.turn()
    assert client.replies()[0].startswith("UNKNOWN")
    assert node.client().ask("CONFIG GET timeout")[1] == b"0"


def test_before_cluster_version_4_it_holds_for_one_node():
    cluster = Cluster()
    keyspace = cluster["n1"].shared.store._keyspace
    keyspace.cluster_version = 3
    assert cluster["n2"].client().ask(f"CONFIG SET {NAME} Ex") == b"OK"
    assert not cluster["n1"].replica.asked
    keyspace.cluster_version = 4
    assert values(cluster) == [b"", b"xE", b""]
    ask(cluster, cluster["n3"].client(), f"CONFIG SET {NAME} Kg")
    assert values(cluster) == [b"gK"] * 3


def test_raft_config_names_what_is_wrong():
    client = Node().client()
    assert client.ask("RAFT CONFIG SET timeout 1") == (
        f"ERR only {NAME} can be set for the whole cluster, got 'timeout'"
    )
    assert client.ask(f"RAFT CONFIG SET {NAME} Q").startswith("ERR Invalid event class")
    assert client.ask(f"RAFT CONFIG SET {NAME}") == "ERR syntax error"
