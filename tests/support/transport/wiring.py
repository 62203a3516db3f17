"""Meshes on loopback, and misbehaving raw peers, for tests of the transport."""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import Callable, Coroutine, Iterator
from typing import Any

import uvloop

from raftkv.config.schema import Limits
from raftkv.encoding.framing import encode_frame
from raftkv.engine.ready import PeerHello
from raftkv.transport.frames import Frame, FrameDecoder
from raftkv.transport.handshake import (
    Handshake,
    HandshakeState,
    LocalHello,
    LocalIdentity,
    Refusal,
)
from raftkv.transport.mesh import PeerMesh
from raftkv.transport.mesh_options import MeshTiming, TlsContexts
from raftkv.types import Member, NodeId
from tests.support.fakes import FakeObserver
from tests.support.free_ports import free_port
from tests.support.waiting import until

SECRET = b"0123456789abcdef0123456789abcdef"
HELLO = LocalHello(
    cluster_id="c" * 32, disk_id="d" * 32, term=3, last_index=9, founding=False, admitted=True
)
# Quick enough for a test, slow enough for a busy machine. The greater id gets to dial first.
TIMING = MeshTiming(
    tick_s=0.05,
    ping_ticks=2,
    dead_ticks=200,
    accept_ticks=200,
    dial_ticks=200,
    probe_ticks=6,
    knock_ticks=20,
)
LIMITS = Limits(peer_frame_bytes_max=4 << 20, peer_queue_bytes_max=8 << 20)
DEADLINE_S = 10.0

_raw_writers: list[asyncio.StreamWriter] = []


def run(
    scenario: Coroutine[Any, Any, None],
    loop_factory: Callable[[], asyncio.AbstractEventLoop] = uvloop.new_event_loop,
) -> None:
    """Run one scenario on uvloop, as a node does; close what raw peers left open."""

    async def main() -> None:
        try:
            await asyncio.wait_for(scenario, 30)
        finally:
            for writer in _raw_writers:
                writer.transport.abort()
                with contextlib.suppress(OSError):
                    await writer.wait_closed()
            _raw_writers.clear()

    with asyncio.Runner(loop_factory=loop_factory) as runner:
        runner.run(main())


class Node:
    """One mesh and everything that it reported."""

    def __init__(
        self,
        node_id: str,
        port: int,
        *,
        host: str = "127.0.0.1",
        secret: bytes = SECRET,
        hello: LocalHello = HELLO,
        limits: Limits = LIMITS,
        timing: MeshTiming = TIMING,
        tls: TlsContexts | None = None,
    ) -> None:
        self.id = NodeId(node_id)
        self.port = port
        self.ups: list[tuple[str, PeerHello]] = []
        self.downs: list[str] = []
        self.leader = ""
        self.gone: list[str] = []
        self.receiving: list[str] = []
        self.batches: list[tuple[str, list[Frame]]] = []
        self.refusals: list[tuple[str, Refusal]] = []
        self.observer = FakeObserver()
        # True while the test is inside a call that must not run callbacks.
        self.in_call = False
        self.mesh = PeerMesh(
            node_id=self.id,
            listen=f"{host}:{port}",
            secret=secret,
            hello=lambda: hello,
            on_up=self._on_up,
            on_down=self._on_down,
            on_frames=self._on_frames,
            on_receiving=self.receiving.append,
            on_refused=lambda peer, refusal: self.refusals.append((peer, refusal)),
            observer=self.observer,
            limits=limits,
            random_source=random.Random(node_id),
            tls=tls,
            timing=timing,
            is_leader=lambda peer: peer == self.leader,
            on_gone=self.gone.append,
        )

    def _on_up(self, peer: NodeId, hello: PeerHello) -> None:
        assert not self.in_call
        assert self.ups.count((peer, hello)) == self.downs.count(peer)
        self.ups.append((peer, hello))

    def _on_down(self, peer: NodeId) -> None:
        assert not self.in_call
        self.downs.append(peer)
        assert len(self.downs) <= len(self.ups)

    def _on_frames(self, peer: NodeId, frames: list[Frame]) -> None:
        assert frames
        assert self.mesh.is_up(peer)
        self.batches.append((peer, frames))

    def received(self, peer: str) -> list[Frame]:
        return [frame for sender, frames in self.batches if sender == peer for frame in frames]

    def send(self, peer: str, kind: int, body: bytes) -> None:
        self.in_call = True
        self.mesh.send(NodeId(peer), kind, body)
        self.mesh.flush()
        self.in_call = False

    def linked(self) -> set[str]:
        return set(self.mesh.linked)

    def reasons_down(self) -> list[object]:
        return [fields["reason"] for fields in self.observer.named("peer_link_down")]


