"""What a pinned client sends to a node before it trusts it."""

import pytest

from raftkv.client.cluster_check import ClusterCheck, WrongClusterError
from raftkv.client.protocol import Login
from raftkv.errors import CommandError

ID = "ab" * 16


def sent(*replies):
    check, requests = ClusterCheck(ID, Login(b"app", b"secret")), b""
    for reply in replies:
        requests += check.request
        check.receive(reply)
    assert not check.request
    return requests


def test_a_node_proves_its_cluster_without_the_password():
    assert b"secret" not in sent(ID.encode())


@pytest.mark.parametrize(
    ("replies", "why"),
    [
        ([b"cd" * 16], "belongs to cluster cdcd"),
        ([b""], "has not joined"),
        ([CommandError("ERR Protocol version")], "cannot tell"),
    ],
)
def test_a_node_without_proof_is_refused(replies, why):
    with pytest.raises(WrongClusterError, match=why):
        sent(*replies)
