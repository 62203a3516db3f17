"""Logins and rights on connections: what counts when, on which node, and who is told what."""

from __future__ import annotations

import dataclasses
import json
from pathlib import Path
from typing import Any

import pytest

from raftkv.config.schema import SecurityConfig
from raftkv.errors import ConfigError
from raftkv.server.auth import logins as logins_module
from raftkv.server.auth.logins import WRONG_PASSWORD
from raftkv.server.net.connection import ClientConnection
from raftkv.types import NodeId
from tests.support.cluster.wire import encode
from tests.support.server.databases import LineClient, proxying_cluster
from tests.support.server.fake_replica import SharedStore
from tests.support.server.harness import Client, FrontEnds, Node, pipeline
from tests.support.server.requests import logged_in

pytestmark = pytest.mark.usefixtures("cheap_passwords")

KEY = "NOPERM this user has no permissions to access one of the keys used as arguments"
NOAUTH = "NOAUTH Authentication required."
RULES = "on >pw ~a* &a* +@all"


@pytest.fixture
def node() -> Node:
    """A leader with a user who may use `a*`."""
    node = Node()
    assert node.client().ask(f"ACL SETUSER ann {RULES}") == b"OK"
    return node


class TestChanges:
    def test_pipelined_acl_change_waits_for_the_preceding_write(self, node: Node) -> None:
        client = node.client()
        client.send(pipeline("SET a 1", "ACL SETUSER bob on", "ECHO next", "ACL DELUSER bob"))
        client.connection.pipeline.flush()
        for _ in range(3):
            node.replica.turn()
        assert client.replies() == [b"OK", b"OK", b"next", 1]

    def test_acl_changes_apply_to_open_connections(self, node: Node) -> None:
        ann, admin = logged_in(node), node.client()
        assert ann.ask("SET b 1") == KEY
        assert admin.ask("ACL SETUSER ann ~b") == b"OK"
        assert ann.ask("SET b 1") == b"OK"
        assert admin.ask("ACL SETUSER ann resetkeys") == b"OK"
        assert ann.ask("SET b 1") == KEY

    def test_deleted_user_is_disconnected_and_the_name_can_be_reused(self, node: Node) -> None:
        ann, admin = logged_in(node), node.client()
        assert admin.ask("ACL DELUSER ann") == 1
        assert ann.transport.closed
        assert admin.ask(f"ACL SETUSER ann {RULES}") == b"OK"
        assert logged_in(node).ask("ACL WHOAMI") == b"ann"

    def test_user_deleting_itself_gets_the_reply_before_the_disconnect(self, node: Node) -> None:
        ann = logged_in(node)
        assert ann.ask("ACL DELUSER ann") == 1
        assert ann.transport.closed

    def test_first_password_applies_to_open_connections(self, node: Node) -> None:
        client, admin = node.client(), node.client()
        assert admin.ask("ACL SETUSER default >first") == b"OK"
        assert client.ask("GET a") == NOAUTH
        assert client.ask("AUTH first") == b"OK"
        assert client.ask("GET a") is None
        assert client.ask("RESET") == b"RESET"
        assert client.ask("GET a") == NOAUTH

    def test_blocked_client_gets_noperm_when_its_key_is_revoked(self, node: Node) -> None:
        ann, admin = logged_in(node), node.client()
        ann.send("BLPOP a1 0")
        node.replica.turn()
        assert admin.ask("ACL SETUSER ann resetkeys") == b"OK"
        node.replica.turn()
        assert ann.replies() == [KEY]

    @pytest.mark.parametrize(
        ("request_line", "rule"),
        [
            ("SUBSCRIBE a1", "resetchannels"),
            ("SSUBSCRIBE a1", "resetchannels"),
            ("PSUBSCRIBE a*", "resetchannels"),
            ("KV WATCH KEY a1", "resetkeys"),
            ("KV WATCH PREFIX a", "resetkeys"),
            ("MONITOR", "-monitor"),
        ],
    )
    def test_listening_client_is_disconnected_when_its_permission_is_revoked(
        self, node: Node, request_line: str, rule: str
    ) -> None:
        ann, admin = logged_in(node), node.client()
        ann.ask(request_line)
        assert admin.ask("ACL SETUSER ann +get") == b"OK"
        assert not ann.transport.closed
        assert admin.ask(f"ACL SETUSER ann {rule}") == b"OK"
        assert ann.transport.closed

    def test_permission_revoked_after_multi_fails_exec(self, node: Node) -> None:
        ann, admin = logged_in(node), node.client()
        assert ann.ask("MULTI") == b"OK"
        assert ann.ask("SET a 1") == b"QUEUED"
        assert admin.ask("ACL SETUSER ann -set") == b"OK"
        assert ann.ask("EXEC") == "NOPERM this user has no permissions to run the 'set' command"
        assert admin.ask("EXISTS a") == 0
        for line, expected in (("MULTI", b"OK"), ("PUBLISH a 1", b"QUEUED")):
            assert ann.ask(line) == expected
        assert admin.ask("ACL SETUSER ann resetchannels") == b"OK"
        assert ann.ask("EXEC").startswith("EXECABORT Transaction discarded because of: NOPERM")


