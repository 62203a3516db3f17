"""The audit trail: one line for each act of an administrator, whichever way it takes."""

from __future__ import annotations

import pytest

from raftkv.seams import NOT_LEADER
from raftkv.server.commands.registry import standard_commands
from tests.support.cluster.wire import encode
from tests.support.server.harness import Client, FrontEnds, Node, pipeline
from tests.support.server.requests import audit_lines


def ask(cluster: FrontEnds, client: Client, line: str) -> None:
    client.send(line)
    cluster.turn(3)


@pytest.mark.parametrize(
    ("line", "result"),
    [
        ("FLUSHALL", "OK"),
        ("FlushDB ASYNC", "OK"),
        ("KV FLUSHDB 3", "OK"),
        ("SWAPDB 0 1", "OK"),
        ("SAVE", "OK"),
        ("CONFIG SET maxclients 10", "OK"),
        ("CONFIG SET maxclients x", "ERR CONFIG SET failed"),
        ("RAFT MEMBER PROMOTE n9", None),
        ("RAFT TRANSFER n9", "ERR n9 is not a voter"),
        ("RAFT SNAPSHOT", "OK"),
        ("ACL SETUSER ann ~a +@read", "OK"),
        ("ACL SETUSER ann +nope", "ERR Error in ACL SETUSER modifier '+nope'"),
        ("ACL DELUSER ann", "OK"),
        ("ACL DELUSER default", "ERR The 'default' user cannot be removed"),
    ],
)
def test_admin_commands_are_audited_with_their_results(line, result, node, client):
    assert client.ask("CLIENT SETNAME me") == b"OK"
    client.send(line)
    node.replica.turn()
    for _, slot in node.replica.changes:
        slot.resolve(["OK"])
    (noted,) = [fields for name, fields in node.observer.events if name == "audit"]
    assert noted["result"].startswith(result or "OK")
    assert noted == {
        "user": "default", "client": "127.0.0.1:50000", "name": "me", "action": line,
        "result": noted["result"],
    }  # fmt: skip


def test_data_commands_are_not_audited(node, client):
    client.send(pipeline("SET a 1", "FLUSHALL", "SET b 1", "GET b"))
    for _ in "1234":
        node.replica.turn()
    assert client.replies() == [b"OK", b"OK", b"OK", b"1"]
    assert audit_lines(node) == [("default", "FLUSHALL", "OK")]
    audited = {one.name for one in standard_commands().all() if one.is_audited}
    assert audited.isdisjoint(("get", "set", "del", "exec"))


def test_forwarded_command_is_audited_only_on_the_clients_node() -> None:
    cluster = FrontEnds(on_follower="proxy")
    client = cluster["n2"].client()
    ask(cluster, client, "ACL SETUSER ann on >secret")
    ask(cluster, client, "FLUSHALL")
    ask(cluster, client, "ACL DELUSER default")
    assert client.replies()[:2] == [b"OK", b"OK"]
    assert audit_lines(cluster["n1"]) == []
    assert audit_lines(cluster["n2"]) == [
        ("default", "ACL SETUSER ann on $(redacted)", "OK"),
        ("default", "FLUSHALL", "OK"),
        ("default", "ACL DELUSER default", "ERR The 'default' user cannot be removed"),
    ]


def test_commands_inside_multi_and_kv_once_are_audited(node, client):
    client.ask("KV SESSION OPEN")
    assert client.ask("KV ONCE 1 1 1 FLUSHALL") == b"OK"
    client.send(pipeline("MULTI", "SET a 1", "FLUSHALL", "PUBLISH a b", "EXEC"))
    node.replica.turn()
    assert client.replies()[-1] == [b"OK", b"OK", 0]
    client.send(pipeline("WATCH a"))
    node.replica.turn()
    node.client().ask("SET a 2")
    client.send(pipeline("MULTI", "FLUSHDB", "EXEC"))
    node.replica.turn()
    assert client.replies()[-1] is None
    assert [one[1:] for one in audit_lines(node)] == [
        ("FLUSHALL", "OK"),
        ("FLUSHALL", "OK"),
        ("FLUSHDB", "not executed: a watched key has changed"),
    ]


