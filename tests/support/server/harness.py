"""Client connections without sockets: bytes in, replies and flow control out.

`Node` is a server on a fake replica whose turns the test triggers. `Client` is a `ClientConnection`
on a recording transport. The nodes of `FrontEnds` share a store and forward to each other.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import replace
from typing import Any, cast

import hiredis

from raftkv.config.schema import (
    ClientsConfig,
    Config,
    DurabilityConfig,
    Limits,
    ReadsConfig,
    SecurityConfig,
    TimingConfig,
    WritesConfig,
)
from raftkv.server.listener import ClientListener
from raftkv.server.net.connection import ClientConnection
from raftkv.types import Configuration, MemberRole, NodeId
from tests.support.cluster.wire import encode, take_replies
from tests.support.fakes import FakeObserver
from tests.support.server.fake_replica import (
    FakeNetwork,
    FakeReplica,
    SharedStore,
    config_for,
    members,
)


def pipeline(*lines: str) -> bytes:
    """Encode several requests, each given as one line."""
    return b"".join(encode(*line.split()) for line in lines)


class FakeTransport:
    """Records writes and flow control calls."""

    def __init__(self, address: str = "127.0.0.1") -> None:
        self.address = address
        self.written = bytearray()
        self.writes = 0
        self.reading = True
        self.closed = False
        self.aborted = False
        self.buffered = 0
        self._paused: ClientConnection | None = None

    def narrow(self, connection: ClientConnection) -> None:
        """Buffer all further writes until they are taken, and apply backpressure."""
        self._paused = connection

    def take_all(self) -> None:
        """Simulate the client reading all buffered bytes."""
        assert self._paused is not None
        was_full, self.buffered = self.buffered > self.high, 0
        if was_full:
            self._paused.resume_writing()

    def write(self, data: bytes) -> None:
        self.writes += 1
        self.written += data
        if self._paused is not None:
            was_full = self.buffered > self.high
            self.buffered += len(data)
            if self.buffered > self.high and not was_full:
                self._paused.pause_writing()

    def writelines(self, parts: list[bytes]) -> None:
        self.write(b"".join(parts))

    def get_write_buffer_size(self) -> int:
        return self.buffered

    def set_write_buffer_limits(self, high: int) -> None:
        self.high = high

    def set_protocol(self, protocol: asyncio.Protocol) -> None:
        self.protocol = protocol

    def get_extra_info(self, name: str) -> Any:
        if name in ("socket", "sslcontext", "peercert"):
            return None
        return (self.address, 50000) if name == "peername" else ("127.0.0.1", 7001)

    def pause_reading(self) -> None:
        assert self.reading
        self.reading = False

    def resume_reading(self) -> None:
        assert not self.reading
        self.reading = True

    def is_closing(self) -> bool:
        return self.closed

    def close(self) -> None:
        self.closed = True

    def abort(self) -> None:
        self.closed = self.aborted = True


class Client:
    """One connection and its replies."""

    def __init__(self, node: Node, address: str = "127.0.0.1") -> None:
        self.node = node
        self.transport = FakeTransport(address)
        self.connection = ClientConnection(node.listener.service)
        self.connection.connection_made(cast(asyncio.Transport, self.transport))
        self._reader = hiredis.Reader(replyError=str)

    def send(self, data: bytes | str) -> None:
        """Send bytes as one chunk, or a line of text as one request."""
        raw = encode(*data.split()) if isinstance(data, str) else data
        # Each chunk arrives in a new pass of the event loop.
        self.node.service.clients.throttle.give_turns()
        self.connection.data_received(raw)

    def replies(self) -> list[Any]:
        """Whole replies written since the last call; errors are strings."""
        replies = take_replies(self._reader, self.transport.written)
        self.transport.written.clear()
        return replies

    def ask(self, line: bytes | str) -> Any:
        """Send one request, take a turn, return its reply."""
        self.send(line)
        self.node.replica.turn()
        if not self.transport.written:
            # The event loop would flush a reply that another pipeline has completed.
            self.node.service.turn_ended()
        (reply,) = self.replies()
        return reply

    def ask_all(self, *lines: str, turns: int = 4) -> list[Any]:
        """Send requests in one chunk, take some turns, and return all replies."""
        self.send(pipeline(*lines))
        for _ in range(turns):
            self.node.replica.turn()
        return self.replies()

    def lose(self) -> None:
        """Simulate a lost connection."""
        self.transport.closed = True
        self.connection.connection_lost(None)


class Node:
    """A front-end on a fake replica."""

    def __init__(
        self,
        node_id: str = "n1",
        *,
        shared: SharedStore | None = None,
        routes: dict[NodeId, Callable[..., None]] | None = None,
        count: int = 3,
        roles: dict[str, MemberRole] | None = None,
        leader: str | None = "n1",
        host: str = "127.0.0.1",
        on_follower: str = "redirect",
        redis_mode: str = "cluster",
        level: str = "linearizable",
        limits: Limits | None = None,
        timing: TimingConfig | None = None,
        security: SecurityConfig | None = None,
        durability: DurabilityConfig | None = None,
    ) -> None:
        everyone = members([7001 + position for position in range(count)], host)
        everyone = tuple(replace(one, role=(roles or {}).get(one.id, one.role)) for one in everyone)
        configuration = Configuration("c" * 32, everyone)
        member = configuration.member(node_id)
        assert member is not None
        self.shared = shared or SharedStore()
        self.clock = self.shared.clock
        self.observer = FakeObserver()
        self.replica = FakeReplica(self.shared, configuration, node_id)
        self.network = FakeNetwork(member.id, {} if routes is None else routes)
        self.config: Config = config_for(
            member,
            everyone,
            reads=ReadsConfig(level=level),
            writes=WritesConfig(on_follower=on_follower),
            clients=ClientsConfig(redis_mode=redis_mode),
            limits=limits or Limits(),
            timing=timing or TimingConfig(),
            # Tests give their clients the addresses of other machines.
            security=security or SecurityConfig(protected_mode=False),
            durability=durability or DurabilityConfig(),
        )
        self.listener = ClientListener(
            self.replica, self.network, self.config, self.clock, self.observer
        )
        if routes is not None:
            routes[member.id] = self.listener.received
        self.replica.lead(leader)

    @property
    def service(self) -> Any:
        return self.listener.service

    def client(self, address: str = "127.0.0.1") -> Client:
        return Client(self, address)

    def client_after(self, *lines: bytes | str) -> Client:
        """Return a new client that has made these requests, one at a time."""
        client = self.client()
        for line in lines:
            client.ask(line)
        return client

    def wait(self, milliseconds: int) -> None:
        """Let time pass and the listener's timer fire."""
        self.clock.advance(milliseconds)
        self.service.tick()


class FrontEnds:
    """Three front-ends on one store; forwards travel between them."""

    def __init__(self, leader: str | None = "n1", **options: Any) -> None:
        shared = SharedStore()
        routes: dict[NodeId, Callable[..., None]] = {}
        self.nodes = {
            name: Node(name, shared=shared, routes=routes, leader=leader, **options)
            for name in ("n1", "n2", "n3")
        }
        for name, node in self.nodes.items():
            for other in self.nodes:
                if other != name:
                    node.listener.peer_up(NodeId(other))

    def __getitem__(self, name: str) -> Node:
        return self.nodes[name]

    def lead(self, leader: str | None) -> None:
        for node in self.nodes.values():
            node.replica.lead(leader)

    def turn(self, times: int = 1) -> None:
        for node in [*self.nodes.values()] * times:
            node.replica.turn()

    def ask(self, client: Client, line: str) -> Any:
        """Send one request that may be forwarded, and return its reply."""
        client.send(line)
        self.turn(3)
        (reply,) = client.replies()
        return reply
