"""A client that came over TLS: the same connection, which knows by whom its certificate is.

So a client without TLS pays nothing for those with it.
"""

from __future__ import annotations

import asyncio

from raftkv.server.net.connection import ClientConnection
from raftkv.transport.tls_certificates import common_name


class EncryptedConnection(ClientConnection):
    """The protocol object of one accepted socket, once its TLS handshake is done."""

    __slots__ = ("certificate_name",)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Learn who the client is, and go on as for every other."""
        self.session.is_tls = True
        self.certificate_name = common_name(transport.get_extra_info("peercert"))
        super().connection_made(transport)

    @property
    def issuer(self) -> object:
        """Name of the CA that has signed the client's certificate; None if it has shown none."""
        transport = self._transport
        certificate = None if transport is None else transport.get_extra_info("peercert")
        return (certificate or {}).get("issuer")

    def finish(self) -> None:
        """Take no more requests, and end once all are answered."""
        self.stream.finish_soon()

    def eof_received(self) -> bool:
        """Answer what was read; TLS has no connection that is closed on one side only."""
        super().eof_received()
        return False