def test_secrets_are_hidden() -> None:
    node = Node()
    for words in (
        ("CONFIG", "SET", "requirepass", "secret"),
        ("CONFIG", "SET", "maxclients", "5", "masterauth", "secret"),
        ("ACL", "SETUSER", "ann", "(~a", ">secret)"),
        ("acl", "setuser", "ann", "on", ">secret", "<secret2", "#secret"),
    ):
        node.client().ask(encode(*words))
    noted = audit_lines(node)
    assert len(noted) == 4
    assert "secret" not in repr(noted)


def test_a_request_that_finds_another_leader_is_noted_once() -> None:
    node = Node(on_follower="proxy")
    client = node.client()
    client.send("FLUSHALL")
    node.replica.lead(None)
    node.replica.fail_all(NOT_LEADER)
    assert audit_lines(node) == []
    node.replica.lead("n1")
    node.wait(50)
    node.replica.turn()
    assert client.replies() == [b"OK"]
    assert audit_lines(node) == [("default", "FLUSHALL", "OK")]


def exec_of(*requests: str, watched: tuple[str, ...] = ()) -> list[str]:
    """The words of KV EXEC as a client library writes them."""
    words = ["KV", "EXEC", str(len(watched) // 2), *watched, str(len(requests))]
    for request in requests:
        words += [str(len(request.split())), *request.split()]
    return words


def test_commands_inside_kv_exec_are_audited(node, client):
    client.ask("KV SESSION OPEN")
    assert client.ask(encode(*exec_of("SET a 1", "FlushAll", "KV FLUSHDB 3"))) == [b"OK"] * 3
    assert client.ask(encode("KV", "ONCE", "1", "1", "1", *exec_of("SWAPDB 0 1"))) == [b"OK"]
    assert client.ask(encode(*exec_of("FLUSHDB", watched=("a", "77")))) is None
    assert audit_lines(node) == [
        ("default", "FlushAll", "OK"),
        ("default", "KV FLUSHDB 3", "OK"),
        ("default", "SWAPDB 0 1", "OK"),
        ("default", "FLUSHDB", "not executed: a watched key has changed"),
    ]
    # A key of that name is no act.
    assert client.ask(encode(*exec_of("SET flushall flushall"))) == [b"OK"]
    assert audit_lines(node) == []
    assert b"cmdstat_kv|exec:calls=4," in client.ask("INFO commandstats")


@pytest.mark.parametrize("name", ["n1", "n2"])
def test_audit_shows_which_kv_txn_branch_was_executed(name: str) -> None:
    cluster = FrontEnds(on_follower="proxy")
    client = cluster[name].client()
    # If `a` has no version, which is so, then FLUSHALL, else FLUSHDB.
    ask(cluster, client, "KV TXN 1 a VERSION = 0 1 1 FLUSHALL 1 1 FLUSHDB")
    (reply,) = client.replies()
    assert reply[:2] == [1, [b"OK"]]
    assert audit_lines(cluster[name]) == [
        ("default", "FLUSHALL", "OK"),
        ("default", "FLUSHDB", "not executed: the compares decided for the other branch"),
    ]


def test_flushall_called_by_a_script_is_audited(node, client):
    assert client.ask(encode("EVAL", "return redis.call('flushall', 'async')", "0")) == b"OK"
    assert client.ask(encode("EVAL", "return redis.call('SET', 'a', 'flushall')", "0")) == b"OK"
    acts = [fields for name, fields in node.observer.events if name == "audit"]
    assert [(one["action"], one["result"]) for one in acts] == [
        ("flushall async (by a script)", "OK")
    ]


def test_scripts_and_kv_exec_reject_audited_commands_except_flushes_and_swapdb(node, client):
    acts = [one for one in standard_commands().all() if one.is_audited and not one.subcommands]
    for act in acts:
        name = act.name.replace("|", " ").upper()
        if name in ("FLUSHALL", "FLUSHDB", "SWAPDB", "KV FLUSHDB"):
            continue
        words = [*name.split(), *["1"] * (act.low - len(name.split()))]
        quoted = ", ".join(f"'{word}'" for word in words)
        assert "ERR" in client.ask(encode("EVAL", f"return redis.call({quoted})", "0")), name
        assert "ERR" in client.ask(encode(*exec_of(" ".join(words)))), name
    assert not node.replica.changes