class TestWhatIsShown:
    def test_keys_and_scan_list_only_permitted_keys(self, node: Node) -> None:
        admin, ann = node.client(), logged_in(node)
        admin.ask("MSET a1 1 b1 1 a2 1")
        assert sorted(ann.ask("KEYS *")) == [b"a1", b"a2"]
        assert sorted(ann.ask("SCAN 0 COUNT 1000")[1]) == [b"a1", b"a2"]
        assert sorted(ann.ask(encode("EVAL", "return redis.call('KEYS', '*')", "0"))) == [
            *(b"a1", b"a2")
        ]

    def test_monitor_hides_commands_on_forbidden_keys(self, node: Node) -> None:
        admin, ann = node.client(), logged_in(node)
        assert ann.ask("MONITOR") == b"OK"
        admin.ask("SET b secret")
        admin.ask("SET a known")
        node.replica.turn()
        shown = b" ".join(ann.replies())
        assert b"known" in shown
        assert b"secret" not in shown

    def test_tracking_sends_no_invalidation_for_forbidden_keys(self, node: Node) -> None:
        admin, ann = node.client(), logged_in(node)
        ann.ask("HELLO 3")
        assert ann.ask("CLIENT TRACKING ON") == b"OK"
        assert ann.ask("GET b") == KEY
        assert ann.ask("GET a") is None
        admin.ask("MSET b 1 a 1")
        node.replica.turn()
        node.replica.turn()
        assert [list(words) for words in ann.replies()] == [[b"invalidate", [b"a"]]]

    def test_keyspace_events_omit_forbidden_keys(self, node: Node) -> None:
        admin, ann = node.client(), logged_in(node)
        admin.ask("ACL SETUSER ann allchannels")
        admin.ask("CONFIG SET notify-keyspace-events KEA")
        ann.ask("PSUBSCRIBE __key*")
        admin.ask("SET b 1")
        admin.ask("SET a 1")
        node.replica.turn()
        assert {words[2].rpartition(b":")[2] for words in ann.replies()} == {b"a", b"set"}


