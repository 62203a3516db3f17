"""Opens links to the leader, and refuses clients that would bypass its certificate check."""

from __future__ import annotations

import asyncio
import functools
import ssl
from collections.abc import Callable
from typing import Final

from raftkv.client.protocol import Login, decode_text, encode_request
from raftkv.client.tls import Tls, server_name
from raftkv.gateway import previous_release
from raftkv.gateway.clock import Clock
from raftkv.gateway.probe import REPLY_S
from raftkv.gateway.resume.leader_watch import Leader
from raftkv.gateway.resume.node_link import NodeLink
from raftkv.gateway.resume.trunks import Endpoint, Trunks
from raftkv.gateway.routing import ProbeAnswer
from raftkv.resp.gateway_frames import PROTOCOL
from raftkv.transport.trunk import Trunk
from raftkv.types.protected_mode import DENIED, is_other_machine

# For a client without an IP address; see `addresses_of`.
OWN_ADDRESSES: Final = (b"0", b"", b"0")
_TRUNK: Final = (b"RAFT", b"GATEWAY", b"TRUNK")
_UNCONFIRMED: Final = b"-CLUSTERDOWN"
_DEADLINE_MS_MAX: Final = 1 << 40
_ELSEWHERE: Final = b"-NOTAPPLIED"
_TEMPORARY: Final = (_ELSEWHERE, _UNCONFIRMED, b"-UNKNOWN", b"-LOADING")
_FULL: Final = b"-ERR max number of clients"


class Linker:
    """Connects with the gateway's credentials, which the node forgets before the client speaks.

    Attributes:
        on_outcome: Called after each attempt, with whether it gave a link.
        trunks: The connections that links share, at the nodes that accept them.
    """

    def __init__(
        self, login: Login | None, tls: Tls | None, clock: Clock, deadline_s: float
    ) -> None:
        """`deadline_s` is how long a search may wait at the gateway for its index."""
        self.login = login
        self._deadline_ms = int(min(deadline_s * 1000, _DEADLINE_MS_MAX))
        self._tls = tls
        self._clock = clock
        self.on_outcome: Callable[[bool], None] = lambda _is_served: None
        self.trunks = Trunks(self._open_trunk, lambda: (self.login, tls and tls.context()), clock)

    def refusal(self, leader: Leader, verified_by: ssl.SSLContext | None) -> str:
        """Return why a client that was accepted with this context must not be served, or ""."""
        if leader.refusal:
            return leader.refusal
        if leader.client_cas is not None and not _verifies(verified_by, leader.client_cas):
            return (
                "the nodes require client certificates, so --listen-ca must name their CA and no "
                "other"
            )
        return ""

    async def open(
        self, leader: Leader, addresses: tuple[bytes, ...], *, is_resumed: bool,
        may_share: bool = True,
    ) -> NodeLink | str:  # fmt: skip
        """Return a link for a client, or the node's refusal.

        With `may_share`, the link is a stream of the leader's trunk if the leader accepts one.

        Raises:
            OSError: Another attempt may succeed.
        """
        if addresses[1] and previous_release.would_admit_outsiders(leader.node.report):
            return DENIED
        try:
            link = await self._open(leader, addresses, is_resumed=is_resumed, may_share=may_share)
        except OSError:
            self.on_outcome(False)
            raise
        self.on_outcome(not isinstance(link, str))
        return link

    async def _open(
        self, leader: Leader, addresses: tuple[bytes, ...], *, is_resumed: bool, may_share: bool
    ) -> NodeLink | str:
        address, endpoint, trunk = leader.node.address, leader.endpoint, None
        async with self._clock.timeout(REPLY_S):
            if may_share:
                # If the leader refuses a trunk, a socket tells the client why, or serves it.
                trunk = await self.trunks.to_leader(address, endpoint)
            request = _connect_request(leader, addresses, self._deadline_ms, is_resumed=is_resumed)
            link, replies, expected = await self._ask(trunk, address, endpoint, request)
        try:
            refusal = _refusal_in(replies, expected, is_resumed=is_resumed)
        except ConnectionError:
            link.abort()
            if trunk is not None and replies and replies[0].startswith(_ELSEWHERE):
                # Behind a load balancer, the trunk may end at another node than the leader.
                trunk.retire()
            raise
        if refusal:
            link.abort()
        return refusal or link

    async def _ask(
        self, trunk: Trunk | None, address: str, endpoint: Endpoint, request: tuple[bytes, ...]
    ) -> tuple[NodeLink, list[bytes], int]:
        """Send a request on a new link; return the link, the replies, and how many were due."""
        requests = [encode_request(request)]
        if trunk is not None:
            trunk.open(link := NodeLink())
        else:
            link = await self._connect(address, endpoint)
            if self.login is not None:
                requests.insert(0, encode_request((b"AUTH", *self.login)))
        try:
            return link, await link.exchange(requests), len(requests)
        except BaseException:
            link.abort()
            raise

    async def _connect(self, address: str, endpoint: Endpoint) -> NodeLink:
        tls = self._tls
        _, link = await asyncio.get_running_loop().create_connection(
            NodeLink,
            *endpoint,
            ssl=None if tls is None else tls.context(),
            server_hostname=None if tls is None else server_name(address),
        )
        return link

    async def _open_trunk(self, address: str, endpoint: Endpoint) -> NodeLink | None:
        """Return a connection on which a node has accepted a trunk; None if the node refuses."""
        async with self._clock.timeout(REPLY_S):
            link, replies, expected = await self._ask(None, address, endpoint, _TRUNK)
        if replies[expected - 1 :] == [b"+OK"]:
            return link
        link.abort()
        if not replies or any(reply.startswith(_UNCONFIRMED) for reply in replies):
            raise ConnectionError(
                decode_text(replies[0][1:]) if replies else "closed by the server"
            )
        return None

    async def open_for_setup(self, node: ProbeAnswer, addresses: tuple[bytes, ...]) -> NodeLink:
        """Return a link on which a node answers only a client's setup; raise `OSError` if not."""
        request = (b"RAFT", b"GATEWAY", b"SETUP", node.cluster_id.encode(), *addresses)
        trunk = self.trunks.existing(node.address, node.endpoint)
        async with self._clock.timeout(REPLY_S):
            link, replies, expected = await self._ask(trunk, node.address, node.endpoint, request)
        if replies[expected - 1 :] != [b"+OK"]:
            link.abort()
            raise ConnectionError(f"{node.address} does not answer setup")
        return link


