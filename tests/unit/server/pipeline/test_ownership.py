"""A session belongs to its user, and only a user who may write a lease's keys can revoke it."""

from __future__ import annotations

import pytest

from raftkv.kv.apply.exactly_once import EXPIRED, NOT_THE_OWNER
from raftkv.kv.catalog.databases import prefix_of
from raftkv.kv.catalog.opcodes import ErrorReply, Opcode
from raftkv.kv.commands.leases import MAY_NOT_REVOKE
from raftkv.types import NodeId
from tests.support.kv.driver import check_invariants
from tests.support.server.databases import LineClient, proxying_cluster

pytestmark = pytest.mark.usefixtures("cheap_passwords")


@pytest.fixture
def cluster():
    cluster = proxying_cluster()
    LineClient(
        cluster,
        "ACL SETUSER app on nopass ~app:* %R~pay:* +@all",
        "ACL SETUSER pay on nopass ~pay:* +@all",
        "ACL SETUSER admin on nopass ~* &* +@all",
    )
    return cluster


def user(cluster, name, *lines, node="n1"):
    """Log in, for which a follower has to ask the leader, and send requests."""
    replica = cluster[node].replica
    replica.can_read_by_index = True
    client = LineClient(cluster, f"AUTH {name} any", node=node)
    replica.can_read_by_index = False
    if lines:
        client.all(*lines)
    return client


class TestSessions:
    @pytest.mark.parametrize("node", ["n1", pytest.param("n2", marks=pytest.mark.slow)])
    @pytest.mark.parametrize(
        ("owner", "other"),
        [("pay", "app"), ("pay", "admin"), ("pay", "default"), ("default", "app")],
    )
    def test_other_users_cannot_use_read_or_close_a_session(self, cluster, owner, other, node):
        pay = user(cluster, owner, "KV SESSION OPEN", "KV ONCE 1 1 1 INCR pay:n", node=node)
        lines = [
            "KV ONCE 1 2 2 SET app:k v", "KV ONCE 1 1 1 SET app:k v", "KV OUTCOME 1 1",
            "KV OUTCOME 1 2", "KV SESSION KEEPALIVE 1", "KV SESSION CLOSE 1",
        ]  # fmt: skip
        assert user(cluster, other, node=node).all(*lines) == [NOT_THE_OWNER] * len(lines)
        assert pay.all("KV OUTCOME 1 1", "KV ONCE 1 2 1 SET pay:k v", "MGET pay:k") == [
            [b"applied", 1], b"OK", [b"v"]
        ]  # fmt: skip
        assert pay.all("KV SESSION KEEPALIVE 1", "KV SESSION CLOSE 1") == [1, 1]

    def test_ownership_applies_within_the_entry_that_opens_the_session(self, cluster):
        pay, app = user(cluster, "pay"), user(cluster, "app")
        pay.client.send("KV SESSION OPEN")
        assert app.ask("KV ONCE 1 1 1 SET app:k v") == NOT_THE_OWNER

    def test_only_a_user_with_all_permissions_sees_those_of_others(self, cluster):
        user(cluster, "pay", "KV SESSION OPEN")
        app, admin = user(cluster, "app", "KV SESSION OPEN"), user(cluster, "admin")
        assert app.all("KV SESSION LIST", "KV SESSION INFO 1") == [[2], NOT_THE_OWNER]
        assert app.ask("KV SESSION INFO 2")[:2] == [b"id", 2]
        assert admin.ask("KV SESSION LIST") == [1, 2]
        assert admin.ask("KV SESSION INFO 1")[:2] == [b"id", 1]

    def test_session_of_a_deleted_user_is_expired_for_the_recreated_user(self, cluster):
        """A client opens a new session after this error, and after no other."""
        user(cluster, "pay", "KV SESSION OPEN", "KV ONCE 1 1 1 INCR pay:n")
        LineClient(cluster, "ACL DELUSER pay", "ACL SETUSER pay on nopass ~pay:* +@all")
        replies = user(cluster, "pay").all("KV ONCE 1 1 1 INCR pay:n", "KV SESSION KEEPALIVE 1")
        assert replies == [EXPIRED, 0]

    def test_a_session_that_was_logged_without_an_owner_serves_every_user(self, cluster):
        cluster["n1"].shared.apply([(int(Opcode.SESSION_OPEN), 60_000)])
        pay = user(cluster, "pay", "KV ONCE 1 1 1 INCR pay:n")
        assert pay.ask("KV ONCE 1 2 1 INCR pay:n") == 2
        assert user(cluster, "app").ask("KV OUTCOME 1 1") == [b"applied", 1]

    @pytest.mark.parametrize("node", ["n1", pytest.param("n2", marks=pytest.mark.slow)])
    @pytest.mark.parametrize("wrapper", [
        "", "KV EXEC 0 1 4", "KV TXN 1 l EXISTS = 0 1 2 DEL l 1 4",
        "KV EXEC 0 2 3 EVAL 'return 1' 0 4",
    ])  # fmt: skip
    def test_a_retry_and_an_outcome_name_keys_as_the_first_reply(self, wrapper, node):
        three = LineClient(
            proxying_cluster(), "SELECT 3", "KV SESSION OPEN", "RPUSH l a", node=node
        )
        write = f"KV ONCE 1 1 1 {wrapper} LMPOP 1 l LEFT"
        first, retry, outcome = three.all(write, write, "KV OUTCOME 1 1")
        assert repr([b"l", [b"a"]]) in repr(first)
        assert (retry, outcome) == (first, [b"applied", first])

    @pytest.mark.parametrize(
        "pop", ["LMPOP 2 l <3>l LEFT", "XREADGROUP GROUP g c STREAMS s <3>s > >"]
    )
    def test_a_retry_removes_the_prefix_only_once(self, cluster, pop):
        three = LineClient(
            cluster, "SELECT 3", "KV SESSION OPEN", "RPUSH <3>l a", "XADD <3>s 1 f v"
        )
        three.all("XGROUP CREATE s g 0 MKSTREAM", "XGROUP CREATE <3>s g 0")
        write = f"KV ONCE 1 1 1 KV EXEC 0 1 {len(pop.split())} {pop}"
        first, retry, outcome = three.all(write, write, "KV OUTCOME 1 1")
        assert repr(prefix_of(3))[:-1] in repr(first)
        assert (retry, outcome) == (first, [b"applied", first])

    def test_a_random_key_has_no_prefix_in_an_outcome(self, cluster):
        three = LineClient(cluster, "SELECT 3", "KV SESSION OPEN", "SET k v")
        write = "KV ONCE 1 1 1 KV EXEC 0 1 1 RANDOMKEY"
        assert three.all(write, write, "KV OUTCOME 1 1") == [[b"k"], [b"k"], [b"applied", [b"k"]]]

    @pytest.mark.parametrize(
        "other", ["KV EXEC 0 1 4 XREAD STREAMS s 0", "KV TXN 0 0 0", "LMPOP 1 l LEFT"]
    )
    def test_a_retry_with_another_command_gets_the_first_result(self, cluster, other):
        three = LineClient(cluster, "SELECT 3", "KV SESSION OPEN")
        first = three.ask("KV ONCE 1 1 1 KV EXEC 0 1 3 EVAL 'return {{}, 1}' 0")
        assert three.ask(f"KV ONCE 1 1 1 {other}") == first == [[[], 1]]

    def test_an_outcome_leaves_values_alone(self, cluster):
        three = LineClient(cluster, "SELECT 3", "KV SESSION OPEN", "RPUSH l <3>l b")
        _, outcome = three.all("KV ONCE 1 1 1 LPOP l 2", "KV OUTCOME 1 1")
        assert outcome == [b"applied", [prefix_of(3) + b"l", b"b"]]


