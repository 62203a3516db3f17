"""A client connection over TLS, which also knows the client's certificate.

It is a subclass so that plain connections pay nothing for TLS support.
"""

from __future__ import annotations

import asyncio

from raftkv.server.net.connection import ClientConnection
from raftkv.transport.tls_certificates import common_name


class CertifiedConnection(ClientConnection):
    """A connection whose client may have a certificate; see `transport.tls_recheck`."""

    __slots__ = ()

    @property
    def issuer(self) -> object:
        """Name of the CA that signed the client's certificate; None without a certificate."""
        transport = self._transport
        certificate = None if transport is None else transport.get_extra_info("peercert")
        return (certificate or {}).get("issuer")

    def finish(self) -> None:
        """Accept no more requests, and close after the last reply."""
        self.pipeline.finish_soon()


class TlsConnection(CertifiedConnection):
    """The asyncio protocol of an accepted socket whose TLS handshake is complete."""

    __slots__ = ("certificate_name",)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Record the certificate's common name, then register the client as usual."""
        self.settings.is_tls = True
        self.certificate_name = common_name(transport.get_extra_info("peercert"))
        super().connection_made(transport)

    def eof_received(self) -> bool:
        """Handle EOF as usual, but return False: TLS connections cannot stay half-closed."""
        super().eof_received()
        return False
