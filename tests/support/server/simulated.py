"""Servers on the simulator's replicas, with the clients of `harness`.

Commands take no simulated time, so the log entries and read rounds of a pipeline are the same on
every machine. Nodes may crash, and get a new server from `ServedCluster.restart`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

import hiredis

from raftkv.config.schema import Limits, WritesConfig
from raftkv.kv.catalog.cluster_version import NEWEST
from raftkv.server.listener import TICK_S, ClientListener
from raftkv.server.net.connection import ClientConnection
from raftkv.server.pipeline.request_pipeline import RequestPipeline
from raftkv.types import NodeId
from raftkv.types.peer_frames import REPLICA_FRAMES
from tests.support.fakes import FakeObserver
from tests.support.server.harness import Client
from tests.support.sim.cluster import SimCluster, Violation
from tests.support.sim.faults.versions import EVERY_SEEDS
from tests.support.sim.healthy_cluster import follower_of, healthy, leader_of
from tests.support.sim.network import NodeNetwork
from tests.support.sim.node import SimNode
from tests.support.sim.sockets import SimSocket

Request = str | Sequence[bytes]
_SILENT_MS = 1000


class _Links(NodeNetwork):
    def queued_bytes(self, _node: NodeId) -> int:
        return 0

    def is_silent(self, node: NodeId) -> bool:
        """Simulated links have no pings, so only a frozen process counts as silent."""
        server = self._node.cluster.network.servers.get(node)
        return server is not None and self._node.world.now_ms - server.ticked_ms > _SILENT_MS


def _before(owner: object, method: str, call: Callable[..., object]) -> None:
    original = getattr(owner, method)

    def both(*arguments: Any) -> Any:
        call(*arguments)
        return original(*arguments)

    setattr(owner, method, both)


def _is_unflushed(pipeline: RequestPipeline) -> bool:
    queue = pipeline.replies.queue
    is_finished = bool(queue) and getattr(queue[0], "finished", False)
    return pipeline.dirty or (is_finished and pipeline.client.writable)


class Server:
    """The front end of one simulated node.

    Attributes:
        read_rounds: Rounds that it has begun as the leader, or asked for as a follower.
        ticked_ms: When its timer last ran.
    """

    def __init__(self, node: SimNode) -> None:
        self.node, self.replica = node, node.replica
        self.read_rounds = 0
        self.observer = FakeObserver()
        config = replace(node.config, writes=WritesConfig(on_follower="proxy"))
        # The clients of its gateways are on other machines.
        config = replace(config, security=replace(config.security, protected_mode=False))
        links = _Links(node.cluster.network, node)
        self.listener = ClientListener(node.replica, links, config, node.clock, self.observer)
        self.service = self.listener.service
        self._soon_count = 0
        self.service.flush_queue.call_soon = self._soon
        self.service.flush_queue.call_later = self._later
        node.replica.context.demand.client_input = lambda: self.service.statistics.bytes_received
        node.receive = self._receive
        node.cluster.network.servers[node.name] = self
        self._sockets: list[SimSocket] = []
        node.cluster.crash_listeners.append(self._reset_sockets)
        for peer in node.cluster.network.linked(node.name):
            self.listener.peer_up(NodeId(peer))
        self.service.leader_changed()
        self._tick()

    @property
    def is_alive(self) -> bool:
        return self.node.alive and self.node.replica is self.replica

    @property
    def frozen_for_ms(self) -> float:
        return self.node.frozen_for_ms

    def run(self, call: Callable[[], None]) -> None:
        """Call a function in a new pass of the node's event loop."""
        self.service.clients.throttle.give_turns()
        self.node.guarded(call)

    def accept(self, client: Any, delay_ms: Callable[[], float]) -> SimSocket:
        """Return the end that another process has of a new connection."""
        if not self.is_alive:
            raise ConnectionRefusedError("Connection refused")
        near, far = SimSocket.pair(self.node.world, client, self, delay_ms)
        self._sockets = [*(one for one in self._sockets if not one.closed), far]
        self._later(0, lambda: far.attach(ClientConnection(self.service)))
        return near

    def _reset_sockets(self, node: SimNode) -> None:
        if node is self.node:
            for one in self._sockets:
                one.reset()

    def link_changed(self, peer: NodeId, *, is_up: bool) -> None:
        if self.is_alive:
            (self.listener.peer_up if is_up else self.listener.peer_down)(peer)

    def count_rounds(self) -> Server:
        """Keep `read_rounds` from now on, which needs the pure build."""
        _before(self.replica.reads.rounds, "begin", self._count_round)
        _before(self.replica.reads.follower._reads, "begin", self._count_round)
        return self

    def _count_round(self, *_: object) -> None:
        self.read_rounds += 1

    def _soon(self, call: Callable[[], None]) -> bool:
        def run() -> None:
            self._soon_count -= 1
            call()

        self._soon_count += 1
        return self._later(0.00001, run)

    def _check_flushed(self) -> None:
        """Fail if a reply is ready, and only the timer or an unrelated turn would send it."""
        if self._soon_count:
            return
        pipelines = [one.pipeline for one in self.service.clients.all()]
        if self.service.peers.receiver.replies.unsent or any(map(_is_unflushed, pipelines)):
            raise Violation(f"a reply waits on {self.node.name}", invariant="replies_leave_at_once")

    def _later(self, seconds: float, call: Callable[[], None]) -> bool:
        node = self.node

        def run() -> None:
            if node.is_frozen:
                node.world.after(node.frozen_for_ms + 0.01, run)
            elif node.alive and node.replica is self.replica:
                node.guarded(call)

        node.world.after(1000 * seconds, run)
        return True

    def _tick(self) -> None:
        self.ticked_ms = self.node.world.now_ms
        self._check_flushed()
        self.service.tick()
        self._later(TICK_S, self._tick)

    def _receive(self, source: NodeId, kind: int, body: bytes) -> None:
        if kind in REPLICA_FRAMES:
            self.node.guarded(lambda: self.node.replica.peers.receive(source, kind, body))
        elif self.node.replica is self.replica:
            self.node.guarded(lambda: self.listener.received(source, kind, body))


