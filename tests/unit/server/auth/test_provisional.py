"""Logins on a node that has no leader: status at once, everything else after a second check."""

from __future__ import annotations

import pytest

from raftkv.config.schema import SecurityConfig
from raftkv.kv.acl.passwords import SALT_BYTES, derive, redis_hash
from raftkv.kv.catalog.key_specs import name_of
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.replica.writes.logged_users import LoggedUsers
from raftkv.server.auth.logins import NO_LEADER, UNKNOWN_PASSWORD
from raftkv.server.auth.provisional import ALLOWED, UNCONFIRMED
from raftkv.server.net.connection import ClientConnection
from tests.support.cluster.wire import encode
from tests.support.server.command_table import TABLE, request_for
from tests.support.server.fake_replica import SharedStore
from tests.support.server.harness import Node, pipeline
from tests.support.server.requests import logged_in, settle

pytestmark = pytest.mark.usefixtures("cheap_passwords")

REFUSED = UNCONFIRMED.message
NOAUTH = "NOAUTH Authentication required."


def password(text, salt=0):
    return b"$" + derive(redis_hash(text), bytes([salt]) * SALT_BYTES)


def change(node, name, *rules):
    node.shared.apply([(int(Opcode.ACL_SETUSER), name, *rules)])


def cut_off(node, stale_ms=10_001):
    node.replica.lead(None)
    node.replica.stale_ms = stale_ms
    node.wait(node.config.timing.leader_wait_ms)


def reconnect(node):
    node.replica.lead("n1")
    node.replica.stale_ms = 0
    for _ in range(2):
        node.wait(50)
        settle(node)


def answers(client, data, wait_ms=50):
    client.send(data)
    client.node.wait(wait_ms)
    client.node.service.turn_ended()
    return client.replies()


def refusals(client, data):
    return answers(client, data, client.node.config.timing.leader_wait_ms)


def provisional(node, login="AUTH ann pw"):
    client = node.client()
    (reply,) = answers(client, login)
    assert not isinstance(reply, str), reply
    return client


@pytest.fixture
def node():
    node = Node()
    admin = node.client()
    assert admin.ask("SET secret value") == b"OK"
    assert admin.ask("ACL SETUSER ann on >pw ~* &* +@all") == b"OK"
    assert admin.ask("ACL SETUSER bob on >pw ~* +get") == b"OK"
    assert admin.ask("ACL SETUSER default off") == b"OK"
    return node


@pytest.mark.parametrize("stale_ms", [10_001, None])
@pytest.mark.parametrize("login", ["AUTH ann pw", "HELLO 2 AUTH ann pw SETNAME tool"])
def test_status_and_handshake_work_at_once(node, login, stale_ms):
    cut_off(node, stale_ms)
    client = provisional(node, login)
    setup = pipeline("CLIENT SETINFO LIB-NAME x", "SELECT 1", "READONLY", "RAFT READS STALE")
    assert answers(client, setup) == [b"OK"] * 4
    assert b"raft_node_id" in client.ask("RAFT STATUS")
    assert len(client.ask("RAFT MEMBERS")) == 3
    info = client.ask("INFO everything")
    assert b"raft_role:follower" in info
    assert b"secret" not in info


def test_every_other_command_is_refused(node):
    cut_off(node)
    client = provisional(node)
    assert client.ask("RAFT READS STALE") == b"OK"
    requests = [
        words
        for spec in TABLE.all()
        if not spec.subcommands
        for words in request_for(spec)
        if name_of(words) not in ALLOWED and words[1:] != [b"GATEWAY", b"SETUP"]
    ]
    assert len(requests) > 300
    for words in requests:
        assert refusals(client, encode(*words)) == [REFUSED], words
    assert not node.service.context.denials.entries


def test_the_allowed_commands_exist():
    assert {spec.name.upper().encode() for spec in TABLE.all()} >= ALLOWED


def test_the_rules_of_the_user_still_count(node):
    cut_off(node)
    assert provisional(node, "AUTH bob pw").ask("INFO").startswith("NOPERM")


def test_a_password_that_the_node_does_not_know_may_be_tried_again(node):
    cut_off(node)
    client = node.client()
    assert answers(client, "AUTH ann newer") == [UNKNOWN_PASSWORD]
    assert client.ask("INFO") == NOAUTH
    assert node.service.statistics.denied_logins == 1


def test_a_request_waits_for_the_second_check(node):
    cut_off(node)
    client = provisional(node)
    assert refusals(client, "GET secret") == [REFUSED]
    assert answers(client, pipeline("MULTI", "GET secret", "EXEC")) == [b"OK"]
    reconnect(node)
    assert client.replies() == [b"QUEUED", [b"value"]]


def test_a_refused_transaction_runs_no_part(node):
    cut_off(node)
    client = provisional(node)
    assert refusals(client, pipeline("MULTI", "SET a 1")) == [b"OK", REFUSED]
    reconnect(node)
    assert client.ask("SET b 1") == b"QUEUED"
    assert client.ask("EXEC").startswith("EXECABORT")


