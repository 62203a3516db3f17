"""Opens links to the leader, and refuses clients that would bypass its certificate check."""

from __future__ import annotations

import asyncio
import functools
import ipaddress
import ssl
from collections.abc import Callable
from typing import Final

from raftkv.client.protocol import Login, decode_text, encode_request
from raftkv.client.tls import Tls, server_name
from raftkv.gateway.probe import REPLY_S
from raftkv.gateway.resume.leader_watch import Leader
from raftkv.gateway.resume.node_link import NodeLink
from raftkv.gateway.resume.spare_links import SpareLinks
from raftkv.gateway.routing import ProbeAnswer
from raftkv.resp.gateway_frames import FIRST_PROTOCOL, PROTOCOL

# For a client without an IP address; see `addresses_of`.
OWN_ADDRESSES: Final = (b"0", b"", b"0")
_TEMPORARY: Final = (b"-NOTAPPLIED", b"-CLUSTERDOWN", b"-UNKNOWN", b"-LOADING")
_FULL: Final = b"-ERR max number of clients"


class Linker:
    """Connects with the gateway's credentials, which the node forgets before the client speaks.

    Attributes:
        on_outcome: Called after each attempt, with whether it gave a link.
        spares: Connections that are ready for a failover.
    """

    def __init__(self, login: Login | None, tls: Tls | None) -> None:
        self.login = login
        self._tls = tls
        self.on_outcome: Callable[[bool], None] = lambda _is_served: None
        self.spares = SpareLinks(self._open_spare, lambda: tls and tls.context())

    def refusal(self, leader: Leader, verified_by: ssl.SSLContext | None) -> str:
        """Return why a client that was accepted with this context must not be served, or ""."""
        if leader.refusal:
            return leader.refusal
        if leader.limits is None and self._tls is not None and self._tls.has_certificate:
            return "a leader before release 0.4.0 would take the gateway's certificate for theirs"
        if leader.client_cas is not None and not _verifies(verified_by, leader.client_cas):
            return (
                "the nodes require client certificates, so --listen-ca must name their CA and no "
                "other"
            )
        return ""

    async def open(
        self, leader: Leader, addresses: tuple[bytes, ...], *, is_resumed: bool
    ) -> NodeLink | str:
        """Return a link for a client, or the node's refusal.

        Raises:
            OSError: Another attempt may succeed.
        """
        try:
            link = await self._open(leader, addresses, is_resumed=is_resumed)
        except OSError:
            self.on_outcome(False)
            raise
        self.on_outcome(not isinstance(link, str))
        return link

    async def _open(
        self, leader: Leader, addresses: tuple[bytes, ...], *, is_resumed: bool
    ) -> NodeLink | str:
        spare = self.spares.take(leader.node) if is_resumed and leader.limits else None
        async with asyncio.timeout(REPLY_S):
            link = spare or await self._connect(leader.node.address, leader.endpoint)
            if leader.limits is None:
                return link
            request = _connect_request(leader, addresses, is_resumed=is_resumed)
            requests = [encode_request(request)] if spare else self._after_login(request)
            try:
                replies = await link.exchange(requests)
                if spare and replies != [b"+OK"]:
                    # Only a new connection can tell why; the other spares would fare the same.
                    self.spares.drop(leader.node)
                    raise ConnectionError("a spare connection has broken")
                refusal = _refusal_in(replies, len(requests), is_resumed=is_resumed)
            except BaseException:
                link.abort()
                raise
        if refusal:
            link.abort()
        return refusal or link

    async def _connect(self, address: str, endpoint: tuple[str, int]) -> NodeLink:
        tls = self._tls
        _, link = await asyncio.get_running_loop().create_connection(
            NodeLink,
            *endpoint,
            ssl=None if tls is None else tls.context(),
            server_hostname=None if tls is None else server_name(address),
        )
        return link

    async def _open_spare(self, address: str, endpoint: tuple[str, int]) -> NodeLink | None:
        return await self._open_with(address, endpoint, b"SPARE")

    async def open_for_setup(self, node: ProbeAnswer, addresses: tuple[bytes, ...]) -> NodeLink:
        """Return a link on which a node answers only a client's setup; raise `OSError` if not."""
        operands = (node.cluster_id.encode(), *addresses)
        link = await self._open_with(node.address, node.endpoint, b"SETUP", *operands)
        if link is None:
            raise ConnectionError(f"{node.address} does not answer setup")
        return link

    async def _open_with(
        self, address: str, endpoint: tuple[str, int], *words: bytes
    ) -> NodeLink | None:
        """Return a connection on which a node has accepted this RAFT GATEWAY request."""
        requests = self._after_login((b"RAFT", b"GATEWAY", *words))
        async with asyncio.timeout(REPLY_S):
            link = await self._connect(address, endpoint)
            try:
                replies = await link.exchange(requests)
            except BaseException:
                link.abort()
                raise
        if replies[len(requests) - 1 :] == [b"+OK"]:
            return link
        link.abort()
        return None

    def _after_login(self, request: tuple[bytes, ...]) -> list[bytes]:
        logins = [] if self.login is None else [encode_request((b"AUTH", *self.login))]
        return [*logins, encode_request(request)]


def _connect_request(
    leader: Leader, addresses: tuple[bytes, ...], *, is_resumed: bool
) -> tuple[bytes, ...]:
    operands = [leader.cluster_id.encode(), *addresses, b"%d" % is_resumed]
    if leader.protocol > FIRST_PROTOCOL:
        operands += (b"%d" % PROTOCOL, b"%d" % leader.gateway_id)
    return (b"RAFT", b"GATEWAY", b"CONNECT", *operands)


def _refusal_in(replies: list[bytes], expected: int, *, is_resumed: bool) -> str:
    """Return the error for a client that gets no link; raise `ConnectionError` if it may pass."""
    error = next((reply for reply in replies if reply != b"+OK"), b"")
    if error.startswith(_FULL) and not is_resumed:
        return decode_text(error[1:])
    is_temporary = any(reply.startswith((*_TEMPORARY, _FULL)) for reply in replies)
    if is_temporary or len(replies) < expected:
        raise ConnectionError(decode_text(error[1:]) or "closed by the server")
    if replies[-1] != b"+OK":
        return f"ERR the leader refuses the gateway: {decode_text(error[1:])}"
    return ""


def addresses_of(client: asyncio.BaseTransport) -> tuple[bytes, bytes, bytes]:
    """Return the port that a client came to, and its own IP address and port.

    The node fills in the gateway's address for a local client, so that machines stay distinct.
    """
    own, peer = client.get_extra_info("sockname"), client.get_extra_info("peername")
    if not isinstance(own, tuple) or not isinstance(peer, tuple):
        return OWN_ADDRESSES
    # A socket from systemd may serve IPv4 through IPv6.
    host = peer[0].removeprefix("::ffff:") if "." in peer[0] else peer[0]
    ip = b"" if ipaddress.ip_address(host).is_loopback else host.encode()
    return b"%d" % own[1], ip, b"%d" % peer[1]


@functools.lru_cache(maxsize=8)
def _verifies(context: ssl.SSLContext | None, cas: frozenset[bytes]) -> bool:
    """Whether a context admits only clients with a certificate from these CAs."""
    if context is None or context.verify_mode != ssl.CERT_REQUIRED:
        return False
    own = context.get_ca_certs(binary_form=True)
    # A trusted certificate that is no CA is counted, but not listed.
    return cas.issuperset(own) and 0 < len(own) == context.cert_store_stats()["x509"]
