"""Decides whether a new client goes to the Redis of a live move, or to the cluster.

A fenced Redis still serves stale reads, so the gateway must know of a switch even if it cannot
reach the cluster. It therefore keeps a *sentry*: a connection to Redis that was open before the
cluster last named Redis as the route. A switch closes every client of Redis before it is
committed, so none has happened as long as the sentry answers.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable
from typing import Final

from raftkv.client.protocol import split_address, unreachable
from raftkv.client.tls import Tls
from raftkv.errors import ProtocolError
from raftkv.gateway.discovery import Discovery
from raftkv.gateway.probe import CONNECT_S, REPLY_S, Probe
from raftkv.gateway.relay import ClientEnd, NodeEnd
from raftkv.types.move_routes import DRAIN_S, HOLD, ROUTE_POLL_S, TO_CLUSTER, TO_REDIS, routes_in

# The longest wait for the route, and the time between two pings, which keep the sentry open.
_ASK_S: Final = 1.0
# After this long, a switch that has not closed the sentry has probably lost its mover.
_SWITCH_S: Final = 2.5
_OPEN_REDIS: Final = "DENIED Redis requires no password, so the gateway relays only its own machine"

_log = logging.getLogger("raftkv.gateway")


class _Sentry:
    """An idle connection to Redis, which needs no login.

    Attributes:
        is_open_to_all: Redis has answered without a login.
    """

    def __init__(self, streams: tuple[asyncio.StreamReader, asyncio.StreamWriter]) -> None:
        self._reader, self._writer = streams
        self._turn = asyncio.Lock()
        self.is_open_to_all = False

    def close(self) -> None:
        self._writer.transport.abort()

    @property
    def is_closed(self) -> bool:
        return self._reader.at_eof() or self._writer.is_closing()

    async def answers(self) -> bool:
        # A reply that is left unread would pass for the next one.
        return await asyncio.shield(self._ping())

    async def _ping(self) -> bool:
        async with self._turn:
            reply = b""
            with contextlib.suppress(OSError, ValueError):
                async with asyncio.timeout(REPLY_S):
                    if not self.is_closed:
                        self._writer.write(b"PING\r\n")
                        reply = await self._reader.readline()
            if not reply:
                self.close()
            self.is_open_to_all = not reply.startswith(b"-NOAUTH")
            return bool(reply)


class RedisRoute:
    """The route of a move from or to the Redis at `place`.

    Args:
        tls: The settings for Redis, if it has TLS.
        passes_tls: The clients make their own TLS handshake with Redis.

    Attributes:
        route: As the cluster last named it; empty if it is unknown.
        clients: Those that are relayed to Redis.
        on_draining: Told whether a switch is under way, so that no worker should get a job.
        on_leaving: Called repeatedly while the cluster must serve no client.
    """

    def __init__(
        self, place: str, tls: Tls | None, discovery: Discovery, *, passes_tls: bool
    ) -> None:
        self._place, self._tls, self._passes_tls = place, tls, passes_tls
        self._discovery = discovery
        self.route = b""
        self.clients: set[ClientEnd] = set()
        self.on_leaving: Callable[[], None] = lambda: None
        self.on_draining: Callable[[bool], None] = lambda _is_wanted: None
        self._is_draining = False
        self._sentry: _Sentry | None = None
        self._probe: Probe | None = None
        self._is_cluster_open = False
        self._since_s = 0.0
        self._changed = asyncio.Event()
        self._problem = self._logged = ""

    @property
    def problem(self) -> str:
        """Why a new client would have to wait; empty if it would go to one side."""
        if self.route == TO_CLUSTER or self._may_relay():
            return ""
        if self.route == HOLD:
            return "a move is switching; if its command has stopped, repeat that command"
        return self._problem or "the gateway cannot ask the cluster which side of the move serves"

    def _holds_for(self, seconds: float) -> bool:
        return self.route == HOLD and self._discovery.clock.now_s() > self._since_s + seconds

    def _may_relay(self) -> bool:
        is_wanted = self.route == TO_REDIS or self._holds_for(_SWITCH_S)
        return is_wanted and self._sentry is not None and not self._sentry.is_closed

    async def run(self) -> None:
        """Follow the route, until this is cancelled."""
        pinging = asyncio.create_task(self._keep_pinging())
        try:
            while True:
                await self._look()
                changed, self._changed = self._changed, asyncio.Event()
                changed.set()
                await asyncio.sleep(ROUTE_POLL_S)
        finally:
            pinging.cancel()
            for one in (self._sentry, self._probe):
                if one is not None:
                    one.close()

    async def _keep_pinging(self) -> None:
        while True:
            await asyncio.sleep(_ASK_S)
            if self._sentry is not None:
                await self._sentry.answers()

    async def _look(self) -> None:
        await self._ask()
        if self._is_draining != (self.route == HOLD and not self._may_relay()):
            self._is_draining = not self._is_draining
            self.on_draining(self._is_draining)
        if self.route == TO_REDIS or self._holds_for(DRAIN_S):
            self.on_leaving()
        if self.route == TO_REDIS and not self._may_relay() and (sentry := await self._post()):
            try:
                if await self._ask() and self.route == TO_REDIS:
                    self._sentry = sentry
            finally:
                if self._sentry is not sentry:
                    sentry.close()
        if self.route == TO_CLUSTER and self._sentry is not None:
            self._sentry.close()
            for client in tuple(self.clients):
                client.part_from_node()
            self.clients.clear()
            self._sentry = None

    async def _ask(self) -> bool:
        """Read the route from the leader; return whether that has worked."""
        leader = self._discovery.leader
        if leader is None:
            return False
        probe = self._probe
        try:
            async with asyncio.timeout(_ASK_S if probe else REPLY_S):
                if probe is None or probe.address != leader:
                    self._drop_probe()
                    probe = self._probe = self._discovery.probe_of(leader)
                    probe.is_exposed = True
                    report = await probe.ask()
                    self._is_cluster_open = report.is_open and not report.is_protected
                (reply,) = await probe.exchange([(b"RAFT", b"MOVEROUTE")])
        except (OSError, ProtocolError, UnicodeError) as error:
            reply = ConnectionError(unreachable(leader, error))
        if isinstance(reply, Exception):
            self._drop_probe()
            self._problem = f"the gateway cannot ask which side of the move serves: {reply}"
            return False
        self._take(routes_in(reply).get(self._place, b""))
        return True

    def _drop_probe(self) -> None:
        if self._probe is not None:
            self._probe.close()
        self._probe = None

    def _take(self, route: bytes) -> None:
        lines = {
            TO_REDIS: f"relaying clients to the Redis at {self._place}",
            TO_CLUSTER: "clients go to the cluster",
            HOLD: "the move is switching",
        }
        line = lines.get(route) or (
            f"no move has begun for {self._place}; run raftkv import --follow or raftkv export "
            "--follow first, with exactly this host and port"
        )
        if not route:
            self._problem = line
        if route != self.route:
            self.route, self._since_s = route, self._discovery.clock.now_s()
        if line != self._logged:
            _log.info("%s", line)
            self._logged = line

    async def _post(self) -> _Sentry | None:
        context = self._tls.context() if self._tls else None
        try:
            async with asyncio.timeout(CONNECT_S):
                streams = await asyncio.open_connection(*split_address(self._place), ssl=context)
        except OSError as error:
            self._problem = f"the gateway cannot reach Redis at {unreachable(self._place, error)}"
            return None
        sentry = _Sentry(streams)
        return sentry if await sentry.answers() else None

    async def place(self, client: ClientEnd) -> str:
        """Relay a client to Redis, or wait until the cluster serves; return any refusal."""
        context = self._tls.context() if self._tls and not self._passes_tls else None
        loop = asyncio.get_running_loop()
        while client.is_waiting and self.route != TO_CLUSTER:
            if (sentry := self._sentry) is None or not self._may_relay():
                await self._changed.wait()
                continue
            # Redis would take the client for the gateway's machine.
            is_unknown = client.is_outside and not client.transport.get_extra_info("peercert")
            if is_unknown and sentry.is_open_to_all and not self._is_cluster_open:
                return _OPEN_REDIS
            end = NodeEnd(client, joins=False)
            try:
                async with asyncio.timeout(CONNECT_S):
                    address = split_address(self._place)
                    await loop.create_connection(lambda: end, *address, ssl=context)  # noqa: B023
            except OSError:
                await asyncio.sleep(ROUTE_POLL_S)
                continue
            try:
                # A switch after this answer closes the new connection too.
                if await sentry.answers() and self._may_relay():
                    client.is_moving = True
                    end.join()
                    self.clients.add(client)
            finally:
                end.close_unless_joined()
        return ""
