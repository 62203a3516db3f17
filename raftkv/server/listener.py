"""The listening sockets for clients: accept, drain and close.

`raftkv.node` builds a `ClientListener`, which owns the sockets and the server's only periodic
timer, and passes peer frames on to the service. The event loop retries a failed accept(); such a
failure never closes the listener.

Called only on the event loop thread, except for what it passes to the `DiskWatchdog`.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import secrets
import ssl
from collections.abc import Callable

from raftkv.config.addresses import bound_host
from raftkv.config.schema import Config
from raftkv.seams import Clock, Observer
from raftkv.server.auth.peer_secret_rule import check_stored_users
from raftkv.server.command_table import CommandTable
from raftkv.server.commands.registry import standard_commands
from raftkv.server.diagnostics.long_commands import STOP_WAIT_MS
from raftkv.server.net.connection import ClientConnection, ClientService
from raftkv.server.net.tls_connection import CertifiedConnection, TlsConnection
from raftkv.server.net.trunks import Trunks
from raftkv.server.ports import PeerLinks, Replica, WriteTimes
from raftkv.server.service import Service
from raftkv.server.statistics import ServerStatistics
from raftkv.supervision.accept_backlog import BacklogAcceptor
from raftkv.supervision.disk_watchdog import DiskWatchdog
from raftkv.supervision.urgent_requests import UrgentRequests, UrgentSender
from raftkv.transport.fd_limit import Port
from raftkv.transport.listener import SocketListener
from raftkv.transport.tls_recheck import CertificateRecheck
from raftkv.types import NodeId
from raftkv.types.peer_frames import (
    PEER_CLIENTS,
    PEER_COMMAND,
    PEER_FORWARD,
    PEER_FORWARD_REPLIES,
    PEER_FORWARD_REPLY,
    PEER_FORWARDS,
    PEER_LONG_COMMAND,
    PEER_PASSWORDS,
    PEER_POP_ORIGIN,
    PEER_PUBLISH,
    PEER_RETURN,
    PEER_SUBSCRIPTIONS,
)

TICK_S = 0.05
# Accept backlog, capped by the system's limit (4096 on Linux). With Redis' 511, some of a thousand
# simultaneous clients would have to retry after a second.
_BACKLOG = 4096


class ClientListener:
    """Listens for Redis clients on behalf of one replica.

    Attributes:
        service: State shared by the connections; receives the replica's callbacks.
        encrypted: The TLS listener, if a TLS port is configured.
    """

    def __init__(
        self,
        replica: Replica,
        network: PeerLinks,
        config: Config,
        clock: Clock,
        observer: Observer,
        *,
        table: CommandTable | None = None,
        write_times: WriteTimes | None = None,
        tls: Callable[[], ssl.SSLContext] | None = None,
    ) -> None:
        """Build the service and set `replica.listener`, without opening a socket.

        `table` replaces the standard commands. `tls` returns the SSL context for the next client of
        `listen.client_tls`.
        """
        self.service: ClientService = Service(
            replica=replica,
            network=network,
            config=config,
            clock=clock,
            observer=observer,
            table=table or standard_commands(),
            run_id=secrets.token_hex(20),
            write_times=write_times,
        )
        replica.listener = self.service
        self._server: asyncio.Server | None = None
        self.encrypted: SocketListener | None = None
        self._certificate_recheck: CertificateRecheck | None = None
        if tls is not None:
            self.encrypted = SocketListener(
                config.listen.client_tls,
                lambda: TlsConnection(self.service),
                observer,
                port=Port.CLIENT,
                tls=tls,
            )
            self._certificate_recheck = CertificateRecheck(tls, self._tls_clients)
            self.service.gateway_sessions.trusted_cas = lambda: tls().get_ca_certs(binary_form=True)
        self._trunks = Trunks(self.service, tls)
        self.service.client_services.open_trunk = self._trunks.open
        self._timer: asyncio.TimerHandle | None = None
        self._backlog = BacklogAcceptor(lambda: ClientConnection(self.service))
        self._network = network
        self._abandoned: list[ClientConnection] = []
        self._disk_watchdog = DiskWatchdog(
            patience_ms=self._disk_patience_ms,
            abandon=self._abandon_connections,
            plain=self._plain_descriptors,
            encrypted=lambda: [] if self.encrypted is None else self.encrypted.descriptors,
            observer=observer,
        )

    def forbid_passwords(self) -> None:
        """Keep the cluster from getting a password, because this node has no peer secret.

        Raises:
            ConfigError: It already has one.
        """
        accounts = self.service.accounts
        check_stored_users(accounts.users)
        accounts.may_have_passwords = False

    @property
    def statistics(self) -> ServerStatistics:
        return self.service.statistics

    def counters(self) -> dict[str, int]:
        """Return the server's counters and gauges by name, for /metrics."""
        service = self.service
        return {
            **dataclasses.asdict(service.statistics),
            "connections": len(service.clients),
            "connections_held": len(service.context.holding.pipelines),
            "connections_throttled": len(service.clients.throttle.waiting),
            "held_bytes": service.clients.memory.held_bytes,
            "watches": service.push.watches.count,
            "connections_blocked": len(service.blocked),
            "commands": service.context.table.total_calls,
        }

    @property
    def connection_count(self) -> int:
        """Number of connected clients, excluding those that have already hung up."""
        return len(self.service.clients)

    @property
    def addresses(self) -> list[tuple[str, int]]:
        """The bound addresses of the plain client port."""
        sockets = self._server.sockets if self._server is not None else ()
        return [socket.getsockname()[:2] for socket in sockets]

    async def start(self) -> None:
        """Listen on `listen.client`, if it is set, and start the timer.

        Raises:
            OSError: The address cannot be bound.
        """
        loop = asyncio.get_running_loop()
        service = self.service
        service.flush_queue.call_soon = loop.call_soon
        service.flush_queue.call_later = loop.call_later
        service.peers.long_commands.send_urgent = UrgentSender(STOP_WAIT_MS / 1000).send
        if service.config.listen.client:
            host, _, port = service.config.listen.client.rpartition(":")
            self._server = await loop.create_server(
                lambda: ClientConnection(service), bound_host(host.strip("[]")), int(port),
                backlog=_BACKLOG,
            )  # fmt: skip
            service.info.port = self.addresses[0][1]
        self._timer = loop.call_later(TICK_S, self._tick)
        self._disk_watchdog.start()

    async def start_encrypted(self) -> None:
        """Listen on `listen.client_tls`, if it is set.

        Raises:
            OSError: The address cannot be bound.
        """
        if self.encrypted is not None:
            await self.encrypted.start()

    def _tick(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(TICK_S, self._tick)
        seconds = self.service.clients.seconds
        self._disk_watchdog.loop_ran()
        while self._abandoned:
            self._abandoned.pop().abort()
        self.service.tick()
        self._backlog.accept(self._plain_descriptors())
        if self.service.clients.seconds != seconds:
            self._trunks.second_passed()
            if self._certificate_recheck is not None:
                self._certificate_recheck.second_passed(self.service.clients.seconds)

    def urgent_requests(self) -> list[UrgentRequests]:
        """Return what serves each client port during a long command."""
        ports = [UrgentRequests(Port.CLIENT, self._plain_descriptors, self._backlog.adopt)]
        if (encrypted := self.encrypted) is not None:
            ports.append(
                UrgentRequests(Port.CLIENT, lambda: encrypted.descriptors, encrypted.adopt)
            )
        return ports

    def _plain_descriptors(self) -> list[int]:
        server = self._server
        return [] if server is None else [socket.fileno() for socket in server.sockets or ()]

    def _disk_patience_ms(self) -> int:
        """Return how long clients wait for a disk that blocks the event loop."""
        timing, replica = self.service.config.timing, self.service.replica
        replaced_ms = 2 * timing.election_timeout_ms[1]
        if replica.is_leader and len(replica.configuration.voters) > 1:
            return replaced_ms
        return max(replaced_ms, timing.request_timeout_ms)

    def _abandon_connections(self) -> list[int]:
        """Give up the present clients; return the descriptors of their and the peers' sockets."""
        clients = self.service.clients.all()
        descriptors = [client.abandon() for client in clients]
        self._abandoned.extend(clients)
        return [*self._network.descriptors(), *descriptors]

    def _tls_clients(self) -> list[CertifiedConnection]:
        return [one for one in self.service.clients.all() if isinstance(one, CertifiedConnection)]

    async def drain(self, timeout_s: float) -> None:
        """Stop accepting, finish requests in progress, and abort what is left after `timeout_s`."""
        clients = self.service.clients
        if self._server is not None:
            self._server.close()
        if self.encrypted is not None:
            self.encrypted.stop()
        self.service.drain()
        if clients.by_number:
            clients.emptied = asyncio.Event()
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(clients.emptied.wait(), timeout_s)
        await self.stop()

    async def stop(self) -> None:
        """Close the sockets and every connection at once."""
        self._disk_watchdog.stop()
        if self.encrypted is not None:
            self.encrypted.stop()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            self.service.peers.returns.stop()
        self.service.client_services.hand_back_to_gateways()
        clients = self.service.clients
        # Trunks go last, so that they carry the last frames of their streams.
        for connection in sorted(clients.all(), key=clients.trunks.__contains__):
            connection.abort()
        if self._server is not None:
            self._server.close()
            self._server = None

    # ------------------------------------------------------------ from the peer links

    def received(self, node: NodeId, kind: int, body: bytes | memoryview) -> None:
        """Handle a peer frame for the server. Unknown kinds, from newer versions, are ignored."""
        peers = self.service.peers
        if kind in (PEER_FORWARDS, PEER_FORWARD):
            peers.receiver.received(node, kind, bytes(body))
        elif kind in (PEER_FORWARD_REPLIES, PEER_FORWARD_REPLY, PEER_POP_ORIGIN):
            peers.forwarder.received(node, kind, bytes(body))
        elif kind == PEER_PUBLISH:
            peers.publications.received(node, body)
        elif kind == PEER_SUBSCRIPTIONS:
            peers.remote_subscriptions.received(node, body)
        elif kind == PEER_CLIENTS:
            peers.remote_clients.received(node, body)
        elif kind == PEER_COMMAND:
            peers.remote_calls.received(node, body)
        elif kind == PEER_LONG_COMMAND:
            peers.long_commands.received(node, body)
        elif kind == PEER_RETURN:
            peers.returns.received(node, body)
        elif kind == PEER_PASSWORDS:
            peers.passwords.received(node, body)

    def peer_up(self, node: NodeId, client_tls: str = "", *, is_tls_only: bool = False) -> None:
        """Record a new peer link and the TLS client address that the peer advertised."""
        self.service.leader_tracker.addresses.learn(node, client_tls, is_plain=not is_tls_only)
        self.service.peers.peer_up(node)

    def peer_down(self, node: NodeId) -> None:
        self.service.peers.peer_down(node)
