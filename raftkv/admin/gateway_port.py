"""The HTTP port of `raftkv gateway --metrics`: `/metrics`, `/livez` and `/readyz`.

It has no login, so it reveals only counts, and one word for why the gateway is not ready.
"""

from __future__ import annotations

import asyncio
from typing import Final

from raftkv.admin.plain_http import Exchange, json_response, request_line, response
from raftkv.gateway.metrics import GATEWAY_METRICS, read_metrics
from raftkv.gateway.server import Gateway
from raftkv.gateway.tls import ListenerTls
from raftkv.observe.prometheus_metrics import CONTENT_TYPE, GroupMetrics, MetricGroup
from raftkv.seams import Observer
from raftkv.transport.fd_limit import Port
from raftkv.transport.listener import SocketListener

# By words of the reason, which may come from a node or from OpenSSL. The first match counts.
_CAUSES: Final = {
    "upgrade": ("upgrade every node", "before release"),
    "tls": ("certificate", "TLS", "has expired"),
    "full": ("max number of clients",),
    "login": ("WRONGPASS", "NOAUTH", "NOPERM"),
    "no_session": ("no session",),
}


def _cause_of(reason: str) -> str:
    found = (cause for cause, words in _CAUSES.items() if any(one in reason for one in words))
    return next(found, "no_leader")


class GatewayPort:
    """Serves one gateway's metrics and probes on `address`."""

    def __init__(
        self, address: str, gateway: Gateway, tls: ListenerTls | None, observer: Observer
    ) -> None:
        self._gateway = gateway
        self._metrics = GroupMetrics(
            MetricGroup("gateway", lambda: read_metrics(gateway, tls), GATEWAY_METRICS)
        )
        self._connections: list[asyncio.Transport] = []
        self._listener = SocketListener(
            address, lambda: Exchange(self._connections, self._respond), observer, port=Port.ADMIN
        )

    async def start(self) -> None:
        """Listen, or raise `OSError`."""
        await self._listener.start()

    def close(self) -> None:
        self._listener.stop()
        for transport in tuple(self._connections):
            transport.abort()

    def _respond(self, request: bytes) -> bytes:
        method, path = request_line(request)
        if method not in (b"GET", b"HEAD"):
            return json_response(method, "501 Not Implemented", {"error": "use GET or HEAD"})
        if path == b"/metrics":
            return response(method, "200 OK", CONTENT_TYPE, self._metrics.text())
        if path == b"/livez":
            return json_response(method, "200 OK", {"live": True})
        if path == b"/readyz":
            if reason := self._gateway.unready_reason:
                body = {"ready": False, "cause": _cause_of(reason)}
                return json_response(method, "503 Service Unavailable", body)
            return json_response(method, "200 OK", {"ready": True})
        return json_response(method, "404 Not Found", {"error": "try /metrics, /livez or /readyz"})
