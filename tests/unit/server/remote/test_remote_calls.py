"""RAFT ON: administrative commands for another node, over the peer links."""

from __future__ import annotations

import msgspec
import pytest

from raftkv.config.schema import Limits
from raftkv.encoding.framing import encode_frame
from raftkv.kv.catalog.remote_commands import REMOTE_COMMANDS
from raftkv.seams import NOT_LEADER, TIMEOUT
from raftkv.server.auth.accounts import OPERATOR
from raftkv.server.auth.provisional import UNCONFIRMED
from raftkv.server.command_table import Kind
from raftkv.server.forwarding.forward_frames import ANONYMOUS
from raftkv.server.remote import remote_calls, remote_execution
from raftkv.server.remote.remote_calls import SNAPSHOT_TIMEOUT_MS, TIMEOUT_MS
from raftkv.server.remote.remote_frames import RemoteCommand, decode_remote, encode_remote
from raftkv.types.peer_frames import PEER_COMMAND
from tests.support.cluster.wire import encode
from tests.support.repo import GOLDEN
from tests.support.server.command_table import TABLE
from tests.support.server.harness import FrontEnds, pipeline
from tests.support.server.requests import as_map, audit_lines, settle

pytestmark = pytest.mark.usefixtures("cheap_passwords")


def with_user(rules):
    cluster = FrontEnds()
    assert cluster["n1"].client().ask(f"ACL SETUSER ann on >pw {rules}") == b"OK"
    cluster.turn()
    return cluster


def logged_in(follower):
    client = follower.client()
    follower.replica.can_read_by_index = True
    client.send("AUTH ann pw")
    follower.replica.answer_indexed()
    follower.replica.can_read_by_index = False
    settle(follower)
    assert client.replies() == [b"OK"]
    return client


def replies(cluster, client):
    settle(*cluster.nodes.values())
    return client.replies()


def held(cluster, line):
    """Send a request through n2, whose frames stay in its queue."""
    cluster["n2"].network.is_holding = True
    client = cluster["n2"].client()
    client.send(line)
    return client


def commands_sent(node):
    return [body for _, kind, body in node.network.frames if kind == PEER_COMMAND]


def reply_to(node, user, *args):
    """Return what a node answers to a peer that has checked nothing."""
    node.network.is_holding = True
    command = RemoteCommand(1, 2, user, "10.0.0.1:5", b"", False, list(args))
    node.listener.received("n2", PEER_COMMAND, encode_remote(command))
    return decode_remote(node.network.frames.pop()[2]).data


def test_a_follower_transfers_leadership_and_the_leader_audits_the_real_user():
    cluster = with_user("+raft|on +raft|transfer +client|setname")
    cluster["n1"].observer.events.clear()
    ann = logged_in(cluster["n2"])
    ann.ask("CLIENT SETNAME page")
    ann.send(pipeline("RAFT ON @leader RAFT TRANSFER n3", "HELLO 9"))
    assert replies(cluster, ann) == []
    ((target, slot),) = cluster["n1"].replica.transfers
    slot.resolve([target.encode()])
    assert replies(cluster, ann)[0] == b"n3"
    assert [fields for name, fields in cluster["n1"].observer.events if name == "audit"] == [
        {
            "user": "ann", "client": "127.0.0.1:50000 via n2", "name": "page",
            "action": "RAFT TRANSFER n3", "result": "OK",
        }
    ]  # fmt: skip


def test_a_follower_changes_the_members_and_has_another_write_a_snapshot():
    cluster = FrontEnds()
    client = cluster["n2"].client()
    client.send(pipeline("RAFT ON @LEADER RAFT MEMBER ADD n4 h:1 h:2", "RAFT ON n3 RAFT SNAPSHOT"))
    ((change, slot),) = cluster["n1"].replica.changes
    assert (change.node, change.peer) == ("n4", "h:2")
    slot.resolve(["OK"])
    assert replies(cluster, client) == [b"OK", cluster["n3"].shared.store.applied_index]
    assert audit_lines(cluster["n3"]) == [("default", "RAFT SNAPSHOT", "OK")]


