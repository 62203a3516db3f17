"""The way back in: who proves that he knows the secret of the nodes sets a password."""

from __future__ import annotations

import pytest

from raftkv.kv.acl.passwords import SALT_BYTES, derive, redis_hash
from raftkv.transport.peer_secret import reset_message, sign
from tests.support.cluster.wire import encode
from tests.support.server.fake_replica import PEER_SECRET
from tests.support.server.harness import Client, FrontEnds

NOAUTH = "NOAUTH Authentication required."


def proven(client: Client, user: str = "default", secret: bytes = PEER_SECRET) -> bytes:
    """Return the request that sets the password `new`."""
    challenge = client.ask("RAFT RESETUSER")
    record = derive(redis_hash(b"new"), bytes(SALT_BYTES))
    proof = sign(secret, reset_message(challenge, user.encode(), record))
    return encode("RAFT", "RESETUSER", user, record, proof)


@pytest.fixture
def cluster() -> FrontEnds:
    """One that lets nobody in any more."""
    cluster = FrontEnds()
    assert cluster["n1"].client().ask("ACL SETUSER default off") == b"OK"
    cluster.turn()
    assert cluster["n2"].client().ask("GET k") == NOAUTH
    return cluster


@pytest.mark.parametrize("name", ["n1", "n2"])
def test_peer_secret_resets_the_default_user_through_any_node(cluster: FrontEnds, name: str):
    client = cluster[name].client()
    client.send(proven(client))
    cluster.turn()
    cluster[name].wait(50)
    assert client.replies() == [b"OK"]
    # Nothing else of this connection has any rights, and nobody is let in without the password.
    assert client.ask("GET k") == NOAUTH
    leader = cluster["n1"].client()
    assert leader.ask("AUTH new") == b"OK"
    assert leader.ask("SET k v") == b"OK"
    audited = [fields for event, fields in cluster[name].observer.events if event == "audit"]
    assert audited[-1] == {
        "user": "(peer secret)",
        "client": "127.0.0.1:50000",
        "name": "",
        "action": "ACL SETUSER default reset $(redacted) on ~* &* +@all",
        "result": "OK",
    }


def test_acl_reset_creates_a_missing_user(cluster: FrontEnds) -> None:
    client = cluster["n1"].client()
    client.send(proven(client, "rescue"))
    cluster.turn()
    cluster["n1"].wait(50)
    assert client.replies() == [b"OK"]
    assert client.ask("AUTH rescue new") == b"OK"
    assert client.ask("ACL USERS") == [b"default", b"rescue"]


def test_a_proof_is_good_for_its_connection_secret_and_user_only(cluster: FrontEnds) -> None:
    node = cluster["n1"]
    client, other = node.client(), node.client()
    request = proven(client)
    assert other.ask(request).startswith("WRONGPASS invalid proof")
    assert client.ask(request.replace(b"default", b"another")).startswith("WRONGPASS")
    assert client.ask(proven(client, secret=b"t" * 32)).startswith("WRONGPASS")
    assert client.ask("RAFT RESETUSER default on proof").startswith("ERR the password must be")
    assert client.ask("RAFT RESETUSER default").startswith("ERR wrong number")
    assert node.service.statistics.denied_logins == 3
    assert [(one.subject, one.count) for one in node.service.context.denials.entries] == [
        (b"(peer secret)", 3)
    ]
    assert node.client().ask("AUTH default new").startswith("WRONGPASS")
