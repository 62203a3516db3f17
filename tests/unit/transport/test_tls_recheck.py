"""After a CA is removed, clients that may no longer be trusted must reconnect."""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.transport.tls_recheck import REPLY_WAIT_S, SPREAD_S, CertificateRecheck


class FakeClient:
    def __init__(self, issuer: str | None) -> None:
        self.issuer = issuer
        self.ending = self.aborted = False

    def finish(self) -> None:
        self.ending = True

    def abort(self) -> None:
        self.aborted = True


class FakeContext:
    """An SSL context with trusted CAs, each given as a name plus a distinguishing suffix."""

    def __init__(self, *authorities: str) -> None:
        self._authorities = authorities

    def get_ca_certs(self, binary_form: bool = False) -> list[Any]:
        if binary_form:
            return [one.encode() for one in self._authorities]
        return [{"subject": one[0]} for one in self._authorities]


class Node:
    def __init__(self, clients: list[FakeClient], *authorities: str) -> None:
        self.clients = clients
        self.trust(*authorities)
        self.recertified = CertificateRecheck(lambda: self.context, lambda: self.clients)
        self.second = 0

    def trust(self, *authorities: str) -> None:
        self.context: Any = FakeContext(*authorities)

    def pass_seconds(self, count: int) -> None:
        for _ in range(count):
            self.second += 1
            self.recertified.second_passed(self.second)

    @property
    def going(self) -> list[str | None]:
        return [client.issuer for client in self.clients if client.ending]


def test_affected_clients_are_closed_gradually_after_their_replies() -> None:
    node = Node([FakeClient("a") for _ in range(2 * SPREAD_S)], "a1", "b1")
    node.trust("a1", "b1", "c1")
    node.pass_seconds(SPREAD_S)
    assert node.going == []
    node.trust("b1", "c1")
    node.pass_seconds(1)
    assert len(node.going) == 2
    node.pass_seconds(SPREAD_S - 1)
    assert len(node.going) == 2 * SPREAD_S
    assert sum(client.aborted for client in node.clients) == 2 * (SPREAD_S - REPLY_WAIT_S)
    node.pass_seconds(REPLY_WAIT_S)
    assert all(client.aborted for client in node.clients)


@pytest.mark.parametrize(
    ("before", "now", "going"),
    [
        (["a1", "b1"], ["b1"], ["a", "x"]),
        (["a1", "b1"], ["a1", "b1"], []),
        (["a1"], ["a1", "b1"], []),
        # The issuer does not identify which of two CAs with the same name signed.
        (["a1", "b1"], ["a2", "b1"], ["a", "b", "x"]),
        (["a1", "a2", "b1"], ["a1", "a2"], ["a", "b", "x"]),
    ],
)
def test_clients_of_a_remaining_ca_stay_connected(
    before: list[str], now: list[str], going: list[str]
) -> None:
    # One client has an intermediate CA as its issuer, and one has no certificate.
    node = Node([FakeClient(issuer) for issuer in ("a", "b", "x", None)], *before)
    node.trust(*now)
    node.pass_seconds(SPREAD_S)
    assert node.going == going