def member(node_id: str, port: int) -> Member:
    return Member(id=NodeId(node_id), client="127.0.0.1:1", peer=f"127.0.0.1:{port}")


class MeshCluster:
    """Nodes that know each other; `async with` starts and stops them."""

    def __init__(self, *nodes: Node, others: tuple[Member, ...] = ()) -> None:
        self.nodes = list(nodes)
        self.members = [*(member(node.id, node.port) for node in nodes), *others]

    async def __aenter__(self) -> MeshCluster:
        for node in self.nodes:
            node.mesh.set_members(self.members)
            await node.mesh.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        for node in self.nodes:
            await node.mesh.stop()

    async def linked(self) -> None:
        """Wait until all pairs of nodes are linked."""
        ids = {node.id for node in self.nodes}
        await until(lambda: all(node.linked() >= ids - {node.id} for node in self.nodes))


def make_nodes(count: int, **options: Any) -> list[Node]:
    return [Node(f"n{number}", free_port(), **options) for number in range(1, count + 1)]


class RawPeer:
    """A peer on a raw connection that authenticates and then follows the test's instructions."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer
        _raw_writers.append(writer)
        self.frames: list[Frame] = []
        self.decoder = FrameDecoder(64 << 20)

    @classmethod
    async def connect(cls, port: int) -> RawPeer:
        """Open a connection without sending anything."""
        return cls(*await asyncio.open_connection("127.0.0.1", port))

    async def shake_hands(
        self,
        node_id: str,
        target: str,
        *,
        secret: bytes = SECRET,
        incarnation: bytes = b"i" * 16,
        hello: LocalHello = HELLO,
    ) -> Handshake:
        """Connect as a member would; return once the handshake has succeeded or failed."""
        local = LocalIdentity(
            node_id=NodeId(node_id),
            secret=secret,
            incarnation=incarnation,
            hello=lambda: hello,
            is_member=lambda peer: True,
        )
        handshake = Handshake(local, random.randbytes(32), target=NodeId(target))
        self.writer.write(handshake.start())
        while handshake.state not in (HandshakeState.ESTABLISHED, HandshakeState.REFUSED):
            frame = await self.next_frame()
            if frame is None:
                break
            self.writer.write(handshake.receive(*frame))
        return handshake

    async def next_frame(self) -> Frame | None:
        """Return the next frame, or None at the end of the connection."""
        while not self.frames:
            try:
                data = await asyncio.wait_for(self.reader.read(65_536), DEADLINE_S)
            except ConnectionError:
                return None
            if not data:
                return None
            self.frames += self.decoder.feed(data)
            assert not self.decoder.broken
        return self.frames.pop(0)

    async def closed_by_other_side(self) -> bool:
        """Read until the connection closes; return whether it closed before the deadline."""
        while await self.next_frame() is not None:
            pass
        return True

    def send(self, kind: int, body: bytes) -> None:
        self.writer.write(encode_frame(kind, body))

    async def close(self) -> None:
        self.writer.transport.abort()
        await asyncio.sleep(0)


def numbers(count: int) -> Iterator[bytes]:
    """Yield distinct bodies."""
    return (number.to_bytes(4, "little") for number in range(count))


class BlackHole:
    """A proxy between two nodes that silently discards all data while `is_open` is set."""

    def __init__(self, target_port: int) -> None:
        self.is_open = False
        self.port = free_port()
        self._target_port = target_port
        self._server: asyncio.Server | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    async def start(self) -> None:
        self._server = await asyncio.start_server(self._accept, "127.0.0.1", self.port)

    async def stop(self) -> None:
        assert self._server is not None
        self._server.close()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        near = RawPeer(reader, writer)
        far = await RawPeer.connect(self._target_port)
        for source, target in ((near, far), (far, near)):
            task = asyncio.ensure_future(self._carry(source, target))
            self._tasks.add(task)

    async def _carry(self, source: RawPeer, target: RawPeer) -> None:
        with contextlib.suppress(ConnectionError):
            while data := await source.reader.read(65_536):
                if not self.is_open:
                    target.writer.write(data)
        # A black hole does not propagate the close either.
        if not self.is_open:
            target.writer.transport.abort()