def test_the_clients_of_each_node_are_listed_and_killed_by_its_own_ids():
    cluster = FrontEnds()
    victim, client = cluster["n3"].client("10.0.0.3"), cluster["n2"].client()
    victim.ask("CLIENT SETNAME worker")
    lists = as_map(client.ask("RAFT ON * CLIENT LIST"))
    assert [len(lists[node].splitlines()) for node in ("n1", "n2", "n3")] == [0, 1, 1]
    assert lists["n3"].startswith(b"id=1 addr=10.0.0.3:50000 ")
    assert client.ask("RAFT ON n3 CLIENT KILL ID 1") == 1
    assert (victim.transport.closed, client.transport.closed) == (True, False)
    assert audit_lines(cluster["n3"]) == [("default", "CLIENT KILL ID 1", "OK")]


def test_on_its_own_node_a_client_kills_itself_only_if_it_says_so():
    client = FrontEnds()["n2"].client()
    assert client.ask("RAFT ON n2 CLIENT KILL USER default") == 0
    assert client.ask("RAFT ON n2 CLIENT KILL ID 1 SKIPME no") == 1
    assert (client.transport.closed, client.transport.aborted) == (True, False)


def test_another_node_hides_the_keys_that_the_user_may_not_read():
    cluster = with_user("+@all ~app:*")
    busy, ann = cluster["n1"].client(), logged_in(cluster["n2"])
    busy.ask("CONFIG SET slowlog-log-slower-than 0")
    ann.ask("RAFT ON n1 RAFT TOP")
    busy.ask("SET pay:1 secret")
    busy.ask("SET app:1 open")
    cluster["n1"].wait(1000)
    for line in ("RAFT ON n1 RAFT TOP", "RAFT ON n1 SLOWLOG GET"):
        shown = repr(ann.ask(line))
        assert "app:1" in shown
        assert "pay:1" not in shown
        assert "secret" not in shown


def test_replies_have_the_protocol_of_the_client():
    client = FrontEnds()["n2"].client_after("HELLO 3")
    assert client.ask("RAFT ON * RAFT STATUS")[b"n3"][b"raft_node_id"] == b"n3"
    assert client.ask("RAFT ON n3 ACL LOG") == []


@pytest.mark.parametrize(
    ("rules", "denied"), [("+raft|on", "raft|snapshot"), ("+raft|snapshot", "raft|on")]
)
def test_the_user_needs_both_permissions(rules, denied):
    cluster = with_user(rules)
    cluster["n2"].network.is_holding = True
    assert f"'{denied}'" in logged_in(cluster["n2"]).ask("RAFT ON n3 RAFT SNAPSHOT")
    assert commands_sent(cluster["n2"]) == []


def test_the_target_decides_by_its_own_rules_and_its_own_list():
    cluster = with_user("+@all -raft|snapshot ~*")
    node = cluster["n1"]
    ann = node.service.accounts.find(b"ann").number
    assert reply_to(node, ann, b"RAFT", b"SNAPSHOT").startswith(b"-NOPERM")
    assert (
        node.service.context.denials.entries[0].client == b"addr=10.0.0.1:5 name= user=ann node=n2"
    )
    assert reply_to(node, ann, b"FLUSHALL").startswith(b"-ERR n1 does not run this command")
    assert reply_to(node, ann, b"SLOWLOG", b"LEN") == b":0\r\n"
    node.client().ask("ACL SETUSER default >pw")
    for user in (ANONYMOUS, OPERATOR, ann + 1):
        assert reply_to(node, user, b"SLOWLOG", b"LEN").startswith(b"-NOTAPPLIED n1 does not")


@pytest.mark.parametrize("line", ["RAFT ON n3 INFO", "RAFT ON n2 CLIENT LIST", "RAFT TOP"])
def test_a_login_that_no_leader_has_confirmed_gets_nothing(line):
    cluster = with_user("+@all ~*")
    node = cluster["n2"]
    node.replica.lead(None)
    node.replica.stale_ms = 10_001
    node.network.is_holding = True
    client = node.client()
    for request in ("AUTH ann pw", line):
        client.send(request)
        for _ in range(2):
            node.wait(node.config.timing.leader_wait_ms)
            node.service.turn_ended()
    assert client.replies() == [b"OK", UNCONFIRMED.message]
    assert commands_sent(node) == []
    assert not node.service.client_services.activity


