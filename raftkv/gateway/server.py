"""The gateway: accepts connections, and hands them to the package `resume` or relays them.

A plain gateway relays each connection to one node, preferably the leader. It keeps no state and
parses no request, so logins and TLS pass through. A connection closes with its node: on another it
would lack its login, database and watched keys.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import logging
import os
import socket
import ssl
import stat
from collections.abc import Callable, Sequence
from typing import Final, Self

from raftkv.client.protocol import Login, encode_text, parse_addresses, split_address
from raftkv.client.tls import Tls
from raftkv.config.addresses import bound_host, is_loopback
from raftkv.config.defaults import READ_AHEAD_BYTES_MAX
from raftkv.gateway import previous_release
from raftkv.gateway.activation import address_of
from raftkv.gateway.discovery import Discovery, WatchedNode
from raftkv.gateway.handover import Handover
from raftkv.gateway.login_check import login_problem
from raftkv.gateway.probe import CONNECT_S
from raftkv.gateway.redis_route import RedisRoute
from raftkv.gateway.relay import ClientEnd, NodeEnd
from raftkv.gateway.resume.client import ResumedClient
from raftkv.gateway.resume.linker import Linker
from raftkv.gateway.resume.resumer import Resumer
from raftkv.gateway.statistics import Counters, Statistics
from raftkv.transport.fd_limit import Port
from raftkv.transport.listener import SocketListener
from raftkv.types.cluster_ids import parse_cluster_id
from raftkv.types.move_routes import TO_CLUSTER
from raftkv.types.protected_mode import DENIED

HOLD_S_DEFAULT: Final = 10.0
HOLD_S_RESUMING: Final = 30.0
CLIENTS_MAX_DEFAULT: Final = 10_000
_BACKLOG: Final = 1024
_RETRY_S: Final = 0.05
# With passed sockets: how long a gateway that stops goes on serving those that it has accepted.
_HANDOVER_S: Final = 0.5

_log = logging.getLogger("raftkv.gateway")


class LoggingObserver:
    """Logs the failures that code shared with the nodes reports; implements `seams.Observer`."""

    def event(self, name: str, /, **fields: object) -> None:
        _log.warning("%s %s", name, " ".join(f"{key}={value}" for key, value in fields.items()))


class Gateway:
    """A TCP forwarder in front of a cluster; use it with `async with`, or `start` and `close`.

    Args:
        nodes: `host:port` of one or more nodes. The other members are discovered.
        listen: `host:port`, where port 0 picks a free one, or the path of a Unix socket, which must
            contain a slash.
        login: The gateway's own credentials. Clients log in by themselves.
        tls: Its TLS settings, if `nodes` are TLS ports. Without `resume`, clients then use TLS too.
        cluster_id: Relay only to nodes of this cluster.
        hold_s: How long a new connection waits if no node can take it, or with `resume`, a request.
        clients_max: Further connections are refused.
        resume: Keep connections across failovers, and execute each request exactly once.
        listen_tls: With `resume`, returns the TLS context for the next client.
        read_ahead_bytes_max: With `resume`, the requests kept for a client that reads no replies.
        sockets: Listening sockets to use in place of `listen`. Their owner keeps them open.
        owns_sockets: They have no other owner, so their paths are removed in the end.
        redis: `host:port` and TLS settings of the other side of a live move.

    Attributes:
        address: Where the gateway listens; after `start`, with the actual port.
        owns_sockets: Nobody else holds its listening sockets.
        is_exposed: Other machines can connect to it.
        listener_problem: Returns why clients would reject its certificate, or "".

    Raises:
        ValueError: An address or the cluster id is invalid, or `listen_tls` cannot be used.
    """

    def __init__(
        self,
        nodes: str | Sequence[str],
        listen: str = "127.0.0.1:0",
        *,
        login: Login | None = None,
        tls: Tls | None = None,
        cluster_id: str | None = None,
        hold_s: float | None = None,
        clients_max: int = CLIENTS_MAX_DEFAULT,
        resume: bool = False,
        listen_tls: Callable[[], ssl.SSLContext] | None = None,
        read_ahead_bytes_max: int = READ_AHEAD_BYTES_MAX,
        sockets: Sequence[socket.socket] = (),
        owns_sockets: bool = False,
        redis: tuple[str, Tls | None] | None = None,
    ) -> None:
        addresses = self._nodes = parse_addresses(nodes)
        own = [*map(address_of, sockets)] or [listen]
        if taken := set(own).intersection(addresses):
            raise ValueError(f"the gateway cannot listen on {min(taken)}, the address of a node")
        if redis and redis[0] in own:
            raise ValueError(f"the gateway cannot listen on {redis[0]}, the address of Redis")
        self.address, self._sockets = own[0], sockets
        self.owns_sockets = owns_sockets or not sockets
        self._host_port = _parse_listen(self.address)
        ports = [*filter(_parse_listen, own)]
        self.is_exposed = not all(is_loopback(_with_port(one, 1)) for one in ports)
        self.listener_problem: Callable[[], str] = str
        pin = None if cluster_id is None else parse_cluster_id(cluster_id)
        self._discovery = Discovery(
            addresses, login, tls, pin=pin, is_exposed=self.is_exposed, needs_proxying=not resume
        )
        if listen_tls is not None and (not resume or ports != own):
            raise ValueError("only a resuming gateway on a TCP port can have its own certificate")
        if hold_s is None:
            hold_s = HOLD_S_RESUMING if resume else HOLD_S_DEFAULT
        self._is_tls = (listen_tls if resume else tls) is not None
        self._listen_tls = listen_tls
        self._counters = Counters()
        self._resumer: Resumer | None = None
        if resume:
            self._resumer = Resumer(
                self._discovery,
                Linker(login, tls, self._discovery.clock, hold_s),
                self._counters,
                listen_tls=listen_tls,
                hold_s=hold_s,
                clients_max=clients_max,
                read_ahead_bytes_max=read_ahead_bytes_max,
            )
        self._hold_s = hold_s
        self._clients_max = clients_max
        self._clients: set[ClientEnd] = set()
        self._waiting: dict[ClientEnd, asyncio.Task[None]] = {}
        self._server: asyncio.Server | SocketListener | None = None
        self._last_refusal = ""
        self._discovery.on_protected = self._close_outsiders
        self._redis = redis and RedisRoute(*redis, self._discovery, passes_tls=not resume)
        self._following: asyncio.Task[None] | None = None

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

    @property
    def unready_reason(self) -> str:
        """Why a client that connects now would not be served as promised; otherwise empty."""
        if self._redis and self._redis.route != TO_CLUSTER:
            return self._redis.problem or self.listener_problem()
        if self.leader is None:
            return self._discovery.problems() or "no leader elected"
        if self._resumer is None:
            return ""
        return self.listener_problem() or self._resumer.unready_reason

    @property
    def login(self) -> Login | None:
        return self._discovery.login

    @property
    def served_cluster(self) -> str:
        """What the next process needs for `stay_with`."""
        return str(self._discovery.served)

    def stay_with(self, served_cluster: str) -> None:
        """Serve only the cluster of the previous process, or a later restore, unless pinned."""
        self._discovery.inherit(served_cluster)

    async def change_login(self, login: Login) -> str:
        """Use these credentials from now on if a node accepts them; otherwise return why not."""
        refusal = await self._discovery.change_login(login)
        if self._resumer is not None and not refusal:
            self._resumer.linker.login = login
            self._resumer.link_check.check_soon()
        return refusal

    async def reaches_leader(self) -> bool:
        """Whether there is a leader that still answers."""
        return await self._discovery.reaches_leader()

    async def try_login(self, *, has_leader: bool) -> str:
        """Before `start`, return why this gateway should not replace one that runs, or "".

        Args:
            has_leader: Whether that one reaches a leader.
        """
        resume = self._resumer is not None
        if not (has_leader or resume):
            return ""
        probes = map(self._discovery.probe_of, self._nodes)
        return await login_problem(probes, resume=resume, has_leader=has_leader)

    def statistics(self) -> Statistics:
        counters, resumer = self._counters, self._resumer
        clients = () if resumer is None else resumer.clients
        relayed = sum(client.is_relayed for client in clients)
        return Statistics(
            resumable=len(clients) - relayed,
            relayed=relayed + len(self._clients.difference(self._waiting)),
            waiting=len(self._waiting) + sum(client.is_stalled for client in clients),
            sessions=0 if resumer is None else len(resumer.watch.pool),
            pending_returns=0 if resumer is None else len(resumer.watch.pool.to_return),
            buffer_bytes=sum(client.held_bytes() for client in clients),
            accepted_total=counters.accepted,
            resumed_total=counters.resumed,
            subscribers_resumed_total=counters.subscribers_resumed,
            subscribers_closed_total=counters.subscribers_closed,
            returned_total=0 if resumer is None else resumer.watch.pool.returned_count,
            unprotected_total=counters.unprotected,
            confirmed_total=resumer.linker.trunks.confirmer.confirmed_count if resumer else 0,
            relayed_total=dict(counters.relayed),
            closed_total=dict(counters.closed),
        )

    async def start(self, inherited: Callable[[], Handover] = Handover) -> None:
        """Listen and begin discovery. The nodes need not be running yet.

        Args:
            inherited: Returns the clients of the previous process, once the gateway listens.

        Raises:
            OSError: The address is in use or cannot be bound.
        """
        loop = asyncio.get_running_loop()

        def accept() -> asyncio.Protocol:
            if self._resumer is not None and not (self._redis and self._redis.route != TO_CLUSTER):
                return ResumedClient(self._resumer)
            return ClientEnd(self._opened, self._closed)

        if self._host_port is None and not self._sockets:
            # asyncio would remove the path with its server, although the socket may live on.
            self._sockets = [_bind_path(self.address)]
        if self._sockets or self._listen_tls is not None:
            listener = SocketListener(
                self.address, accept, LoggingObserver(), port=Port.CLIENT, tls=self._listen_tls
            )
            listener.use(self._sockets)
            await listener.start()
            self._server = listener
            if not self._sockets:
                self.address = _with_port(self.address, listener.addresses[0][1])
        else:
            assert self._host_port is not None
            host, port = self._host_port
            self._server = await loop.create_server(
                accept, bound_host(host), port, backlog=_BACKLOG
            )
            port = self._server.sockets[0].getsockname()[1]
            self.address = _with_port(self.address, port)
        self._discovery.start()
        if self._resumer is not None:
            self._resumer.start()
        if self._redis:
            self._redis.on_leaving = self._leave_cluster
            self._redis.on_draining = self._drain
            self._following = asyncio.create_task(self._redis.run())
        await self._take_over(inherited())

    async def _take_over(self, handover: Handover) -> None:
        has_clients = self._adopt_clients(handover)
        if self._resumer is not None:
            self._resumer.take_over_returns(handover.returns)
            if has_clients:
                await self._resumer.take_over(handover.clients)

    def _adopt_clients(self, handover: Handover) -> bool:
        """Return whether there are clients to serve; close them if that must not happen."""
        if not handover.clients:
            return False
        states = [saved for _, saved in handover.clients]
        served = states[0].served
        if previous_release.saves_no_served_cluster(served):
            served = next(filter(None, (one.cluster_id for one in states)), "")
        self.stay_with(served)
        # They must not get around what would now keep them out.
        is_moved = not set(handover.addresses) <= set(self._bound_addresses())
        if self._resumer is None or self._listen_tls is not None or is_moved:
            _log.warning("closing the clients of the previous process: it listened differently")
            handover.close()
            return False
        _log.info("taking over %d clients", len(handover.clients))
        return True

    def copy_sockets(self) -> list[socket.socket]:
        """Return copies of the listening sockets, which keep them open after `close`."""
        server = self._server
        if isinstance(server, SocketListener):
            descriptors = server.descriptors
        else:
            descriptors = [one.fileno() for one in server.sockets] if server else []
        return [socket.socket(fileno=os.dup(one)) for one in descriptors]

    def _bound_addresses(self) -> list[str]:
        with contextlib.ExitStack() as copies:
            return [address_of(copies.enter_context(one)) for one in self.copy_sockets()]

    async def close(self) -> None:
        """Stop listening and close every connection."""
        was_open = self._server is not None
        await self.hand_over(keeps_clients=False, keeps_listening=not self.owns_sockets)
        if was_open:
            self.remove_path()

    def remove_path(self) -> None:
        """Remove its Unix socket from the file system, unless that has another owner."""
        if self._host_port is None and self.owns_sockets:
            with contextlib.suppress(FileNotFoundError):
                os.unlink(self.address)

    async def hand_over(
        self, *, keeps_clients: bool, keeps_listening: bool, has_successor: bool = False
    ) -> Handover:
        """Stop serving, and close the connections that no other process is to continue.

        Args:
            keeps_clients: Return those that another can continue.
            keeps_listening: Somebody holds the listening sockets, so no connection need fail.
            has_successor: Another process may undo the pops that no leader has undone yet.
        """
        server = self._server
        if server is None:
            return Handover()
        handover = Handover(self._bound_addresses() if keeps_clients else [])
        listener = server if isinstance(server, SocketListener) else None
        (server.stop_accepting if isinstance(server, SocketListener) else server.close)()
        if keeps_listening or keeps_clients:
            await self._serve_latest(listener, keeps_clients=keeps_clients)
        self._server = None
        if listener is not None:
            listener.stop()
        for client in tuple(self._clients):
            client.abort()
        for task in self._waiting.values():
            task.cancel()
        await asyncio.gather(*self._waiting.values(), return_exceptions=True)
        if self._following is not None:
            self._following.cancel()
            await asyncio.gather(self._following, return_exceptions=True)
        if self._resumer is not None:
            handover.clients = await self._resumer.close(
                hands_over=keeps_clients, has_successor=has_successor
            )
            handover.returns = self._resumer.unreturned
            for _, saved in handover.clients[:1]:
                saved.served = self.served_cluster
        await self._discovery.close()
        await asyncio.sleep(0)  # Aborted transports close their sockets in the next iteration.
        return handover

    async def _serve_latest(self, listener: SocketListener | None, *, keeps_clients: bool) -> None:
        """Give the connections that must close a moment, because they may have just arrived."""

        def has_some() -> bool:
            if self._resumer is None:
                return bool(self._clients)
            return not all(
                keeps_clients and one.can_be_handed_over for one in self._resumer.clients
            )

        await asyncio.sleep(0)  # An accepted socket reaches its protocol in the next iteration.
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_HANDOVER_S):
                while has_some() or (listener is not None and listener.has_pending):
                    await asyncio.sleep(_RETRY_S)

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def _opened(self, client: ClientEnd) -> None:
        if self._server is None:
            client.abort()
        elif len(self._clients) >= self._clients_max:
            self._refuse(client, "clients_max", "ERR max number of clients reached")
        else:
            self._counters.accepted += 1
            self._clients.add(client)
            task = self._waiting[client] = asyncio.create_task(self._place(client))
            task.add_done_callback(lambda _: self._waiting.pop(client))

    def _closed(self, client: ClientEnd) -> None:
        self._clients.discard(client)
        self._discovery.release(client)
        if self._redis:
            self._redis.clients.discard(client)
        if client in self._waiting:
            self._waiting[client].cancel()

    def _drain(self, is_wanted: bool) -> None:
        for relayed in self._clients:
            relayed.ends_at_pop = is_wanted
        for client in tuple(self._resumer.clients) if self._resumer else ():
            client.end_at_pop(is_wanted=is_wanted)

    def _leave_cluster(self) -> None:
        """Close the cluster's clients, because a move gives their keys to Redis."""
        assert self._redis is not None
        for relayed in self._clients.difference(self._waiting, self._redis.clients):
            relayed.part_from_node()
        for client in tuple(self._resumer.clients) if self._resumer else ():
            client.send_away()

    async def _place(self, client: ClientEnd) -> None:
        if self._redis:
            try:
                async with asyncio.timeout(self._hold_s):
                    if error := await self._redis.place(client):
                        self._refuse(client, "refused", error)
            except TimeoutError:
                why = self._redis.problem or "the gateway cannot connect to Redis"
                self._refuse(client, "no_leader", f"CLUSTERDOWN {why}")
        if client.is_waiting and self._resumer is not None:
            self._counters.accepted -= 1
            self._clients.discard(client)
            client.pass_to(ResumedClient(self._resumer))
        elif client.is_waiting:
            await self._join_to_node(client)

    async def _join_to_node(self, client: ClientEnd) -> None:
        """Connect a client to a node; try another only if none of its data has been forwarded."""
        loop, failure = asyncio.get_running_loop(), ""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._hold_s):
                while client.is_waiting:
                    node, report = await self._discovery.next_node()
                    if client.is_outside and report.is_protected:
                        self._refuse(client, "refused", DENIED)
                        return
                    try:
                        async with asyncio.timeout(CONNECT_S):
                            await loop.create_connection(lambda: NodeEnd(client), *report.endpoint)
                    except OSError as error:
                        failure = f"{node.address}: {error.strerror or 'no answer in time'}"
                        await asyncio.sleep(_RETRY_S)
                    else:
                        self._last_refusal = ""
                        self._counters.relayed["plain"] += 1
                        if client in self._clients:
                            node.clients.add(client)
        if client.is_waiting:
            why = self._discovery.problems() or failure or "no leader elected"
            self._refuse(
                client, "no_leader", f"CLUSTERDOWN the gateway found no node to connect to ({why})"
            )

    def _close_outsiders(self, node: WatchedNode) -> None:
        """Close the relayed clients from other machines, which look local to the node."""
        for client in [one for one in self._clients if one.is_outside and one in node.clients]:
            client.abort()

    def _refuse(self, client: ClientEnd, reason: str, error: str) -> None:
        self._counters.closed[reason] += 1
        if error != self._last_refusal:
            _log.warning("refusing connections: %s", error)
            self._last_refusal = error
        # A TLS client could not read the error.
        is_unreadable = self._is_tls and self._resumer is None
        client.refuse(b"" if is_unreadable else encode_text(f"-{' '.join(error.split())}\r\n"))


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


def _bind_path(path: str) -> socket.socket:
    """Listen on a Unix socket, in place of one on which no process listens any more."""
    with socket.socket(socket.AF_UNIX) as attempt:
        attempt.setblocking(False)
        if attempt.connect_ex(path) in (0, errno.EAGAIN):
            raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
    with contextlib.suppress(FileNotFoundError):
        if stat.S_ISSOCK(os.stat(path).st_mode):
            os.unlink(path)
    return socket.create_server(path, family=socket.AF_UNIX, backlog=_BACKLOG)
