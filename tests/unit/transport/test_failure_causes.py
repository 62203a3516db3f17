"""The mesh says at which step a connection to a peer fails."""

from __future__ import annotations

import asyncio
import socket
import ssl
import struct
import sys
from dataclasses import replace

import pytest

from raftkv.encoding.framing import encode_frame
from raftkv.transport.handshake import KIND_CHALLENGE
from raftkv.transport.mesh_options import TlsContexts
from raftkv.types.status import TOO_OLD_ADVICE, TOO_OLD_CAUSE
from tests.support.cluster.tls import make_certificates
from tests.support.free_ports import free_port
from tests.support.transport.wiring import HELLO, TIMING, MeshCluster, Node, member, run
from tests.support.waiting import until

HASTY = replace(TIMING, tick_s=0.01, dial_ticks=5, knock_ticks=2)


async def expect(cause, node, *others, peers=()):
    """Run the nodes until `node` gives `cause` for its only peer."""
    async with MeshCluster(node, *others, others=peers):
        (peer,) = (*others, *peers)
        await until(lambda: cause in node.mesh.failure(peer.id))


@pytest.mark.parametrize(("own", "peer"), [("n2", "n1"), ("n1", "n2")])
def test_a_refused_connection_is_reported(own, peer) -> None:
    node = Node(own, free_port(), timing=HASTY)
    run(expect("Connection refused", node, peers=(member(peer, free_port()),)))


def test_a_silent_peer_is_reported() -> None:
    with socket.create_server(("127.0.0.1", 0)) as mute:
        peer = member("n1", mute.getsockname()[1])
        run(expect("the peer is silent", Node("n2", free_port(), timing=HASTY), peers=(peer,)))


@pytest.mark.skipif(sys.platform != "linux", reason="Linux ignores connections to a full backlog")
def test_a_connect_timeout_is_reported() -> None:
    node = Node("n2", free_port(), timing=replace(TIMING, connect_timeout_s=0.02))
    with socket.create_server(("127.0.0.1", 0), backlog=0) as full:
        with socket.create_connection(full.getsockname(), timeout=10):
            peer = member("n1", full.getsockname()[1])
            run(expect("connection attempt timed out", node, peers=(peer,)))


@pytest.mark.parametrize("hangs", [False, True])
def test_a_failed_name_lookup_is_reported(hangs, name_server) -> None:
    name_server.answers["n1.invalid"] = socket.gaierror(
        socket.EAI_NONAME, "Name or service not known"
    )
    if not hangs:
        name_server.free.set()

    peer = replace(member("n1", 1), peer="n1.invalid:1")
    cause = "the name server does not answer" if hangs else "n1.invalid: Name or service not known"
    node = Node("n2", free_port(), timing=HASTY)
    run(expect(f"name not resolved: {cause}", node, peers=(peer,)))


def test_a_wrong_secret_is_reported() -> None:
    run(expect("wrong secret", Node("n2", free_port(), secret=b"x" * 32), Node("n1", free_port())))


@pytest.mark.parametrize(("old_id", "new_id"), [("n1", "n2"), ("n2", "n1")])
@pytest.mark.parametrize(("version", "is_too_old"), [(7, True), (8, False)])
async def test_a_peer_before_0_7_0_is_reported_with_the_remedy_until_it_links(
    old_id, new_id, version, is_too_old
) -> None:
    newest = replace(HELLO, cluster_version=9, required_cluster_version=9)
    hello = replace(HELLO, cluster_version=version)
    old, new = Node(old_id, free_port(), hello=hello), Node(new_id, free_port(), hello=newest)
    async with MeshCluster(old, new) as cluster:
        await until(lambda: len(new.refusals) >= 2)
        (event,) = new.observer.named("peer_link_refused")
        assert event.get("advice") == (TOO_OLD_ADVICE if is_too_old else None)
        assert (new.mesh.failure(old.id) == TOO_OLD_CAUSE) is is_too_old
        assert old.mesh.failure(new.id) != TOO_OLD_CAUSE
        object.__setattr__(hello, "cluster_version", 9)
        await cluster.linked()
        assert new.mesh.failure(old.id) != TOO_OLD_CAUSE


async def test_a_peer_of_an_old_protocol_is_reported_until_it_stops(monkeypatch) -> None:
    async def answer(reader, writer) -> None:
        await reader.read(1000)
        challenge = struct.pack("<12sHH32s", b"raftkv-peer\0", 3, 5, bytes(32))
        writer.write(encode_frame(KIND_CHALLENGE, challenge))
        await reader.read()
        writer.close()

    node, port = Node("n2", free_port()), free_port()
    async with MeshCluster(node, others=(member("n1", port),)):
        async with await asyncio.start_server(answer, "127.0.0.1", port):
            await until(lambda: node.mesh.failure("n1") == TOO_OLD_CAUSE)
        monkeypatch.setattr("raftkv.transport.refusals.TOO_OLD_S", 0.01)
        await until(lambda: node.mesh.failure("n1") == "Connection refused")


def contexts(own, trusted):
    accepting = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    accepting.verify_mode = ssl.CERT_REQUIRED
    dialing = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    for context in (accepting, dialing):
        context.load_cert_chain(own / "node1.pem", own / "node1-key.pem")
        context.load_verify_locations(trusted / "ca.pem")
    return TlsContexts(accepting=accepting, dialing=dialing)


def test_a_failed_tls_handshake_is_reported(tmp_path) -> None:
    ours, theirs = (make_certificates(tmp_path / name, cluster=name) for name in "ab")
    for cause, peer_tls in (
        ("TLS handshake failed: its certificate is not accepted", contexts(theirs, ours)),
        ("TLS handshake failed", contexts(ours, theirs)),
        ("TLS handshake failed", None),
    ):
        node = Node("n2", free_port(), tls=contexts(ours, ours))
        run(expect(cause, node, Node("n1", free_port(), tls=peer_tls)))
