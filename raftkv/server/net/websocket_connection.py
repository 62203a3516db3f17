"""A client that is a page: the same connection, whose requests always reach the leader.

A browser cannot go where `MOVED` sends it: it may reach no other client port. Its bytes come over
a WebSocket (`observe.console_socket`), which knows only what is here.
"""

from __future__ import annotations

import asyncio
from typing import Final

from raftkv.config.schema import Config, is_loopback
from raftkv.server.auth.accounts import STRANGER
from raftkv.server.net.connection import ClientConnection, ClientService

TOO_SLOW: Final = "This page read its replies too slowly and exceeded the output buffer limit."
TOO_MUCH: Final = "Client buffers exceeded {}, and this page used the most memory."
DEFECT: Final = "The node closed this connection after an internal error. See the node's log."


class PageClient(ClientConnection):
    """The protocol object of one page.

    Attributes:
        cut_off_because: What the page is told; empty while it was not cut off.
    """

    __slots__ = ("cut_off_because",)

    def __init__(self, service: ClientService) -> None:
        """Wait for `connection_made`."""
        super().__init__(service)
        self.session.is_page = self.session.proxied = True
        self.cut_off_because = ""

    def evict_for(self, limit: str) -> None:
        """Disconnect because more than a limit is held."""
        self.cut_off_because = TOO_MUCH.format(limit)
        super().evict_for(limit)

    def fail(self) -> None:
        """Cut the page off because of a defect."""
        self.cut_off_because = DEFECT
        super().fail()

    def _cut_off(self) -> None:
        self.cut_off_because = TOO_SLOW
        super()._cut_off()


class PageEntrance:
    """Lets pages in as clients; implements `observe.console_socket.Entrance`."""

    def __init__(self, service: ClientService) -> None:
        """Take what the clients of this node share."""
        self._service = service

    def connect(self) -> asyncio.Protocol:
        """Return the protocol of one more client."""
        return PageClient(self._service)

    def is_stranger(self, client: asyncio.Protocol) -> bool:
        """Whether a client has to log in before it may do anything."""
        return isinstance(client, PageClient) and client.session.judge is STRANGER

    def reason(self, client: asyncio.Protocol) -> str:
        """Return why a client was cut off; empty if it was not."""
        return client.cut_off_because if isinstance(client, PageClient) else ""

    @property
    def is_open(self) -> bool:
        """Whether everybody is somebody without a password."""
        return self._service.accounts.is_open

    @property
    def is_draining(self) -> bool:
        """Whether the node is about to stop."""
        return self._service.situation.draining

    def needs_certificate(self, *, is_local: bool) -> bool:
        """Whether a client would need one at every client port that it can reach.

        Args:
            is_local: It is on the node's own machine.
        """
        return needs_certificate(self._service.config, is_local=is_local)


def needs_certificate(config: Config, *, is_local: bool) -> bool:
    """Whether all client ports ask for a certificate that can be reached from somewhere.

    Args:
        config: Of the node.
        is_local: From its own machine.
    """
    plain = config.listen.client
    return config.tls.client_certificates == "required" and not (
        plain and (is_local or not is_loopback(plain))
    )
