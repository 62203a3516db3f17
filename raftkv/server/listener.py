"""The clients' server sockets: accept, count, drain, close.

`ClientListener` is what the composition root builds. It owns the sockets and the one timer
of the front-end, whose parts the service puts together, and passes on what the peer links
bring. Failures of accept() are the event loop's to retry; they never close the listener.

Called only on the thread that owns the state.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import secrets
import ssl
from collections.abc import Callable

from raftkv.config.schema import Config
from raftkv.seams import PEER_PUBLISH, Clock, Observer
from raftkv.server.command_table import CommandTable
from raftkv.server.commands.registry import standard_commands
from raftkv.server.net.connection import ClientConnection, ClientService
from raftkv.server.net.tls_connection import EncryptedConnection
from raftkv.server.net.tls_recheck import Recertified
from raftkv.server.ports import PeerLinks, Replica, WriteTimes
from raftkv.server.service import Service
from raftkv.server.statistics import Statistics
from raftkv.transport.listener import Listener
from raftkv.types import NodeId

TICK_S = 0.05
# Connections that may wait to be accepted, where the system's limit allows (Linux: 4096).
# With Redis' 511, of a thousand clients that come at once some try again after a second.
_BACKLOG = 4096


class ClientListener:
    """Listens for Redis clients on behalf of one replica.

    Attributes:
        service: What the connections share; the replica reports to it.
        encrypted: Takes the clients with TLS, where there is a port for them.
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
        """Put the front-end together and set `replica.listener`; opens nothing yet.

        Args:
            replica: For the service.
            network: For the service.
            config: For the service.
            clock: For the service.
            observer: For the service, and for failures of accept().
            table: Other commands than the standard ones.
            write_times: For the service.
            tls: Returns the context for the next client of `listen.client_tls`.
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
        self.encrypted: Listener | None = None
        self._recertified: Recertified | None = None
        if tls is not None:
            self.encrypted = Listener(
                config.listen.client_tls,
                lambda: EncryptedConnection(self.service),
                observer,
                failure_event="client_accept_failed",
                tls=tls,
            )
            self._recertified = Recertified(tls, self._encrypted_clients)
        self._timer: asyncio.TimerHandle | None = None

    @property
    def statistics(self) -> Statistics:
        """Counters since the start."""
        return self.service.statistics

    def counters(self) -> dict[str, int]:
        """Counters and gauges of the front-end by name, for /metrics."""
        service = self.service
        return {
            **dataclasses.asdict(service.statistics),
            "connections": len(service.clients),
            "connections_held": len(service.holding.streams),
            "held_bytes": service.clients.memory.held_bytes,
            "watches": service.watches.count,
            "connections_blocked": len(service.blocked),
            "commands": sum(spec.total_calls for spec in service.table.all()),
        }

    @property
    def connection_count(self) -> int:
        """How many clients are connected, not counting those who have left."""
        return len(self.service.clients)

    @property
    def addresses(self) -> list[tuple[str, int]]:
        """Addresses that are listened on."""
        sockets = self._server.sockets if self._server is not None else ()
        return [socket.getsockname()[:2] for socket in sockets]

    async def start(self) -> None:
        """Listen on `listen.client`, unless there is none.

        Raises:
            OSError: The address cannot be bound.
        """
        loop = asyncio.get_running_loop()
        service = self.service
        service.agenda.call_soon = loop.call_soon
        service.agenda.call_later = loop.call_later
        if service.config.listen.client:
            host, _, port = service.config.listen.client.rpartition(":")
            self._server = await loop.create_server(
                lambda: ClientConnection(service), host.strip("[]") or None, int(port),
                backlog=_BACKLOG,
            )  # fmt: skip
            service.info.port = self.addresses[0][1]
        self._timer = loop.call_later(TICK_S, self._tick)

    async def start_encrypted(self) -> None:
        """Listen on `listen.client_tls`, unless there is none.

        Raises:
            OSError: The address cannot be bound.
        """
        if self.encrypted is not None:
            await self.encrypted.start()

    def _tick(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(TICK_S, self._tick)
        seconds = self.service.clients.seconds
        self.service.tick()
        if self._recertified is not None and self.service.clients.seconds != seconds:
            self._recertified.second_passed(self.service.clients.seconds)

    def _encrypted_clients(self) -> list[EncryptedConnection]:
        return [one for one in self.service.clients.all() if isinstance(one, EncryptedConnection)]

    async def drain(self, timeout_s: float) -> None:
        """Take no new work, answer what is on its way, close every client.

        Args:
            timeout_s: Seconds after which connections are cut off.
        """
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
        if self.encrypted is not None:
            self.encrypted.stop()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        for connection in self.service.clients.all():
            connection.abort()
        if self._server is not None:
            self._server.close()
            self._server = None

    # ------------------------------------------------------------ from the peer links

    def received(self, node: NodeId, kind: int, body: bytes | memoryview) -> None:
        """Take a frame of a kind that is the server's; others are of a later version."""
        if kind == PEER_PUBLISH:
            self.service.publications.received(node, body)
            return
        self.service.forwarder.received(node, kind, body)

    def peer_up(self, node: NodeId, client_tls: str = "", *, is_tls_only: bool = False) -> None:
        """A link was established; the node has said where its clients connect with TLS."""
        self.service.situation.addresses.learn(node, client_tls, is_plain=not is_tls_only)
        self.service.peer_up(node)

    def peer_down(self, node: NodeId) -> None:
        """A link was lost."""
        self.service.peer_down(node)
