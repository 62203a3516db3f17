"""A client connection from the live page, whose requests are proxied to the leader.

A browser cannot follow `MOVED`, because it may be unable to reach any other node. Its bytes arrive
over a WebSocket handled by `admin.console_socket`, which uses only this module.
"""

from __future__ import annotations

import asyncio
from typing import Final

from raftkv.config.schema import Config, is_loopback
from raftkv.server.auth.accounts import UNAUTHENTICATED
from raftkv.server.net.connection import ClientService
from raftkv.server.net.tls_connection import CertifiedConnection

TOO_SLOW: Final = "This page read its replies too slowly and exceeded the output buffer limit."
EVICTED: Final = "Client buffers exceeded {}, and this page used the most memory."
INTERNAL_ERROR: Final = (
    "The node closed this connection after an internal error. See the node's log."
)


class WebSocketConnection(CertifiedConnection):
    """The asyncio protocol of one browser's WebSocket connection.

    Attributes:
        close_reason: The disconnect reason shown on the page; empty if there is none.
    """

    __slots__ = ("close_reason",)

    def __init__(self, service: ClientService) -> None:
        super().__init__(service)
        self.settings.is_page = self.settings.proxied = True
        self.close_reason = ""

    def evict_for(self, limit: str) -> None:
        self.close_reason = EVICTED.format(limit)
        super().evict_for(limit)

    def fail(self) -> None:
        self.close_reason = INTERNAL_ERROR
        super().fail()

    def _disconnect_slow(self) -> None:
        self.close_reason = TOO_SLOW
        super()._disconnect_slow()


class WebSocketAcceptor:
    """Accepts browsers as clients; implements `admin.console_socket.ClientAcceptor`."""

    def __init__(self, service: ClientService) -> None:
        self._service = service

    def connect(self) -> asyncio.Protocol:
        """Return the protocol object for a new client."""
        return WebSocketConnection(self._service)

    def is_unauthenticated(self, client: asyncio.Protocol) -> bool:
        """Whether the client must log in before it can run commands."""
        return (
            isinstance(client, WebSocketConnection)
            and client.settings.acl_checker is UNAUTHENTICATED
        )

    def reason(self, client: asyncio.Protocol) -> str:
        """Return why the server disconnected the client; empty if it did not."""
        return client.close_reason if isinstance(client, WebSocketConnection) else ""

    @property
    def is_open(self) -> bool:
        """Whether clients are logged in as `default` without a password."""
        return self._service.accounts.is_open

    @property
    def is_draining(self) -> bool:
        """Whether the node is about to stop."""
        return self._service.leader_tracker.draining

    def needs_certificate(self, *, is_local: bool) -> bool:
        """Whether every client port that the client can reach requires a certificate."""
        return needs_certificate(self._service.config, is_local=is_local)


def needs_certificate(config: Config, *, is_local: bool) -> bool:
    """Whether every reachable client port requires a certificate.

    `is_local` means that the client is on the node's machine, and can reach loopback ports.
    """
    plain = config.listen.client
    return config.tls.client_certificates == "required" and not (
        plain and (is_local or not is_loopback(plain))
    )
