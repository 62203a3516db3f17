"""CONFIG SET of settings for the whole cluster, and RAFT CONFIG."""

from __future__ import annotations

import pytest

from raftkv.kv.catalog.opcodes import OUT_OF_MEMORY, Opcode
from raftkv.seams import TIMEOUT
from tests.support.server.harness import FrontEnds, Node, pipeline
from tests.support.server.requests import audit_lines

NAME = "notify-keyspace-events"


def values(cluster, name=NAME):
    return [node.client().ask(f"CONFIG GET {name}")[1] for node in cluster.nodes.values()]


def test_config_set_on_a_redirecting_follower_changes_a_shared_setting_everywhere():
    cluster = FrontEnds()
    assert cluster.ask(cluster["n2"].client(), f"CONFIG SET timeout 9 {NAME} KEA") == b"OK"
    assert values(cluster) == [b"AKE"] * 3
    assert values(cluster, "timeout") == [b"0", b"9", b"0"]
    assert cluster["n1"].client().ask(f"RAFT CONFIG RESET {NAME}") == b"OK"
    assert values(cluster) == [b""] * 3


def test_shared_setting_needs_only_the_config_set_permission():
    cluster = FrontEnds()
    client = cluster["n1"].client()
    client.ask("ACL SETUSER u on nopass +config|set")
    client.ask("ACL SETUSER default -@admin")
    assert cluster.ask(client, f"CONFIG SET {NAME} KEA").startswith("NOPERM")
    assert cluster.ask(client, f"RAFT CONFIG SET {NAME} KEA").startswith("NOPERM")
    assert not cluster["n1"].shared.store.settings
    other = cluster["n2"].client()
    cluster["n2"].service.accounts.log_in(
        other.connection.settings, b"u", cluster["n1"].shared.store.users.by_name[b"u"].number
    )
    assert cluster.ask(other, f"CONFIG SET {NAME} KEA") == b"OK"


def test_no_parameter_changes_if_the_entry_fails(node, client):
    client.send(f"CONFIG SET timeout 9 {NAME} KEA")
    node.replica.proposed.pop()[1].fail(TIMEOUT)
    node.replica.turn()
    node.replica.turn()
    assert client.replies()[0].startswith("UNKNOWN")
    assert node.client().ask("CONFIG GET timeout")[1] == b"0"


def test_nothing_runs_after_an_unknown_outcome(node, client):
    client.send(pipeline("CONFIG SET maxmemory 1gb", "SET a 1"))
    node.replica.proposed.pop()[1].fail(TIMEOUT)
    for _ in range(3):
        node.replica.turn()
    unknown, later = client.replies()
    assert unknown.startswith("UNKNOWN")
    assert (later, client.transport.closed) == ("NOTAPPLIED earlier command unknown", True)


def test_raft_config_names_what_is_wrong():
    client = Node().client()
    assert client.ask("RAFT CONFIG SET timeout 1") == (
        "ERR the settings of the whole cluster are maxmemory, history-revisions, "
        f"history-bytes-max, {NAME}, durable-pubsub, command-timeout-ms, script-timeout-ms; "
        "got 'timeout'"
    )
    assert client.ask(f"RAFT CONFIG SET {NAME} Q").startswith(
        f"ERR invalid value for '{NAME}': Invalid event class"
    )
    assert client.ask("RAFT CONFIG SET maxmemory 1 MAXMEMORY 2").endswith("duplicate parameter")
    assert client.ask("RAFT CONFIG SET history-bytes-max 1").endswith("17179869184 inclusive")
    assert client.ask(f"RAFT CONFIG SET {NAME}") == "ERR syntax error"


def described(node, name):
    (row,) = node.client().ask(f"RAFT SETTINGS {name}")
    return b" / ".join(row[3::2]).decode()


def test_maxmemory_is_raised_through_a_follower_while_the_store_is_full():
    cluster = FrontEnds()
    leader, follower = cluster["n1"], cluster["n2"]
    writer = leader.client()
    assert writer.ask("SET a 1") == b"OK"
    leader.shared.apply([(int(Opcode.LIMIT_DATASET), 5)])
    assert writer.ask("SET b 1") == OUT_OF_MEMORY
    assert described(follower, "maxmemory") == "5 / cluster / config / 5"
    assert cluster.ask(follower.client(), "CONFIG SET maxmemory 2gb") == b"OK"
    assert ("default", "CONFIG SET maxmemory 2gb", "OK") in audit_lines(follower)
    assert values(cluster, "maxmemory") == [b"2147483648"] * 3
    assert described(follower, "maxmemory") == "2147483648 / cluster / run time / 5"
    assert writer.ask("SET b 1") == b"OK"
    assert writer.ask("RAFT CONFIG RESET maxmemory") == b"OK"
    assert described(follower, "maxmemory") == "5 / cluster / config / 5"
    assert writer.ask("SET c 1") == OUT_OF_MEMORY


def test_several_settings_of_the_cluster_are_one_command_in_the_log():
    cluster = FrontEnds()
    line = f"CONFIG SET maxmemory 1k history-revisions 7 history-bytes-max 1mb {NAME} Ex"
    assert cluster.ask(cluster["n1"].client(), line) == b"OK"
    assert [
        len(commands) for kind, commands in cluster["n1"].replica.asked if kind == "propose"
    ] == [1]
    shown = cluster["n3"].client().ask("CONFIG GET maxmemory history-*")
    assert shown[1::2] == [b"1048576", b"7", b"1000"]


@pytest.mark.parametrize("wrong", ["timeout -1", "history-revisions x", "loglevel loud", "port 1"])
def test_one_wrong_value_changes_no_other(wrong, node, client):
    before = client.ask("CONFIG GET *")
    reply = client.ask(f"CONFIG SET maxmemory 1gb maxclients 7 {wrong}")
    assert reply.startswith(
        f"ERR CONFIG SET failed (possibly related to argument '{wrong.split()[0]}"
    )
    assert (client.ask("CONFIG GET *"), node.replica.asked) == (before, [])