class TestOtherNodes:
    """The leader is `n1`; `n2` has a store of its own, and so is as far behind as a test wants."""

    def setup_method(self) -> None:
        routes: dict[NodeId, Any] = {}
        self.leader = Node("n1", routes=routes)
        self.behind = Node("n2", routes=routes, shared=SharedStore(), on_follower="proxy")
        for node, other in ((self.leader, "n2"), (self.behind, "n1")):
            node.listener.peer_up(NodeId(other))
            # Both begin with the same user.
            node.replica.lead(node.replica.node_id)
            assert node.client().ask("ACL SETUSER ann on nopass ~a* +@all") == b"OK"
        for node in (self.leader, self.behind):
            node.replica.lead("n1")
        self.behind.replica.can_read_by_index = True

    def teardown_method(self) -> None:
        # The runner keeps this object, and another test looks for clients that were left.
        del self.leader, self.behind

    def ask(self, client: Client, line: str) -> Any:
        client.send(line)
        for _ in "12":
            self.leader.replica.turn()
            self.behind.replica.turn()
            self.behind.replica.answer_indexed()
        (reply,) = client.replies()
        return reply

    def test_leader_denies_a_write_that_a_lagging_follower_allowed(self) -> None:
        ann = self.behind.client()
        assert self.ask(ann, "AUTH ann x") == b"OK"
        assert self.ask(ann, "SET a 1") == b"OK"
        assert self.leader.client().ask("ACL SETUSER ann resetkeys") == b"OK"
        assert self.ask(ann, "SET a 2") == KEY
        assert self.leader.client().ask("GET a") == b"1"

    def test_first_default_password_works_on_a_lagging_follower(self) -> None:
        early = self.behind.client()
        assert self.ask(early, "AUTH first").startswith("ERR AUTH <password> called without any")
        assert self.leader.client().ask("ACL SETUSER default >first") == b"OK"
        (record,) = self.leader.shared.store.users.by_name[b"default"].passwords
        client = self.behind.client()
        client.send("AUTH first")
        # The node asks how far the log is, and applies it before it judges.
        self.behind.shared.apply([(340, b"default", b"$" + record)])
        self.behind.replica.answer_indexed()
        self.behind.replica.turn()
        assert client.replies() == [b"OK"]

    def test_replies_from_the_log_are_those_of_the_same_requests(self) -> None:
        ann, other = self.behind.client(), self.leader.client()
        assert self.ask(ann, "AUTH ann x") == b"OK"
        assert self.leader.client().ask("ACL SETUSER ann resetkeys ~ab") == b"OK"
        self.leader.network.is_holding = True
        ann.send(pipeline("SET a 1", "INCR ab"))
        other.send("SET other secret GET")
        proposed = [command for run, _ in self.leader.replica.proposed for command in run]
        results = self.leader.shared.apply(proposed)
        self.behind.service.peers.forwarder.lost.on_forwards_applied(
            self.leader.shared.store.forward_markers, results
        )
        self.behind.listener.peer_down(NodeId("n1"))
        self.behind.wait(5000)
        # The leader has refused the first one, so that the log has only the result of the second.
        assert ann.replies() == ["UNKNOWN link to the leader lost"] * 2

    def test_login_of_a_deleted_user_is_invalid_for_the_recreated_user(self) -> None:
        ann, admin = self.behind.client(), self.leader.client()
        assert self.ask(ann, "AUTH ann x") == b"OK"
        assert admin.ask("ACL DELUSER ann") == 1
        assert admin.ask("ACL SETUSER ann on nopass ~* +@all") == b"OK"
        assert self.ask(ann, "SET a 2") == NOAUTH

    def test_the_first_password_counts_for_clients_of_all_nodes(self) -> None:
        client = self.behind.client()
        assert self.ask(client, "SET a 1") == b"OK"
        assert self.leader.client().ask("ACL SETUSER default >pw") == b"OK"
        client.send("SET a 2")
        for _ in "12":
            self.leader.replica.turn()
            self.behind.wait(50)
        assert client.replies() == []
        self.behind.shared.apply([(340, b"default", b"resetpass")])
        self.behind.replica.turn()
        self.behind.wait(50)
        assert client.replies() == [NOAUTH]
        assert self.leader.shared.store.execute((3, b"a")) == b"1"

    def test_follower_read_is_checked_against_the_acl_at_its_read_index(self) -> None:
        ann, replica = self.behind.client(), self.behind.replica
        assert self.ask(ann, "AUTH ann x") == b"OK"
        ann.send("GET a")
        # What the leader has told of by now.
        self.behind.shared.apply([(340, b"ann", b"resetkeys")])
        replica.answer_indexed()
        assert ann.replies() == [KEY]

    def test_a_refusal_stands_only_if_the_node_was_not_behind(self) -> None:
        ann, replica = self.behind.client(), self.behind.replica
        assert self.ask(ann, "AUTH ann x") == b"OK"
        ann.send("GET b")
        self.behind.shared.apply([(340, b"ann", b"~b")])
        for _ in "12":
            replica.answer_indexed()
        assert ann.replies() == [None]
        assert self.ask(ann, "GET c") == KEY
        assert [entry.subject for entry in self.behind.service.context.denials.entries] == [b"c"]

    def test_a_node_without_a_leader_takes_logins_for_ten_seconds(self) -> None:
        node = self.behind
        node.replica.lead(None)
        node.replica.can_read_by_index = False
        node.replica.stale_ms = 9_000
        client = node.client()
        client.send(pipeline("AUTH ann x", "READONLY", "GET a"))
        node.wait(100)
        assert client.replies() == []
        node.wait(node.config.timing.leader_wait_ms)
        node.replica.turn()
        assert client.replies() == [b"OK", b"OK", None]

    def test_a_login_waits_for_a_leader(self) -> None:
        node = self.behind
        node.replica.lead(None)
        node.replica.can_read_by_index = False
        client = node.client()
        client.send("AUTH ann x")
        node.wait(100)
        node.replica.lead("n2")
        node.wait(100)
        node.replica.turn()
        assert client.replies() == [b"OK"]