class Servers:
    """Gives every process of a simulated cluster a server, at the end of its first turn."""

    def __init__(self, sim: SimCluster) -> None:
        self.sim = sim
        self.servers: dict[str, Server] = {}
        sim.turn_listeners.append(self.of)
        sim.witness_listeners.append(self.of)

    def of(self, node: SimNode) -> Server:
        server = self.servers.get(node.name)
        if server is None or server.replica is not node.replica:
            server = self.servers[node.name] = Server(node)
        if failed := [one for one in server.observer.events if one[0].endswith("_failed")]:
            raise Violation(str(failed), invariant="servers_do_not_fail")
        return server


class ServedCluster:
    """Three simulated nodes with servers; followers proxy."""

    def __init__(self, seed: int = 0, limits: Limits | None = None) -> None:
        # Filling segments of the default size with zeros would take longer than most tests.
        limits = replace(limits or Limits(), wal_segment_bytes=1280 * 1024)
        # Other seeds may start nodes of an older version.
        self.sim = healthy(seed * EVERY_SEEDS, limits=limits)
        nodes = self.sim.nodes.values()
        self.sim.run_until(lambda: all(n.replica.store.cluster_version == NEWEST for n in nodes))
        self.servers = {node.name: Server(node).count_rounds() for node in nodes}

    def server(self, via: str) -> Server:
        """Return the server of the `leader` or of a `follower`."""
        node = {"leader": leader_of, "follower": follower_of}[via](self.sim)
        if not node.alive:
            node = next(n for n in self.sim.nodes.values() if n.alive and not n.replica.is_leader)
        return self.servers[node.name]

    def kill_leader(self) -> None:
        self.sim.leader().crash(power_cut=True)
        self.sim.run_until(lambda: self.sim.leader() is not None)

    def restart(self, node: SimNode) -> None:
        node.start()
        self.sim.run_until(lambda: node.alive)
        self.servers[node.name] = Server(node).count_rounds()

    def set_user(self, name: str, rules: str) -> None:
        assert self.ask(self.client("leader"), f"ACL SETUSER {name} on nopass {rules}") == [b"OK"]
        self.sim.run_until(self.sim.converged)

    def client(self, via: str, user: str = "") -> Client:
        client = Client(self.server(via))
        if user:
            assert self.ask(client, f"AUTH {user} any") == [b"OK"]
        return client

    def send(self, client: Client, *requests: Request) -> None:
        words = (one.split() if isinstance(one, str) else one for one in requests)
        client.send(b"".join(hiredis.pack_command(tuple(one)) for one in words))

    def replies(self, client: Client) -> list[Any]:
        """Wait until a client has all its replies, and return them."""
        self.sim.run_until(lambda: client.connection.pipeline.is_idle)
        assert not client.transport.aborted, client.node.observer.events
        return client.replies()

    def ask(self, client: Client, *requests: Request) -> list[Any]:
        self.send(client, *requests)
        return self.replies(client)

    def cost(self, client: Client, *requests: Request) -> tuple[int, list[Any]]:
        """Return the log entries and read rounds that a pipeline takes, and its replies."""
        before = self._spent()
        replies = self.ask(client, *requests)
        assert len(replies) == len(requests)
        return self._spent() - before, replies

    def _spent(self) -> int:
        rounds = sum(server.read_rounds for server in self.servers.values())
        return rounds + self.server("leader").replica.store.applied_index
