"""A new leader computes no slow hash of a password that any node has verified."""

from __future__ import annotations

import hashlib

import msgspec
import pytest

from raftkv.server.auth.logins import WRONG_PASSWORD
from raftkv.types import MemberRole, NodeId
from tests.support.repo import GOLDEN
from tests.support.server.fake_replica import PEER_SECRET
from tests.support.server.harness import FrontEnds
from tests.support.server.resumed import ResumedClient
from tests.support.server.simulated import ServedCluster

pytestmark = pytest.mark.usefixtures("cheap_passwords")

KIND = 29


@pytest.fixture
def hashes(monkeypatch):
    """Has one item for each slow hash."""
    calls, scrypt = [], hashlib.scrypt
    monkeypatch.setattr(hashlib, "scrypt", lambda *a, **k: calls.append(a) or scrypt(*a, **k))
    return calls


def give_secret(service, secret=PEER_SECRET):
    service.accounts.known.secret = lambda: secret


@pytest.mark.parametrize("users", [1, pytest.param(15, marks=pytest.mark.slow)])
def test_a_failover_costs_no_slow_hash(hashes, users):
    cluster = ServedCluster()
    for server in cluster.servers.values():
        give_secret(server.service)
    admin, clients = cluster.client("leader"), []
    for number in range(users):
        assert cluster.ask(admin, f"ACL SETUSER u{number} on >pw{number} ~* +@all") == [b"OK"]
        clients.append(ResumedClient(cluster))
        assert clients[-1].ask(f"AUTH u{number} pw{number}") == [b"OK"]
    cluster.sim.run(100)
    hashes.clear()
    cluster.kill_leader()
    for number, client in enumerate(clients):
        client.lose(node_notices=False)
        assert client.ask("ACL WHOAMI") == [b"u%d" % number]
        assert cluster.ask(cluster.client("leader"), f"AUTH u{number} pw{number}") == [b"OK"]
    assert len(hashes) == 0


class Cluster(FrontEnds):
    """Three nodes with a peer secret, whose `default` needs a password."""

    def __init__(self, **options):
        super().__init__(**options)
        self.sent = []
        for node in self.nodes.values():
            give_secret(node.service)
            node.wait(1)
        send = self["n1"].network.send
        self["n1"].network.send = lambda *frame: (self.sent.append(frame), send(*frame))
        self.admin = self["n1"].client()
        self.change("SETUSER app on >app-pw +@all")
        self.change("SETUSER default >admin-pw")
        assert self.admin.ask("AUTH admin-pw") == b"OK"

    def change(self, line):
        self.admin.send(f"ACL {line}")
        self.turn(2)
        assert self.admin.replies() in ([b"OK"], [1])

    def log_in(self, name, credentials):
        self.lead(name)
        return self[name].client().ask(f"AUTH {credentials}")

    @property
    def shared(self):
        return [(node, body) for node, kind, body in self.sent if kind == KIND]


@pytest.mark.parametrize("credentials", ["app app-pw", "app:app-pw"])
def test_a_password_is_hashed_once_in_a_cluster(hashes, credentials):
    cluster = Cluster()
    assert cluster.log_in("n1", credentials) == b"OK"
    hashes.clear()
    assert [cluster.log_in(name, credentials) for name in ("n2", "n3")] == [b"OK"] * 2
    assert len(hashes) == 0


@pytest.mark.parametrize("credentials", ["app app-pw", "app:app-pw"])
@pytest.mark.parametrize(
    "changes",
    [
        ["SETUSER app off"],
        ["SETUSER app resetpass >other"],
        ["DELUSER app"],
        ["DELUSER app", "SETUSER app on >other"],
    ],
)
def test_a_shared_password_ends_with_its_record_or_its_user(credentials, changes):
    cluster = Cluster()
    assert cluster.log_in("n1", credentials) == b"OK"
    for change in changes:
        cluster.change(change)
    assert cluster.log_in("n2", credentials) == WRONG_PASSWORD


def test_a_text_that_becomes_the_password_of_default_means_default_again():
    cluster = Cluster()
    assert cluster.log_in("n1", "app:app-pw") == b"OK"
    cluster.change("SETUSER default >app:app-pw")
    cluster.lead("n2")
    assert cluster["n2"].client_after("AUTH app:app-pw").ask("ACL WHOAMI") == b"default"


def test_a_wrong_password_is_never_shared_and_costs_a_hash_on_each_node(hashes):
    cluster = Cluster()
    cluster.log_in("n1", "app app-pw")
    hashes.clear()
    cluster.sent.clear()
    for name in ("n1", "n2"):
        for credentials in ("app wrong", "default app-pw", "app:wrong"):
            assert cluster.log_in(name, credentials) == WRONG_PASSWORD
    assert (len(hashes), cluster.shared) == (8, [])


def test_a_new_link_gets_the_passwords_that_are_still_in_use(hashes):
    cluster = Cluster()
    cluster.change("SETUSER web on >web-pw")
    cluster["n1"].listener.peer_down(NodeId("n2"))
    for credentials in ("app app-pw", "web web-pw"):
        assert cluster.log_in("n1", credentials) == b"OK"
    (revoked,) = cluster["n1"].service.accounts.find(b"web").passwords
    cluster.change("DELUSER web")
    cluster["n1"].listener.peer_up(NodeId("n2"))
    cluster["n1"].wait(1)
    assert not any(revoked in body for node, body in cluster.shared if node == "n2")
    hashes.clear()
    assert (cluster.log_in("n2", "app app-pw"), len(hashes)) == (b"OK", 0)


@pytest.mark.parametrize("secret", [b"", b"t" * 32])
def test_a_proof_is_useless_without_the_same_secret(hashes, secret):
    cluster = Cluster()
    give_secret(cluster["n2"].service, secret)
    cluster.log_in("n1", "app app-pw")
    hashes.clear()
    assert (cluster.log_in("n2", "app app-pw"), len(hashes)) == (b"OK", 1)


def test_a_proof_does_not_fit_another_record():
    cluster = Cluster()
    cluster.log_in("n1", "app app-pw")
    ((proof, _),) = msgspec.msgpack.decode(cluster.shared[-1][1])
    cluster.change("SETUSER app resetpass >other")
    (record,) = cluster["n1"].service.accounts.find(b"app").passwords
    cluster["n2"].listener.received(NodeId("n1"), KIND, msgspec.msgpack.encode([(proof, record)]))
    assert cluster.log_in("n2", "app app-pw") == WRONG_PASSWORD


@pytest.mark.parametrize("role", [MemberRole.OBSERVER, MemberRole.WITNESS])
def test_a_member_that_cannot_serve_as_leader_gets_nothing(role):
    cluster = Cluster(roles={"n3": role})
    cluster.log_in("n1", "app app-pw")
    assert {node for node, _ in cluster.shared} == {"n2"}


def test_the_frame_is_that_of_the_golden_file():
    cluster = Cluster()
    _, line = (GOLDEN / "peer-passwords-v9.txt").read_text().splitlines()
    cluster["n1"].service.accounts.known.add_right(b"01" + b"ab" * 48, b"app-pw")
    assert cluster.shared[-1][1].hex() == line


@pytest.mark.parametrize("body", [b"", b"\x91\x01", msgspec.msgpack.encode([(b"x" * 99, b"")])])
def test_a_malformed_frame_is_logged(body):
    node = Cluster()["n2"]
    node.listener.received(NodeId("n1"), KIND, body)
    assert node.observer.events[-1][0] == "peer_protocol_error"