def test_a_new_leader_waits_until_it_has_applied_its_log() -> None:
    node = Node(leader="n2")
    client = node.client()
    store, status = node.shared.store, node.replica.status
    node.replica.status = lambda: _ahead(status(), 1)  # type: ignore[method-assign]
    node.replica.lead("n1")
    client.send("SET a 1")
    node.replica.turn()
    assert client.replies() == []
    assert store.status.key_count == 0
    node.shared.apply([(340, b"default", b"resetkeys")])
    node.replica.turn()
    node.replica.turn()
    assert client.replies() == [KEY]


def _ahead(status: Any, count: int) -> Any:
    return dataclasses.replace(status, last_index=status.last_index + count)


def test_a_new_leader_keeps_what_other_nodes_send_until_it_is_ready() -> None:
    cluster = FrontEnds(leader="n3", on_follower="proxy")
    leader, client = cluster["n1"], cluster["n2"].client()
    status = leader.replica.status
    leader.replica.status = lambda: _ahead(status(), 1)  # type: ignore[method-assign]
    cluster.lead("n1")
    client.send("SET a 1")
    cluster.turn()
    assert client.replies() == []
    leader.shared.apply([])
    cluster.turn()
    cluster.turn()
    assert client.replies() == [b"OK"]


def test_a_certificate_names_the_user(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ClientConnection, "certificate_name", "ann")
    ann = node.client()
    assert ann.ask("ACL WHOAMI") == b"ann"
    assert ann.ask("SET b 1") == KEY
    assert ann.ask("RESET") == b"RESET"
    assert ann.ask("ACL WHOAMI") == b"ann"
    monkeypatch.setattr(ClientConnection, "certificate_name", "nobody")
    assert node.client().ask("ACL WHOAMI") == b"default"
    monkeypatch.setattr(ClientConnection, "certificate_name", "ann")
    assert ann.ask("ACL SETUSER ann off") == b"OK"
    assert node.client().ask("ACL WHOAMI") == b"default"


