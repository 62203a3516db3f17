"""The second connection beside each link."""

from __future__ import annotations

import select
import ssl
from dataclasses import replace
from pathlib import Path

import pytest

from raftkv.transport.handshake import Handshake, HandshakeState
from raftkv.transport.link import PeerLink
from raftkv.transport.mesh_options import TlsContexts
from raftkv.transport.peer_secret import PeerSecrets
from raftkv.types.peer_frames import PEER_BUSY, PEER_RAFT
from tests.support.cluster.tls import make_certificates
from tests.support.free_ports import free_port
from tests.support.transport.wiring import (
    DEADLINE_S,
    TIMING,
    MeshCluster,
    Node,
    RawPeer,
    make_nodes,
    member,
)
from tests.support.waiting import until

BUSY = (PEER_BUSY, b"busy")


def side_link(node: Node, peer: str) -> PeerLink | None:
    return node.mesh._sides.get(peer)


async def both_have_side_links(first: Node, second: Node) -> None:
    await until(lambda: side_link(first, second.id) and side_link(second, first.id))


def contexts(directory: Path) -> TlsContexts:
    certificates = make_certificates(directory)
    accepting = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    accepting.load_cert_chain(certificates / "node1.pem", certificates / "node1-key.pem")
    dialing = ssl.create_default_context(cafile=certificates / "ca.pem")
    return TlsContexts(accepting=accepting, dialing=dialing)


@pytest.mark.parametrize("tls", [False, True])
async def test_a_frame_passes_a_backlog_while_the_loop_stands_still(tmp_path: Path, tls: bool):
    first, second = make_nodes(2, tls=contexts(tmp_path / "tls") if tls else None)
    async with MeshCluster(first, second):
        await both_have_side_links(first, second)
        assert side_link(first, "n2").is_encrypted is tls
        for sender, receiver in ((first, second), (second, first)):
            sender.send(receiver.id, PEER_RAFT, bytes(4 << 20))
            sender.mesh.announce(*BUSY)
            arriving = side_link(receiver, sender.id)._transport.get_extra_info("socket")
            assert select.select([arriving], [], [], DEADLINE_S)[0]
            await until(lambda: len(receiver.received(sender.id)) == 2)  # noqa: B023
            assert receiver.received(sender.id)[0] == BUSY
        assert len(first.ups) == len(second.ups) == first.mesh.counters()["links"] == 1


async def test_a_side_link_is_dialed_again_unnoticed_and_ends_with_its_link() -> None:
    first, second = make_nodes(2)
    async with MeshCluster(first, second):
        await both_have_side_links(first, second)
        side_link(first, "n2").close("a test")
        first.mesh.announce(*BUSY)
        await until(lambda: second.received("n1") == [BUSY])
        await both_have_side_links(first, second)
        assert first.downs == second.downs == []
        old = side_link(first, "n2"), side_link(second, "n1")
        first.mesh.drop("n2", "a test")
        await until(lambda: all(link.is_closed for link in old))
        await both_have_side_links(first, second)
        assert (first.downs, second.downs) == (["n2"], ["n1"])


def dialing_a_side_link(monkeypatch: pytest.MonkeyPatch) -> None:
    def handshake(*arguments, **named) -> Handshake:
        return Handshake(*arguments, **named, is_side_link=True)

    monkeypatch.setattr("tests.support.transport.wiring.Handshake", handshake)


@pytest.mark.parametrize("differs", ["no link", "incarnation", "secret"])
async def test_a_side_link_needs_a_link_of_the_same_process(monkeypatch, differs: str) -> None:
    node = Node("n1", free_port())
    async with MeshCluster(node, others=(member("n2", free_port()),)):
        node.mesh.set_secrets(PeerSecrets((b"one secret", b"another")))
        proof = {"secret": b"one secret", "incarnation": b"1" * 16}
        if differs != "no link":
            await (await RawPeer.connect(node.port)).shake_hands("n2", "n1", **proof)
            proof[differs] = b"another" if differs == "secret" else b"2" * 16
        dialing_a_side_link(monkeypatch)
        side = await RawPeer.connect(node.port)
        await side.shake_hands("n2", "n1", **proof)
        side.send(*BUSY)
        assert await side.closed_by_other_side()
        assert node.batches == node.downs == []
        assert len(node.ups) == (differs != "no link")


async def test_frames_on_the_side_link_keep_a_silent_link_alive(monkeypatch) -> None:
    # The test gives the ticks.
    node = Node("n1", free_port(), timing=replace(TIMING, tick_s=3600, dead_ticks=3))
    async with MeshCluster(node, others=(member("n2", free_port()),)):
        await (await RawPeer.connect(node.port)).shake_hands("n2", "n1")
        dialing_a_side_link(monkeypatch)
        side = await RawPeer.connect(node.port)
        assert (await side.shake_hands("n2", "n1")).state is HandshakeState.ESTABLISHED
        for count in range(1, 7):
            node.mesh._tick()
            side.send(*BUSY)
            await until(lambda: len(node.received("n2")) == count)  # noqa: B023
        assert node.downs == []
        for _ in range(3):
            node.mesh._tick()
        assert node.downs == ["n2"]