@pytest.mark.parametrize("rule", [b"resetpass", b"off"])
def test_a_login_that_was_revoked_meanwhile_is_closed(node, rule):
    cut_off(node)
    client = provisional(node)
    client.send("GET secret")
    change(node, b"ann", rule)
    reconnect(node)
    assert (client.transport.closed, client.replies()) == (True, [])


def test_another_hash_of_the_same_password_passes(node):
    cut_off(node)
    client = provisional(node)
    change(node, b"ann", b"resetpass", password(b"pw", salt=7))
    reconnect(node)
    assert client.ask("GET secret") == b"value"


def test_knowing_a_leader_is_not_enough(node):
    cut_off(node)
    client = provisional(node)
    assert client.ask("RAFT READS STALE") == b"OK"
    node.replica.lead("n2")
    node.replica.stale_ms, node.replica.reads.can_read_by_index = 0, True
    assert refusals(client, "GET secret") == [REFUSED]
    ((_, barrier),) = node.replica.indexed
    node.replica.indexed.clear()
    barrier.fail(None)
    assert refusals(client, "GET secret") == [REFUSED]
    node.replica.answer_indexed()
    assert client.ask("GET secret") == b"value"


def test_the_second_check_of_an_earlier_login_confirms_no_later_one(node):
    cut_off(node)
    client = provisional(node)
    node.replica.can_read_by_index = True
    node.wait(50)
    assert client.ask("RESET") == b"RESET"
    node.replica.answer_indexed()
    assert client.ask("GET secret") == NOAUTH


@pytest.mark.parametrize("is_revoked", [False, True])
def test_a_certificate_is_provisional_too(node, monkeypatch, is_revoked):
    monkeypatch.setattr(ClientConnection, "certificate_name", "ann")
    cut_off(node)
    client = node.client()
    assert client.ask("ACL WHOAMI") == b"ann"
    assert refusals(client, pipeline("READONLY", "GET secret")) == [b"OK", REFUSED]
    change(node, b"ann", b"off" if is_revoked else b"on")
    reconnect(node)
    assert client.transport.closed == is_revoked
    assert is_revoked or client.ask("GET secret") == b"value"


def test_a_monitor_cannot_become_provisional(node):
    client = logged_in(node)
    assert client.ask("MONITOR") == b"OK"
    cut_off(node)
    assert NO_LEADER in answers(client, "AUTH bob pw")
    assert client.connection.settings.user == b"ann"


class TestAfterRestart:
    """The log ends with a change of `default`, which the node does not know to be committed."""

    def restarted(self, *rules, applied=(), **options):
        shared = SharedStore()
        if applied:
            shared.apply([(int(Opcode.ACL_SETUSER), b"default", *applied)])
        store = shared.store
        users = store.users.with_rules(b"default", rules)
        shared.logged_users = LoggedUsers(users, store.applied_index + 1, 1)
        node = Node(shared=shared, leader=None, **options)
        cut_off(node, None)
        return node

    def test_the_node_does_not_fall_back_to_no_password(self):
        node = self.restarted(password(b"new"))
        assert node.client().ask("INFO") == NOAUTH
        client = provisional(node, "AUTH new")
        change(node, b"default", password(b"new"))
        reconnect(node)
        assert client.ask("SET a 1") == b"OK"

    def test_node_does_not_fall_back_to_the_initial_password(self, tmp_path):
        file = tmp_path / "password"
        file.write_text("first\n")
        file.chmod(0o600)
        node = self.restarted(password(b"new"), security=SecurityConfig(password_file=str(file)))
        assert answers(node.client(), "AUTH first") == [UNKNOWN_PASSWORD]

    def test_a_removed_password_counts_until_that_is_committed(self):
        node = self.restarted(b"nopass", applied=[password(b"old")])
        assert node.client().ask("INFO") == NOAUTH

    def test_a_change_that_was_never_committed_grants_nothing(self):
        node = self.restarted(password(b"new"), applied=[password(b"old")])
        new, old = provisional(node, "AUTH new"), provisional(node, "AUTH old")
        node.replica.applied_term = 2
        reconnect(node)
        assert (new.transport.closed, old.ask("SET a 1")) == (True, b"OK")

    def test_uncommitted_change_grants_nothing_to_anonymous_clients(self):
        node = self.restarted(b"+get", applied=[b"-get"])
        client = node.client()
        assert refusals(client, pipeline("READONLY", "GET a")) == [b"OK", REFUSED]
        change(node, b"default", b"+get")
        reconnect(node)
        assert client.ask("GET a") is None


def test_a_password_that_names_its_user_is_confirmed_for_that_user(node):
    cut_off(node)
    client = provisional(node, "AUTH ann:pw")
    assert refusals(client, "GET secret") == [REFUSED]
    reconnect(node)
    assert client.ask_all("ACL WHOAMI", "GET secret") == [b"ann", b"value"]


def test_a_password_that_names_a_user_whom_the_node_missed_does_not_log_in_default():
    node = Node()
    cut_off(node)
    (reply,) = answers(node.client(), "AUTH default new:pw")
    assert reply.startswith("CLUSTERDOWN invalid username-password pair")