class TestFirstPassword:
    @pytest.fixture
    def file(self, tmp_path: Path) -> Path:
        file = tmp_path / "password"
        file.write_text("first\n")
        file.chmod(0o600)
        return file

    def test_initial_password_is_enforced_before_it_is_committed(self, file: Path) -> None:
        node = Node(leader="n1", security=SecurityConfig(password_file=str(file)))
        client = node.client()
        assert client.ask("SET a 1") == NOAUTH
        assert client.ask("AUTH wrong") == WRONG_PASSWORD
        assert client.ask("AUTH first") == b"OK"
        assert client.ask("SET a 1") == b"OK"
        assert not node.shared.store.users.is_decided

    def test_initial_password_is_proposed_only_once(self, file: Path) -> None:
        node = Node(leader="n1", security=SecurityConfig(password_file=str(file)))
        client = node.client()
        assert client.ask("AUTH first") == b"OK"
        for _ in "123":
            node.wait(50)
            node.replica.turn()
        assert [one for one in node.replica.asked if one[0] == "propose"][1:] == []
        # A password that was taken away does not come back with the next start.
        assert client.ask("ACL SETUSER default nopass") == b"OK"
        again = Node(shared=node.shared, security=SecurityConfig(password_file=str(file)))
        again.wait(50)
        again.replica.turn()
        assert again.client().ask("GET a") is None

    def with_users(self, file, text, encoding="utf-8"):
        users = file.with_name("users.acl")
        users.touch(0o600)
        users.write_text(text, encoding)
        return SecurityConfig(password_file=str(file), users_file=str(users))

    def test_other_users_are_created_once_and_never_reset_or_revived(self, file):
        text = "# Ours.\r\n\r\nuser ann on >pw ~a +get\r\nuser bob on nopass\r\n"
        security = self.with_users(file, text, "utf-16")
        node = Node(leader="n1", security=security)
        # It reads the file now, as every founder does.
        later = Node(shared=node.shared, security=security)
        node.wait(50)
        node.replica.turn()
        admin, ann = node.client(), node.client()
        assert (admin.ask("AUTH first"), ann.ask("AUTH ann pw")) == (b"OK", b"OK")
        assert ann.ask("GET a") is None
        assert "NOPERM" in str(ann.ask("GET b"))
        assert (admin.ask("ACL DELUSER bob"), admin.ask("ACL SETUSER ann off")) == (1, b"OK")
        users = admin.ask("ACL LIST")
        for one in (node, later, Node(shared=node.shared, security=security)):
            one.wait(50)
            one.replica.turn()
        assert admin.ask("ACL LIST") == users

    @pytest.mark.parametrize("login", ["AUTH ann pw", "AUTH ann:pw"])
    def test_a_login_waits_until_the_users_of_a_new_cluster_exist(self, file, login):
        node = Node(security=self.with_users(file, "user ann on >pw\n"))
        client = node.client()
        client.send(pipeline(login))
        for _ in range(3):
            node.replica.turn()
            node.wait(50)
        node.replica.turn()
        assert client.replies() == [b"OK"]

    def test_a_user_that_exists_does_not_wait_for_the_users_file(self, file):
        plain = Node()
        assert plain.client().ask("ACL SETUSER ann on >old") == b"OK"
        later = Node(shared=plain.shared, security=self.with_users(file, "user ann on\n"))
        assert later.client().ask("AUTH ann old") == b"OK"

    def test_a_user_may_be_bound_to_a_database(self, file):
        node = Node(security=self.with_users(file, "user ann on nopass +@all db=5\n"))
        node.wait(50)
        node.replica.turn()
        client = node.client_after("AUTH ann any")
        assert (client.ask("SELECT 5"), client.ask("SELECT 4")[:6]) == (b"OK", "NOPERM")

    @pytest.mark.parametrize(
        "line", ["hunter2", "user", "user ann hunter2", "user default on", "user bob on"]
    )
    def test_a_bad_line_of_the_users_file_is_named_but_not_shown(self, file, line):
        with pytest.raises(ConfigError, match=r"users.acl line 2: ") as caught:
            Node(security=self.with_users(file, f"user bob\n{line}\n"))
        assert "hunter2" not in str(caught.value).partition("users.acl")[2]

    @pytest.mark.parametrize(
        ("rules", "words"),
        [
            ("on >pw ~* +@al +get", "rule 4, `+@al`: Unknown command or category"),
            ("on (~a +get) (~b +gte)", "rule 3, `(~b +gte)`: Unknown command"),
            ("on hunter2 +get", "rule 2: Syntax error"),
            ("on >my +hunter2", "rule 3: Unknown command"),
            ("on #hunter2", "rule 2: The password hash"),
            ("on (~a >hunter2)", "rule 2, `(~a >(redacted)`: Syntax error"),
            ("on (~a +get", "Unmatched parenthesis"),
        ],
    )
    def test_a_bad_rule_is_named_unless_it_may_be_a_password(self, file, rules, words):
        with pytest.raises(ConfigError) as caught:
            Node(security=self.with_users(file, f"user ann {rules}\n"))
        problem = str(caught.value).partition("users.acl")[2]
        assert (f"line 1: {words}" in problem, "hunter2" in problem) == (True, False)

    def test_a_file_that_others_may_read_is_refused(self, file: Path) -> None:
        file.chmod(0o644)
        with pytest.raises(ConfigError, match=r"security.password_file: .* `chmod 600 "):
            Node(security=SecurityConfig(password_file=str(file)))
        file.chmod(0o600)
        file.write_text("\n")
        with pytest.raises(ConfigError, match="must contain a password"):
            Node(security=SecurityConfig(password_file=str(file)))
        with pytest.raises(ConfigError, match="cannot be read"):
            Node(security=SecurityConfig(password_file=f"{file}x"))