def test_every_listed_command_is_local_and_runs_without_a_connection():
    node = FrontEnds()["n3"]
    for name in REMOTE_COMMANDS - {b"RAFT|SNAPSHOT"}:
        assert not reply_to(node, ANONYMOUS, *name.split(b"|")).startswith(b"-UNKNOWN")
        spec = TABLE.find(name.split(b"|"))
        assert (spec.kind, spec.first_key) == (Kind.LOCAL, 0)
        assert "stateful" not in spec.traits


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("RAFT ON n3 GET a", "ERR the command of RAFT ON must be one of ACL LOG, CLIENT KILL"),
        ("RAFT ON n3 RAFT ON n1 INFO", "ERR the command of RAFT ON must be one of"),
        ("RAFT ON n9 INFO", "ERR node must be the id of a member, @leader or *, got 'n9'"),
        ("RAFT ON * RAFT SNAPSHOT", "ERR RAFT ON * runs only commands that change nothing"),
        ("RAFT ON * ACL LOG reset", "ERR RAFT ON * runs only commands that change nothing"),
        ("RAFT ON n3 INFO " + "x" * 17_000, "ERR the command of RAFT ON must have at most 16384"),
        ("RAFT ON n3 RAFT MEMBER", "ERR wrong number of arguments for 'raft|member'"),
        ("RAFT ON n3 RAFT TRANSFER", "ERR n3 is not the leader; use RAFT ON @leader"),
        (encode("EVAL", "return redis.call('raft','on','n3','info')", "0"), "ERR This Redis"),
    ],
    ids=range(9),
)
def test_errors(line, error):
    assert FrontEnds()["n1"].client().ask(line).startswith(error)


def test_a_rejected_command_leaves_no_password_in_the_slow_log():
    client = FrontEnds()["n1"].client()
    client.ask("CONFIG SET slowlog-log-slower-than 0")
    client.ask("RAFT ON n2 AUTH hunter2")
    assert "hunter2" not in repr(client.ask("SLOWLOG GET"))


def test_without_a_leader_the_nodes_can_still_be_asked():
    client = FrontEnds(leader=None)["n2"].client()
    assert client.ask("RAFT ON @leader RAFT TRANSFER") == "CLUSTERDOWN no leader elected"
    assert client.ask("RAFT ON n3 SLOWLOG LEN") == 0


def test_a_leader_that_is_deposed_does_not_pass_the_command_on():
    cluster = FrontEnds()
    client = cluster["n2"].client()
    client.send("RAFT ON @leader RAFT MEMBER REMOVE n2")
    cluster.lead("n3")
    cluster["n1"].replica.changes[0][1].fail(NOT_LEADER)
    assert replies(cluster, client) == ["NOTAPPLIED n1 is no longer the leader"]
    assert cluster["n3"].replica.changes == []


@pytest.mark.parametrize(
    ("line", "timeout_ms", "code"),
    [
        ("CLIENT LIST", TIMEOUT_MS, "NOTAPPLIED"),
        ("RAFT TRANSFER", None, "UNKNOWN"),
        ("RAFT SNAPSHOT", SNAPSHOT_TIMEOUT_MS, "UNKNOWN"),
    ],
)
def test_a_silent_node_is_asked_once_and_its_late_reply_is_ignored(line, timeout_ms, code):
    cluster = FrontEnds()
    node = cluster["n2"]
    timeout_ms = timeout_ms or node.config.timing.request_timeout_ms + TIMEOUT_MS
    client = held(cluster, f"RAFT ON n1 {line}")
    node.wait(timeout_ms - 1)
    assert client.replies() == []
    node.wait(1)
    assert client.replies() == [f"{code} n1 did not answer within {timeout_ms // 1000} s"]
    assert client.transport.closed == (code == "UNKNOWN")
    assert len(commands_sent(node)) == 1
    node.network.deliver()
    assert replies(cluster, client) == []


