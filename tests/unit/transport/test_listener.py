"""The accept loop on its own; what comes in through it is tested in test_link."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import socket
import ssl
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from pathlib import Path

import pytest

from raftkv.deploy.ca import write_certificates
from raftkv.resp.busy_probe import BUSY_PROBE
from raftkv.transport.fd_limit import Port
from raftkv.transport.listener import HANDSHAKES_MAX, SocketListener
from tests.support.fakes import FakeObserver
from tests.support.free_ports import free_port
from tests.support.transport.wiring import RawPeer
from tests.support.waiting import until


class Greeter(asyncio.Protocol):
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport) or hasattr(transport, "write")
        self.no_delay = transport.get_extra_info("socket").getsockopt(
            socket.IPPROTO_TCP, socket.TCP_NODELAY
        )
        transport.write(b"hello")  # type: ignore[attr-defined]
        transport.close()


def make_listener(address: str) -> tuple[SocketListener, list[Greeter], FakeObserver]:
    greeters: list[Greeter] = []

    def make() -> Greeter:
        greeters.append(Greeter())
        return greeters[-1]

    observer = FakeObserver()
    return SocketListener(address, make, observer, port=Port.CLIENT), greeters, observer


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost", "0.0.0.0"])
async def test_the_listener_accepts_and_counts_connections(host: str) -> None:
    port = free_port()
    listener, greeters, observer = make_listener(f"{host}:{port}")
    await listener.start()
    peers = [await RawPeer.connect(port) for _ in range(40)]
    for peer in peers:
        assert await peer.reader.read() == b"hello"
    assert listener.accepted_count == len(greeters) == 40
    assert all(greeter.no_delay for greeter in greeters)
    assert not observer.events
    listener.stop()
    with pytest.raises(OSError):
        await RawPeer.connect(port)


async def test_the_listener_accepts_ipv6_connections() -> None:
    with socket.socket(socket.AF_INET6) as trial:
        try:
            trial.bind(("::1", 0))
        except OSError:
            pytest.skip("no IPv6 loopback on this machine")

    port = free_port()
    listener, _, _ = make_listener(f"[::1]:{port}")
    await listener.start()
    reader, writer = await asyncio.open_connection("::1", port)
    assert await RawPeer(reader, writer).reader.read() == b"hello"
    listener.stop()


async def test_any_host_is_bound_on_a_kernel_without_ipv6(monkeypatch) -> None:
    class WithoutIpv6(socket.socket):
        def __init__(self, family=-1, *arguments, **options):
            if family == socket.AF_INET6:
                raise OSError(errno.EAFNOSUPPORT, "Address family not supported by protocol")
            super().__init__(family, *arguments, **options)

    monkeypatch.setattr(socket, "socket", WithoutIpv6)
    port = free_port()
    listener, _, _ = make_listener(f"*:{port}")
    await listener.bind()
    assert listener.addresses == [("0.0.0.0", port)]
    listener.stop()


async def test_a_failed_start_leaves_nothing_bound() -> None:
    port = free_port()
    first, _, _ = make_listener(f"127.0.0.1:{port}")
    second, _, _ = make_listener(f"127.0.0.1:{port}")
    await first.start()
    with pytest.raises(OSError, match="in use"):
        await second.start()
    assert not second._sockets
    first.stop()
    await second.start()
    second.stop()


async def test_a_listener_stopped_during_an_accept_backoff_does_not_resume() -> None:
    """The end of the pause must not listen on a closed socket."""

    class Failing(socket.socket):
        def accept(self):
            raise OSError(24, "Too many open files")

    port = free_port()
    listener, greeters, observer = make_listener(f"127.0.0.1:{port}")
    await listener.start()
    healthy = listener._sockets[0]
    failing = Failing(fileno=healthy.fileno())
    listener._accept(failing)
    assert observer.events == [
        ("client_accept_failed", {"error": "[Errno 24] Too many open files"})
    ]
    assert listener.failed_count == 1
    listener._resume(failing)
    failing.detach()
    peer = await RawPeer.connect(port)
    listener.stop()
    listener._resume(healthy)
    assert not greeters
    await until(lambda: peer.reader.at_eof() or peer.reader.exception() is not None)


# ----------------------------------------------------------------------- TLS


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Path:
    home = tmp_path_factory.mktemp("certificates")
    write_certificates(home, ["127.0.0.1"], cluster="x", days=1, now=datetime.now(UTC))
    return home


@contextlib.asynccontextmanager
async def encrypted(
    certificates: Path, *, allows_plain: bool = False
) -> AsyncIterator[tuple[SocketListener, int, FakeObserver]]:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificates / "node1.pem", certificates / "node1-key.pem")
    port, observer = free_port(), FakeObserver()
    listener = SocketListener(
        f"127.0.0.1:{port}", Greeter, observer, port=Port.CLIENT,
        tls=lambda: context, allows_plain=allows_plain,
    )  # fmt: skip
    await listener.start()
    try:
        yield listener, port, observer
    finally:
        listener.stop()


async def greeting(port: int, certificates: Path) -> bytes:
    """Return what a client with TLS is told."""
    context = ssl.create_default_context(cafile=certificates / "ca.pem")
    reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
    said = await reader.read()
    writer.close()
    return said


async def test_stalled_handshakes_do_not_block_new_clients(certificates: Path) -> None:
    async with encrypted(certificates) as (_, port, _observer):
        # Silent, in the middle of the header, and in the middle of the first message.
        starts = (b"", b"\x16\x03", b"\x16\x03\x01\x01\x00half")
        for number in range(HANDSHAKES_MAX + 50):
            peer = await RawPeer.connect(port)
            peer.writer.write(starts[number % 3])
        assert await greeting(port, certificates) == b"hello"


@pytest.mark.slow
async def test_concurrent_tls_clients_are_all_served(certificates: Path) -> None:
    async with encrypted(certificates) as (listener, port, observer):
        said = await asyncio.gather(*[greeting(port, certificates) for _ in range(60)])
        assert said == [b"hello"] * 60
        assert listener.handshakes_failed_count == 0
        assert not observer.events


@pytest.mark.parametrize("start", [b"", b"\x16", b"\x16\x03\x01\x01\x00half"])
async def test_an_aborted_handshake_is_counted_but_not_logged(certificates: Path, start: bytes):
    async with encrypted(certificates) as (listener, port, observer):
        peer = await RawPeer.connect(port)
        peer.writer.write(start)
        await peer.writer.drain()
        peer.writer.close()
        await until(lambda: listener.handshakes_failed_count == 1)
        assert not observer.events


async def test_plaintext_clients_are_refused_and_logged_once_unless_allowed(certificates: Path):
    for allows_plain in (False, True):
        async with encrypted(certificates, allows_plain=allows_plain) as (_, port, observer):
            for _ in range(2):
                peer = await RawPeer.connect(port)
                peer.writer.write(b"PING\r\n")
                with contextlib.suppress(ConnectionError):
                    assert await peer.reader.read() == (b"hello" if allows_plain else b"")
            reasons = [fields["reason"] for _, fields in observer.events]
            expected = [] if allows_plain else ["this port requires TLS"]
            assert reasons == expected


async def test_the_probe_for_a_busy_node_is_refused_without_a_warning(certificates: Path):
    async with encrypted(certificates) as (listener, port, observer):
        peer = await RawPeer.connect(port)
        peer.writer.write(BUSY_PROBE)
        with contextlib.suppress(ConnectionError):
            assert await peer.reader.read() == b""
        assert not observer.events
        assert listener.handshakes_failed_count == 0


async def test_clients_that_gave_up_waiting_cost_no_handshake(certificates: Path) -> None:
    outgoing = ssl.MemoryBIO()
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(ssl.MemoryBIO(), outgoing, False, "n")
    with pytest.raises(ssl.SSLWantReadError):
        client.do_handshake()
    hello = outgoing.read()

    async with encrypted(certificates) as (listener, port, _observer):
        for _ in range(20):
            with socket.create_connection(("127.0.0.1", port)) as impatient:
                impatient.sendall(hello)
        assert await greeting(port, certificates) == b"hello"
        await until(lambda: listener.handshakes_failed_count == 20)
        assert listener._tls().session_stats()["accept"] == 1
