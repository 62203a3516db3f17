"""What a pinned client sends to nodes of each release before it trusts them."""

import pytest

from raftkv.client.cluster_check import ClusterCheck, WrongClusterError
from raftkv.client.protocol import Login
from raftkv.errors import CommandError
from raftkv.types.cluster_ids import redis_id

ID = "ab" * 16
OLD, DENIED = CommandError("ERR Protocol version"), CommandError("NOPERM")


def sent(*replies):
    check, requests = ClusterCheck(ID, Login(b"app", b"secret")), b""
    for reply in replies:
        requests += check.request
        check.receive(reply)
    assert not check.request
    return requests


def test_only_an_old_node_gets_the_password_before_it_has_proved_its_cluster():
    assert b"secret" not in sent(ID.encode())
    assert b"secret" in sent(OLD, b"OK", DENIED, f"a:1\r\nmaster_replid:{redis_id(ID)}".encode())


@pytest.mark.parametrize(
    ("replies", "why"),
    [
        ([b"cd" * 16], "belongs to cluster cdcd"),
        ([b""], "has not joined"),
        ([OLD, b"OK", redis_id("").encode()], "has not joined"),
        ([OLD, b"OK", DENIED, DENIED], "cannot tell"),
    ],
)
def test_a_node_without_proof_is_refused(replies, why):
    with pytest.raises(WrongClusterError, match=why):
        sent(*replies)