def _connect_request(
    leader: Leader, addresses: tuple[bytes, ...], deadline_ms: int, *, is_resumed: bool
) -> tuple[bytes, ...]:
    numbers = (b"%d" % one for one in (is_resumed, PROTOCOL, leader.gateway_id, deadline_ms))
    return (b"RAFT", b"GATEWAY", b"CONNECT", leader.cluster_id.encode(), *addresses, *numbers)


def _refusal_in(replies: list[bytes], expected: int, *, is_resumed: bool) -> str:
    """Return the error for a client that gets no link; raise `ConnectionError` if it may pass."""
    error = next((reply for reply in replies if reply != b"+OK"), b"")
    if error.startswith(b"-DENIED") or (error.startswith(_FULL) and not is_resumed):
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
    if not isinstance(own, tuple):
        return OWN_ADDRESSES
    # A connection that has been reset has no peer name, but may still have input.
    peer = peer or ("0.0.0.0", 0)
    # A socket from systemd may serve IPv4 through IPv6.
    host = peer[0].removeprefix("::ffff:") if "." in peer[0] else peer[0]
    ip = host.encode() if is_other_machine(host, own[0]) else b""
    return b"%d" % own[1], ip, b"%d" % peer[1]


@functools.lru_cache(maxsize=8)
def _verifies(context: ssl.SSLContext | None, cas: frozenset[bytes]) -> bool:
    """Whether a context admits only clients with a certificate from these CAs."""
    if context is None or context.verify_mode != ssl.CERT_REQUIRED:
        return False
    own = context.get_ca_certs(binary_form=True)
    # A trusted certificate that is no CA is counted, but not listed.
    return cas.issuperset(own) and 0 < len(own) == context.cert_store_stats()["x509"]