def test_a_broken_link_makes_a_change_unknown_and_the_next_one_not_applied():
    cluster = FrontEnds()
    client = held(cluster, pipeline("RAFT ON n3 CLIENT KILL ID 1", "PING"))
    cluster["n2"].listener.peer_down("n3")
    assert replies(cluster, client) == [
        "UNKNOWN the link to n3 broke before it answered", "NOTAPPLIED earlier command unknown"
    ]  # fmt: skip
    cluster["n2"].network.is_holding = False
    other = cluster["n2"].client()
    down = "NOTAPPLIED n3 is not connected to n2"
    assert other.ask("RAFT ON n3 CLIENT KILL ID 1") == down
    assert as_map(other.ask("RAFT ON * SLOWLOG LEN")) == {"n1": 0, "n2": 0, "n3": down}


def test_an_outcome_that_the_target_does_not_know_ends_the_connection():
    cluster = FrontEnds()
    client = cluster["n2"].client()
    client.send("RAFT ON n1 RAFT MEMBER DEMOTE n3")
    cluster["n1"].replica.changes[0][1].fail(TIMEOUT)
    assert replies(cluster, client) == ["UNKNOWN timeout"]
    assert client.transport.closed


def test_a_large_reply_is_refused_with_its_size(monkeypatch):
    monkeypatch.setattr(remote_calls, "REPLY_BYTES_MAX", 100)
    cluster = FrontEnds()
    cluster["n3"].client()
    reply = cluster["n2"].client().ask("RAFT ON n3 CLIENT LIST")
    assert reply.startswith("ERR a reply from another node must have at most 100 bytes, got ")


def test_a_busy_link_carries_the_outcome_of_a_change_and_nothing_large():
    cluster = FrontEnds()
    node = cluster["n1"]
    node.network.frames.append(("n2", 0, bytes(Limits().peer_queue_bytes_max // 4)))
    busy = "NOTAPPLIED the link from n1 to n2 is busy"
    assert reply_to(node, ANONYMOUS, b"INFO") == f"-{busy}\r\n".encode()
    assert reply_to(node, ANONYMOUS, b"SLOWLOG", b"RESET") == b"+OK\r\n"
    assert node.client().ask("RAFT ON n2 INFO") == busy


@pytest.mark.parametrize("module", [remote_calls, remote_execution])
def test_commands_in_flight_are_bounded_although_their_clients_leave(monkeypatch, module):
    monkeypatch.setattr(module, "PENDING_MAX", 2)
    cluster = FrontEnds()
    for _ in range(2):
        client = cluster["n2"].client()
        client.send("RAFT ON n1 RAFT TRANSFER")
        client.lose()
    client = cluster["n2"].client()
    assert "2 commands of RAFT ON" in client.ask("RAFT ON n1 SLOWLOG LEN")
    cluster["n1"].replica.transfers[0][1].resolve([b"n2"])
    cluster.turn()
    assert client.ask("RAFT ON n1 SLOWLOG LEN") == 0


@pytest.mark.parametrize(
    "fields",
    [
        (),
        (2, 1),
        (1, 1, b""),
        (0, 1, 4, 0, "", b"", False, [b"INFO"]),
        (0, 1, 2, 0, "", b"", False, []),
    ],
)
def test_a_malformed_frame_is_logged(fields):
    node = FrontEnds()["n1"]
    node.listener.received("n2", PEER_COMMAND, msgspec.msgpack.encode(fields))
    assert [name for name, _ in node.observer.events] == ["peer_protocol_error"]


def test_the_bytes_of_a_command_and_its_reply_never_change():
    cluster = FrontEnds()
    cluster["n3"].network.is_holding = True
    held(cluster, "RAFT ON n3 SLOWLOG LEN")
    bodies = commands_sent(cluster["n2"])
    cluster["n2"].network.deliver()
    frames = [
        encode_frame(PEER_COMMAND, one).hex() for one in bodies + commands_sent(cluster["n3"])
    ]
    assert frames == (GOLDEN / "peer-commands-v5.txt").read_text("ascii").splitlines()[1:]
