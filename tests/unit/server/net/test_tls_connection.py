"""Behavior specific to TLS client connections."""

from __future__ import annotations

import asyncio
from typing import Any, cast

from raftkv.server.net.tls_connection import TlsConnection
from tests.support.cluster.wire import encode
from tests.support.server.harness import FakeTransport, FrontEnds, Node


class EncryptedTransport(FakeTransport):
    def __init__(self, certificate: dict[str, Any] | None) -> None:
        super().__init__()
        self._certificate = certificate

    def get_extra_info(self, name: str) -> Any:
        return self._certificate if name == "peercert" else super().get_extra_info(name)


def connect(
    node: Node, certificate: dict[str, Any] | None = None
) -> tuple[TlsConnection, EncryptedTransport]:
    transport = EncryptedTransport(certificate)
    connection = TlsConnection(node.service)
    connection.connection_made(cast(asyncio.Transport, transport))
    return connection, transport


def test_a_connection_knows_the_name_in_its_clients_certificate() -> None:
    node = Node()
    subject = ((("organizationName", "Sales"),), (("commonName", "ada"),))
    assert connect(node, {"subject": subject})[0].certificate_name == "ada"
    assert connect(node)[0].certificate_name == ""
    assert node.client().connection.certificate_name == ""


def test_reset_keeps_the_tls_state() -> None:
    connection, transport = connect(Node())
    connection.data_received(encode("RESET"))
    assert b"RESET" in transport.written
    assert connection.settings.is_tls


def test_a_client_that_cannot_reach_the_leader_is_proxied() -> None:
    cluster = FrontEnds(leader="n2")
    connection, transport = connect(cluster["n1"])
    connection.data_received(encode("SET", "a", "1"))
    cluster.turn()
    cluster.turn()
    assert transport.written == b"+OK\r\n"
    cluster["n1"].listener.peer_up(cluster["n2"].replica.node_id, "b.example:7301")
    transport.written.clear()
    connection.data_received(encode("SET", "a", "1"))
    assert transport.written == b"-MOVED 15495 b.example:7301\r\n"


def test_tls_connections_cannot_be_half_closed() -> None:
    connection, _ = connect(Node())
    assert not connection.eof_received()
