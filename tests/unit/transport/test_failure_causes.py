"""The mesh says at which step a connection to a peer fails."""

from __future__ import annotations

import socket
import ssl
import sys
from dataclasses import replace

import pytest

from raftkv.transport.handshake import RefusalReason
from raftkv.transport.mesh_options import TlsContexts
from tests.support.cluster.tls import make_certificates
from tests.support.free_ports import free_port
from tests.support.transport.wiring import TIMING, MeshCluster, Node, member, run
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


async def test_an_older_peer_that_cannot_dial_this_node_is_reported() -> None:
    first, second = Node("n1", free_port(), timing=HASTY), Node("n2", free_port())
    # Up to 0.3.0, a node refuses every dial of a lower id.
    second.mesh.link_proven = lambda link: link.refuse(RefusalReason.WRONG_DIRECTION)
    async with MeshCluster(first, others=(member("n2", second.port),)):
        async with MeshCluster(second, others=(member("n1", free_port()),)):
            await until(lambda: "has not connected to this" in first.mesh.failure(second.id))
    # It also happens at an ordinary start, so only the lasting case is logged, by the node.
    assert not first.observer.named("peer_link_refused")
    assert not second.observer.named("peer_link_refused")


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
