"""The gateway: accepts connections and relays each to one node, preferably the leader.

It keeps no state and parses no request, so logins and TLS pass through. A connection stays with its
node and closes with it: on another node it would lack its login, database and watched keys.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import logging
import os
import socket
from collections.abc import Sequence
from typing import Final, Self

from raftkv.client.protocol import Login, encode_text, parse_addresses, split_address
from raftkv.client.tls import Tls
from raftkv.cluster_ids import parse_cluster_id
from raftkv.config.value_types import is_loopback
from raftkv.gateway.discovery import Discovery
from raftkv.gateway.probe import CONNECT_S
from raftkv.gateway.relay import ClientEnd, NodeEnd

HOLD_S_DEFAULT: Final = 10.0
CLIENTS_MAX_DEFAULT: Final = 10_000
_BACKLOG: Final = 1024
_RETRY_S: Final = 0.05

_log = logging.getLogger("raftkv.gateway")


class Gateway:
    """A TCP forwarder in front of a cluster; use it with `async with`, or `start` and `close`.

    Args:
        nodes: `host:port` of one or more nodes. The other members are discovered.
        listen: `host:port`, where port 0 picks a free one, or the path of a Unix socket, which must
            contain a slash.
        login: Credentials for discovery. Clients log in by themselves.
        tls: TLS settings for discovery, if `nodes` are TLS ports. Clients then use TLS too.
        cluster_id: Relay only to nodes of this cluster.
        hold_s: How long a new connection waits if no node can take it.
        clients_max: Further connections are refused.

    Attributes:
        address: Where the gateway listens; after `start`, with the actual port.

    Raises:
        ValueError: An address or the cluster id is invalid.
    """

    def __init__(
        self,
        nodes: str | Sequence[str],
        listen: str = "127.0.0.1:0",
        *,
        login: Login | None = None,
        tls: Tls | None = None,
        cluster_id: str | None = None,
        hold_s: float = HOLD_S_DEFAULT,
        clients_max: int = CLIENTS_MAX_DEFAULT,
    ) -> None:
        addresses = parse_addresses(nodes)
        if listen in addresses:
            raise ValueError(f"the gateway cannot listen on {listen}, the address of a node")
        self.address = listen
        self._host_port = _parse_listen(listen)
        is_exposed = self._host_port is not None and not is_loopback(_with_port(listen, 1))
        pin = None if cluster_id is None else parse_cluster_id(cluster_id)
        self._discovery = Discovery(addresses, login, tls, pin=pin, is_exposed=is_exposed)
        self._is_tls = tls is not None
        self._hold_s = hold_s
        self._clients_max = clients_max
        self._clients: set[ClientEnd] = set()
        self._waiting: dict[ClientEnd, asyncio.Task[None]] = {}
        self._server: asyncio.Server | None = None
        self._last_refusal = ""

    @property
    def url(self) -> str:
        """The URL for Redis clients, without credentials."""
        if self._host_port is None:
            return f"unix://{os.path.abspath(self.address)}"
        return f"{'rediss' if self._is_tls else 'redis'}://{self.address}"

    @property
    def leader(self) -> str | None:
        """The leader's address, or None while the gateway reaches no leader."""
        return self._discovery.leader

    async def start(self) -> None:
        """Listen and begin discovery. The nodes need not be running yet.

        Raises:
            OSError: The address is in use or cannot be bound.
        """
        loop = asyncio.get_running_loop()

        def accept() -> ClientEnd:
            return ClientEnd(self._opened, self._closed)

        if self._host_port is None:
            _require_unused(self.address)
            self._server = await loop.create_unix_server(accept, self.address, backlog=_BACKLOG)
        else:
            self._server = await loop.create_server(accept, *self._host_port, backlog=_BACKLOG)
            port = self._server.sockets[0].getsockname()[1]
            self.address = _with_port(self.address, port)
        self._discovery.start()

    async def close(self) -> None:
        """Stop listening and close every connection."""
        server, self._server = self._server, None
        if server is None:
            return
        server.close()
        if self._host_port is None:
            with contextlib.suppress(FileNotFoundError):
                os.unlink(self.address)
        for client in tuple(self._clients):
            client.abort()
        for task in self._waiting.values():
            task.cancel()
        await asyncio.gather(*self._waiting.values(), return_exceptions=True)
        await self._discovery.close()
        await asyncio.sleep(0)  # Aborted transports close their sockets in the next iteration.

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def _opened(self, client: ClientEnd) -> None:
        if self._server is None:
            client.abort()
        elif len(self._clients) >= self._clients_max:
            self._refuse(client, "ERR max number of clients reached")
        else:
            self._clients.add(client)
            task = self._waiting[client] = asyncio.create_task(self._place(client))
            task.add_done_callback(lambda _: self._waiting.pop(client))

    def _closed(self, client: ClientEnd) -> None:
        self._clients.discard(client)
        self._discovery.release(client)
        if client in self._waiting:
            self._waiting[client].cancel()

    async def _place(self, client: ClientEnd) -> None:
        """Connect a client to a node; try another only if none of its data has been forwarded."""
        loop, failure = asyncio.get_running_loop(), ""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._hold_s):
                while client.is_waiting:
                    node, report = await self._discovery.next_node()
                    try:
                        async with asyncio.timeout(CONNECT_S):
                            await loop.create_connection(lambda: NodeEnd(client), *report.endpoint)
                    except OSError as error:
                        failure = f"{node.address}: {error.strerror or 'no answer in time'}"
                        await asyncio.sleep(_RETRY_S)
                    else:
                        self._last_refusal = ""
                        if client in self._clients:
                            node.clients.add(client)
        if client.is_waiting:
            why = self._discovery.problems() or failure or "no leader elected"
            self._refuse(client, f"CLUSTERDOWN the gateway found no node to connect to ({why})")

    def _refuse(self, client: ClientEnd, error: str) -> None:
        if error != self._last_refusal:
            _log.warning("refusing connections: %s", error)
            self._last_refusal = error
        # A TLS client could not read the error.
        client.refuse(b"" if self._is_tls else encode_text(f"-{' '.join(error.split())}\r\n"))


def _with_port(address: str, port: int) -> str:
    return f"{address.rpartition(':')[0]}:{port}"


def _parse_listen(listen: str) -> tuple[str, int] | None:
    """Return the host and port, or None for a Unix socket."""
    if "/" in listen and "://" not in listen:
        return None
    with contextlib.suppress(ValueError):
        if "://" not in listen:
            if listen.endswith(":0"):
                return split_address(_with_port(listen, 1))[0], 0
            return split_address(listen)
    raise ValueError(f"the listen address must be host:port or a path with a slash, got {listen!r}")


def _require_unused(path: str) -> None:
    """Raise if a process listens on a Unix socket, which asyncio would silently replace."""
    with socket.socket(socket.AF_UNIX) as attempt:
        attempt.setblocking(False)
        if attempt.connect_ex(path) in (0, errno.EAGAIN):
            raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
