"""The HTTP port of `raftkv gateway --metrics`: `/metrics`, `/livez` and `/readyz`.

It has no login, so it reveals only counts, and one word for why the gateway is not ready. An
application's machine often faces the internet, so a port without a host refuses public addresses.
"""

from __future__ import annotations

import asyncio
import ipaddress
import logging
from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Final, cast

from raftkv.admin.plain_http import HttpExchange, json_response, request_line, response
from raftkv.config.addresses import with_any_host
from raftkv.gateway.server import Gateway
from raftkv.seams import Observer
from raftkv.transport.fd_limit import Port
from raftkv.transport.listener import SocketListener
from raftkv.types.protected_mode import is_from_other_machine

if TYPE_CHECKING:
    from raftkv.gateway.tls import ListenerTls
    from raftkv.observe.prometheus_metrics import GroupMetrics

# Named without their prefix `raftkv_gateway_`.
GATEWAY_METRICS: Final[Mapping[str, str]] = {
    "ready": "1 while `/readyz` answers 200",
    "connections_resumable": "Open connections that would survive a failover",
    "connections_relayed": "Open connections that would close with their node",
    "connections_waiting": "Connections that wait for a node",
    "sessions": "Sessions that the gateway holds in the cluster",
    "pending_returns": "Blocking pops of closed clients that no leader has undone yet",
    "buffer_bytes": "Bytes buffered for resumable connections",
    "accepted_total": "Connections accepted",
    "resumed_total": "Times that a connection was resumed",
    "subscribers_resumed_total": "Times that a subscriber was resumed without a gap",
    "subscribers_closed_total": "Subscribers that lost their node and were not resumed",
    "relayed_total": "Connections that became relays, by `reason`",
    "returned_total": "Popped elements that were put back, because they had reached no client",
    "unprotected_total": "Batches sent without a session, which a failover would not resume",
    "confirmed_total": "Batches of reads that the gateway has confirmed, which saves a round trip",
    "closed_total": "Connections that the gateway closed or refused, by `reason`",
    "tls_chain_ends_seconds": "Earliest expiry of `--listen-cert` and its CAs, as Unix time",
    "tls_files_refused": "1 while a changed file of the TLS listener is invalid and not in use",
}
# By words of the reason, which may come from a node or from OpenSSL. The first match counts.
_CAUSES: Final = {
    "upgrade": ("upgrade every node",),
    "tls": ("certificate", "TLS", "has expired"),
    "full": ("max number of clients",),
    "login": ("WRONGPASS", "NOAUTH", "NOPERM"),
    "no_session": ("no session",),
}

_log = logging.getLogger("raftkv.gateway")


def _read_metrics(gateway: Gateway, tls: ListenerTls | None) -> dict[str, int | Mapping[str, int]]:
    """Return the current values; a mapping holds one for each reason."""
    now = gateway.statistics()
    values: dict[str, int | Mapping[str, int]] = {
        "ready": int(not gateway.unready_reason),
        "connections_resumable": now.resumable,
        "connections_relayed": now.relayed,
        "connections_waiting": now.waiting,
        "sessions": now.sessions,
        "pending_returns": now.pending_returns,
        "buffer_bytes": now.buffer_bytes,
        "accepted_total": now.accepted_total,
        "resumed_total": now.resumed_total,
        "subscribers_resumed_total": now.subscribers_resumed_total,
        "subscribers_closed_total": now.subscribers_closed_total,
        "relayed_total": now.relayed_total,
        "returned_total": now.returned_total,
        "unprotected_total": now.unprotected_total,
        "confirmed_total": now.confirmed_total,
        "closed_total": now.closed_total,
    }
    if tls is not None:
        values["tls_chain_ends_seconds"] = min(tls.chain).ends_s
        values["tls_files_refused"] = int(bool(tls.refusal))
    return values


def _cause_of(reason: str) -> str:
    found = (cause for cause, words in _CAUSES.items() if any(one in reason for one in words))
    return next(found, "no_leader")


class _PrivateExchange(HttpExchange):
    """Closes a connection from a public address, before it can evict another connection."""

    def __init__(
        self, connections: list[asyncio.Transport], respond: Callable[[bytes], bytes],
        on_refusal: Callable[[str], None],
    ) -> None:  # fmt: skip
        super().__init__(connections, respond)
        self._on_refusal = on_refusal
        self._is_admitted = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        peer, own = map(transport.get_extra_info, ("peername", "sockname"))
        # A connection that has been reset has no peer name.
        if peer and not (is_from_other_machine(peer, own) and _is_public(peer[0])):
            self._is_admitted = True
            super().connection_made(transport)
            return
        if peer:
            self._on_refusal(peer[0])
        cast(asyncio.Transport, transport).abort()

    def data_received(self, data: bytes) -> None:
        if self._is_admitted:
            super().data_received(data)


def _is_public(host: str) -> bool:
    return ipaddress.ip_address(host).is_global


class GatewayPort:
    """Serves one gateway's metrics and probes on `address`, which is `host:port` or a port."""

    def __init__(
        self, address: str, gateway: Gateway, tls: ListenerTls | None, observer: Observer
    ) -> None:
        self._gateway = gateway
        self._tls = tls
        self._metrics: GroupMetrics | None = None
        self._connections: list[asyncio.Transport] = []
        self._has_refused = False
        bound = with_any_host(address)

        def exchange() -> HttpExchange:
            if bound == address:
                return HttpExchange(self._connections, self._respond)
            return _PrivateExchange(self._connections, self._respond, self._note_refusal)

        self._listener = SocketListener(bound, exchange, observer, port=Port.ADMIN)

    async def start(self) -> None:
        """Listen, or raise `OSError`."""
        await self._listener.start()

    def close(self) -> None:
        self._listener.stop()
        for transport in tuple(self._connections):
            transport.abort()

    def _note_refusal(self, host: str) -> None:
        if not self._has_refused:
            self._has_refused = True
            _log.warning(
                "the metrics port refuses public addresses such as %s; to admit them, give "
                "--metrics a host", host,
            )  # fmt: skip

    def _scrape(self, method: bytes) -> bytes:
        # Imported lazily: the port opens while the clients of a previous process wait.
        from raftkv.observe.prometheus_metrics import CONTENT_TYPE, GroupMetrics, MetricGroup

        if self._metrics is None:
            read = partial(_read_metrics, self._gateway, self._tls)
            self._metrics = GroupMetrics(MetricGroup("gateway", read, GATEWAY_METRICS))
        return response(method, "200 OK", CONTENT_TYPE, self._metrics.text())

    def _respond(self, request: bytes) -> bytes:
        method, path = request_line(request)
        if method not in (b"GET", b"HEAD"):
            return json_response(method, "501 Not Implemented", {"error": "use GET or HEAD"})
        if path == b"/metrics":
            return self._scrape(method)
        if path == b"/livez":
            return json_response(method, "200 OK", {"live": True})
        if path == b"/readyz":
            if reason := self._gateway.unready_reason:
                body = {"ready": False, "cause": _cause_of(reason)}
                return json_response(method, "503 Service Unavailable", body)
            return json_response(method, "200 OK", {"ready": True})
        return json_response(method, "404 Not Found", {"error": "try /metrics, /livez or /readyz"})