class TestLeases:
    WAYS = (
        ["KV LEASE REVOKE 7"],
        ["KV SESSION OPEN", "KV ONCE 1 1 1 kv lease revoke 7"],
        ["MULTI", "GET pay:lock", "KV LEASE REVOKE 7", "ECHO pay:lock", "EXEC"],
        ["KV TXN 1 pay:lock EXISTS = 0 1 2 GET pay:lock 2 2 GET pay:lock 4 KV LEASE REVOKE 7"],
    )

    @pytest.mark.parametrize(
        ("node", "database"), [("n1", 0), pytest.param("n2", 3, marks=pytest.mark.slow)]
    )
    @pytest.mark.parametrize("lines", WAYS)
    @pytest.mark.parametrize("name", ["app", "pay"])
    def test_revoking_needs_write_permission_on_its_keys(
        self, cluster, name, lines, node, database
    ):
        select = f"SELECT {database}"
        pay = user(cluster, "pay", select, "KV LEASE GRANT 9000 ID 7", "KV SET pay:lock me LEASE 7")
        reply = user(cluster, name, select, node=node).all(*lines)[-1]
        is_refused = name == "app"
        assert (MAY_NOT_REVOKE in repr(reply), pay.ask("EXISTS pay:lock")) == (is_refused,) * 2
        check_invariants(cluster["n1"].shared.store)

    def test_a_key_that_is_attached_in_the_same_entry_counts(self, cluster):
        pay, app = user(cluster, "pay", "KV LEASE GRANT 9000 ID 7"), user(cluster, "app")
        pay.client.send("KV SET pay:lock me LEASE 7")
        assert app.ask("KV LEASE REVOKE 7") == MAY_NOT_REVOKE


def test_refused_sessions_and_leases_are_in_the_acl_log_of_the_leader(cluster):
    user(cluster, "pay", "KV SESSION OPEN", "KV LEASE GRANT 9000 ID 7", "KV SET pay:k v LEASE 7")
    user(cluster, "app", "KV OUTCOME 1 1", "KV SESSION CLOSE 1", "KV LEASE REVOKE 7", node="n2")
    assert [entry[1:10:2] for entry in LineClient(cluster).ask("ACL LOG")] == [
        [1, b"lease", b"toplevel", b"7", b"app"],
        [2, b"session", b"toplevel", b"1", b"app"],
    ]


def test_a_node_that_only_applies_such_a_refusal_does_not_log_it(cluster):
    user(cluster, "pay", "KV SESSION OPEN")
    follower = cluster["n2"]
    assert follower.shared.apply([(int(Opcode.SESSION_CLOSE), 1)]) == [ErrorReply(NOT_THE_OWNER)]
    follower.service.turn_ended()
    assert follower.service.context.denials.entries == []


def test_the_forwarded_script_of_a_restricted_user_runs_once_though_its_leader_dies(cluster):
    app = user(cluster, "app", node="n2")
    cluster["n1"].network.is_holding = True
    app.client.send(b"EVAL \"return redis.call('INCR', 'app:n')\" 0\r\n")
    cluster["n2"].listener.peer_down(NodeId("n1"))
    cluster["n1"].replica.answer_proposed()
    cluster.lead("n3")
    for node in cluster.nodes.values():
        node.replica.applied_term = node.replica.term
    cluster.turn(3)
    assert app.told() == [1]
    assert app.ask("GET app:n") == b"1"