class TestPasswords:
    def test_verified_password_is_cached_until_it_changes(
        self, node: Node, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        logged_in(node)
        monkeypatch.setattr(logins_module, "_find", None)
        logged_in(node)
        monkeypatch.undo()
        assert node.client().ask("ACL SETUSER ann resetpass >other") == b"OK"
        assert node.client().ask("AUTH ann pw") == WRONG_PASSWORD

    @pytest.mark.parametrize(("new", "reply"), [("pw", b"OK"), ("other", WRONG_PASSWORD)])
    def test_password_change_during_auth_takes_effect(self, node, monkeypatch, new, reply):
        admin, find = node.client(), logins_module._find

        def find_while_it_changes(user, password):
            monkeypatch.setattr(logins_module, "_find", find)
            assert admin.ask(f"ACL SETUSER ann resetpass >{new}") == b"OK"
            return find(user, password)

        monkeypatch.setattr(logins_module, "_find", find_while_it_changes)
        assert node.client().ask("AUTH ann pw") == reply

    def test_wrong_passwords_get_increasing_delays(self, node: Node) -> None:
        waits: list[float] = []

        def call_later(seconds: float, action: Any) -> object:
            waits.append(seconds)
            action()
            return action

        node.service.flush_queue.call_later = call_later
        for _ in range(12):
            assert node.client().ask("AUTH ann wrong") == WRONG_PASSWORD
        pauses = [seconds for seconds in waits if seconds != logins_module._REST_S]
        assert pauses == sorted(pauses)
        assert pauses[-1] == logins_module._PAUSE_S_MAX
        logged_in(node)

    def test_disabled_user_is_disconnected_and_cannot_log_in(self, node: Node) -> None:
        ann = logged_in(node)
        assert node.client().ask("ACL SETUSER ann off") == b"OK"
        assert ann.transport.closed
        assert node.client().ask("AUTH ann pw") == WRONG_PASSWORD


def test_no_secret_is_shown_or_sent_anywhere() -> None:
    """Plant some wherever a client may write one, and look for them."""
    secret = "Tr0ub4dor"
    cluster = FrontEnds(on_follower="proxy")
    leader, other = cluster["n1"], cluster["n2"]
    other.replica.can_read_by_index = True
    watcher = leader.client()
    assert watcher.ask("MONITOR") == b"OK"
    for node in (leader, other):
        client = node.client_after("CONFIG SET slowlog-log-slower-than 0")
        for line in (
            f"ACL SETUSER ann on >{secret} ~* +@all",
            f"ACL SETUSER ann <{secret}x",
            f"ACL SETUSER ann #{secret}",
            f"ACL SETUSER ann >{secret} +nope",
            f"ACL SETUSER ann (+get >{secret})",
            f"KV ONCE 1 1 1 ACL SETUSER ann >{secret}",
            f"AUTH {secret}",
            f"AUTH ann {secret}x",
            f"AUTH ann {secret}",
            f"HELLO 3 AUTH ann {secret}",
            f"HELLO 3 AUTH ann {secret} NOPE",
            f"acl setuser bob >{secret}",
        ):
            client.send(line)
            for _ in "123":
                cluster.turn()
                other.replica.answer_indexed()
        shown = [client.replies()]
        for line in ("CLIENT LIST", "SLOWLOG GET 100", "ACL LOG 100", "ACL LIST", "INFO all"):
            client.send(line)
            for _ in "123":
                cluster.turn()
                other.replica.answer_indexed()
            shown.append(client.replies())
        assert secret not in repr(shown)
        assert secret not in json.dumps(node.observer.events, default=repr)
        assert secret not in repr(node.replica.asked)
        assert secret not in repr(node.service.slow_requests.log.newest(None, None))
    assert b"AUTH" in bytes(watcher.transport.written)
    assert secret.encode() not in bytes(watcher.transport.written)


def test_requests_in_one_piece_keep_their_order(node: Node) -> None:
    client = node.client()
    client.send(
        pipeline("SET b 1", "AUTH ann pw", "SET b 2", "SET a 1", "AUTH default x", "SET b 3")
    )
    for _ in range(8):
        node.replica.turn()
    assert client.replies() == [b"OK", b"OK", KEY, b"OK", b"OK", b"OK"]


def test_rules_may_name_commands_of_redis_that_raftkv_lacks():
    client = LineClient(proxying_cluster(), node="n2")
    rules = "+@all -debug -shutdown -cluster|meet +debug|sleep -hotkeys|get"
    assert client.ask(f"ACL SETUSER u on nopass ~* {rules}") == b"OK"
    assert client.ask("ACL LIST")[-1].endswith(rules.encode())
    for rule in ("-debugs", "-debug|sleep", "-cluster|nothing"):
        assert "Unknown command" in client.ask(f"ACL SETUSER u {rule}")
    assert client.ask("ACL DRYRUN u CLUSTER NODES") == b"OK"


@pytest.mark.parametrize(
    ("rules", "allowed", "denied", "name"),
    [
        ("+command|count", "COMMAND COUNT", "COMMAND LIST", "command|list"),
        ("+command|count", "command count", "COMMAND", "command"),
        ("+@all -command|count", "COMMAND HELP", "command count", "command|count"),
        ("+@all -@blocking", "PING", "WAIT 0 0", "wait"),
        ("+@blocking", "WAIT 0 0", "PING", "ping"),
        ("+@all -@blocking", "PING", "WAITAOF 0 0 0", "waitaof"),
    ],
)
def test_rules_on_command_and_wait_are_enforced(rules, allowed, denied, name):
    client = LineClient(proxying_cluster(), node="n1")
    assert client.ask(f"ACL SETUSER u on >pw ~* {rules}") == b"OK"
    assert client.ask("AUTH u pw") == b"OK"
    assert "NOPERM" not in str(client.ask(allowed))
    assert f"no permissions to run the '{name}' command" in str(client.ask(denied))
