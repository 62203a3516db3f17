"""Builds a node's admin port: health checks, metrics and the live page."""

from __future__ import annotations

import asyncio
import importlib
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

from raftkv import __version__
from raftkv.admin.recovery_probes import answer_waiting
from raftkv.config.schema import Config
from raftkv.observe.event_log import EventLog
from raftkv.observe.health_watch import MEMORY_METRICS, HealthWatch
from raftkv.observe.latencies import Timings
from raftkv.observe.logs import LogObserver
from raftkv.replica.replica import Replica
from raftkv.resp.busy_probe import Busy
from raftkv.server.admin_auth import AdminLogins
from raftkv.server.listener import ClientListener
from raftkv.server.net.websocket_connection import WebSocketAcceptor
from raftkv.server.statistics import CLIENT_METRICS, by_metric_name
from raftkv.supervision.accept_backlog import waiting_connections
from raftkv.transport.credential_reload import TLS_METRICS, CredentialReloader
from raftkv.transport.fd_limit import Port
from raftkv.transport.listener import SocketListener
from raftkv.transport.mesh import PeerMesh
from raftkv.transport.statistics import PEER_METRICS
from raftkv.types import NodeId
from raftkv.types.peer_frames import PEER_OBSERVE

if TYPE_CHECKING:
    from raftkv.admin.live import Live
    from raftkv.admin.server import AdminServer


class AdminPort:
    """The admin socket, which is bound early, and the server that answers on it later."""

    def __init__(
        self,
        config: Config,
        *,
        replica: Replica,
        mesh: PeerMesh,
        clients: ClientListener,
        credentials: CredentialReloader,
        health: HealthWatch,
        timings: Timings,
        journal: EventLog,
        observer: LogObserver,
        links: Callable[[], Mapping[str, str]],
        is_draining: Callable[[], bool],
        failure: Callable[[], str],
    ) -> None:
        self._config = config
        self._replica = replica
        self._mesh = mesh
        self._clients = clients
        self._credentials = credentials
        self._health = health
        self._timings = timings
        self._journal = journal
        self._observer = observer
        self._links = links
        self._is_draining = is_draining
        self._failure = failure
        self.listener = SocketListener(
            config.listen.admin,
            asyncio.Protocol,
            observer,
            port=Port.ADMIN,
            tls=credentials.context_for("admin"),
        )
        self._server: AdminServer | None = None
        self._live: Live | None = None
        # Each member's latest live page request that arrived before the admin server was ready.
        self._early_page_requests: dict[NodeId, bytes] = {}

    async def build_server(self) -> AdminServer:
        """Build the admin server.

        Its imports take longer than all others together, so a thread loads them while the node is
        already serving. Until then, admin connections wait in the listen backlog.
        """
        loop = asyncio.get_running_loop()
        # Not the loop's default executor: shutting that down starts a thread, which may fail.
        with ThreadPoolExecutor(1, "raftkv-imports") as threads:
            await loop.run_in_executor(threads, importlib.import_module, "raftkv.admin.server")
        from raftkv.admin.console_socket import Channels
        from raftkv.admin.live import Live, NodeViews
        from raftkv.admin.server import AdminServer
        from raftkv.observe.prometheus_metrics import MetricGroup, NodeMetrics

        config, observer = self._config, self._observer
        metrics = NodeMetrics(
            version=__version__,
            status=self._replica.status,
            events=lambda: observer.counts,
            groups=(
                MetricGroup("peer", self._mesh.counters, PEER_METRICS),
                MetricGroup("clients", self._client_counters, CLIENT_METRICS),
                MetricGroup("memory", lambda: self._health.memory_gauges, MEMORY_METRICS),
                MetricGroup("tls", self._tls_counters, TLS_METRICS),
            ),
            timings=self._timings,
            round_trips=self._mesh.round_trips,
        )
        views = NodeViews(
            status=self._replica.status,
            log_tail=self._replica.log.tail,
            links=self._links,
            matches=lambda: self._replica.cluster.corruption_check.matches,
            busy_peers=self._busy_peers,
            numbers=self._clients.counters,
            is_draining=self._is_draining,
            failure=self._failure,
            timings=self._timings,
        )
        authenticator = AdminLogins(self._clients.service)
        self._live = live = Live(
            config=config,
            version=__version__,
            views=views,
            links=self._mesh,
            journal=self._journal,
            observer=observer,
            wall_ms=self._replica.context.clock.wall_ms,
            authenticator=authenticator,
        )
        live.start()
        while self._early_page_requests:
            live.exchange.received(*self._early_page_requests.popitem())
        channels = Channels(
            WebSocketAcceptor(self._clients.service),
            names=live.names,
            pages=lambda: live.exchange.pages,
            observer=observer,
        )
        return AdminServer(
            address=config.listen.admin,
            version=__version__,
            status=self._replica.status,
            metrics=metrics.text,
            is_draining=self._is_draining,
            failure=self._failure,
            observer=observer,
            details=self._details,
            awaited=lambda: self._mesh.awaited,
            tls_outage=self._credentials.outage,
            listener=self.listener,
            pages=live.pages,
            channels=channels,
            authenticator=authenticator,
        )

    async def serve(self, server: AdminServer) -> None:
        """Let the server from `build_server` accept connections."""
        await server.start()
        self._server = server

    def received(self, node: NodeId, kind: int, body: bytes) -> None:
        """Handle a member's frame for the live page."""
        if kind == PEER_OBSERVE:
            if self._live is None:
                self._early_page_requests[node] = body
            else:
                self._live.exchange.received(node, body)
        elif self._live is not None:
            self._live.samples.received(node, body)

    def answer_probes(self) -> None:
        """Answer the probes that wait in the backlog while the event loop is blocked."""
        probes = waiting_connections(self.listener.descriptors)
        answer_waiting(probes, self._credentials.context_for("admin"))

    def show_busy(self, busy: Busy) -> None:
        """Tell the open pages of this node's long command, while it blocks the event loop."""
        if self._live is not None:
            self._live.show_busy(busy)

    def _busy_peers(self) -> Mapping[str, Busy]:
        reports = self._clients.service.peers.long_commands.current()
        return {node: report.busy for node, report in reports.items()}

    def stop_page(self) -> None:
        """Stop updating the live page, which needs the peer links."""
        if self._live is not None:
            self._live.stop()

    async def stop(self) -> None:
        """Close the server and the socket."""
        if self._server is not None:
            await self._server.stop()
        self.listener.stop()

    def _client_counters(self) -> Mapping[str, int]:
        return by_metric_name(self._clients.counters())

    def _tls_counters(self) -> Mapping[str, int]:
        counts = self._credentials.counters()
        if self._clients.encrypted is not None:
            counts["handshakes_failed_total"] = self._clients.encrypted.handshakes_failed_count
        return counts

    def _details(self) -> Mapping[str, object]:
        return {"clients": self._clients.connection_count, "links": self._links()}
