"""The blocking client's TLS, against the standard library's `SSLSocket`."""

import contextlib
import random
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv.client.readiness import is_ready
from raftkv.client.tls import Tls, encrypted
from tests.support.cluster.tls import make_certificates

WAIT_S = 30
ADDRESS = "127.0.0.1:1"
DATA = random.Random(0).randbytes(300_000)


@pytest.fixture(scope="module")
def certificates(tmp_path_factory):
    return make_certificates(tmp_path_factory.mktemp("certificates"))


@pytest.fixture
def tls(certificates):
    return Tls(str(certificates / "ca.pem"))


@pytest.fixture
def background():
    with ThreadPoolExecutor(1) as pool:
        yield pool.submit


@pytest.fixture(params=["TLSv1_2", "TLSv1_3"])
def sockets(request, certificates):
    """The client's socket, whose buffer is smaller than a record, and the server's."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.maximum_version = ssl.TLSVersion[request.param]
    context.load_cert_chain(certificates / "node1.pem", certificates / "node1-key.pem")
    near, far = socket.socketpair()
    near.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
    far.settimeout(WAIT_S)
    with near, context.wrap_socket(far, server_side=True, do_handshake_on_connect=False) as server:
        yield near, server


@pytest.fixture
def connected(sockets, tls, background):
    near, server = sockets
    accepting = background(server.do_handshake)
    client = encrypted(near, ADDRESS, tls, WAIT_S)
    accepting.result()
    return client, server


def receive(client):
    while True:
        assert is_ready(client.fileno(), WAIT_S)
        with contextlib.suppress(BlockingIOError):
            return client.recv(1)


def test_the_server_can_read_exactly_what_was_reported_as_sent(connected):
    client, server = connected
    server.setblocking(False)
    received, sent, blocked = b"", 0, 0
    while sent < len(DATA):
        try:
            sent += client.send(memoryview(DATA)[sent:])
        except BlockingIOError:
            blocked += 1
        with contextlib.suppress(ssl.SSLWantReadError):
            received += server.recv(len(DATA))
        assert received == DATA[:sent]
    assert blocked


def test_polling_misses_no_part_of_a_long_reply(connected, background):
    client, server = connected
    background(server.sendall, DATA)
    received = b""
    while len(received) < len(DATA):
        received += receive(client)
    assert received == DATA


def test_data_that_arrives_with_the_handshake_is_seen_by_a_poll(sockets, tls, monkeypatch):
    near, server = sockets
    server.setblocking(False)

    def serve(*_, **__):
        with contextlib.suppress(ssl.SSLWantReadError):
            server.do_handshake()
            server.send(b"-ERR full\r\n")
        return True

    monkeypatch.setattr("raftkv.client.tls.is_ready", serve)
    client = encrypted(near, ADDRESS, tls, WAIT_S)
    if server.version() != "TLSv1.2":  # Since 1.3, the client has the last word.
        serve()
    assert receive(client) == b"-ERR full\r\n"


def test_session_tickets_are_neither_data_nor_the_end(connected):
    with pytest.raises(BlockingIOError):
        connected[0].recv(1, socket.MSG_PEEK)


@pytest.mark.parametrize("end", ["close", "unwrap"])
def test_the_end_is_seen_after_the_last_reply(connected, end):
    client, server = connected
    server.sendall(b"+OK\r\n")
    server.setblocking(False)
    with contextlib.suppress(ssl.SSLWantReadError):
        getattr(server, end)()
    assert [receive(client), receive(client)] == [b"+OK\r\n", b""]


def test_a_forged_record_ends_the_connection_after_the_replies_before_it(connected):
    client, server = connected
    server.sendall(b"+OK\r\n")
    socket.socket.send(server, b"\x17\x03\x03\x00\x20" + bytes(32))
    assert [receive(client), receive(client)] == [b"+OK\r\n", b""]


def test_a_certificate_for_another_host_is_refused_and_the_server_is_told(sockets, tls, background):
    near, server = sockets
    accepting = background(server.do_handshake)
    with pytest.raises(ConnectionError, match=r"not trusted.*mismatch"):
        encrypted(near, "other.example.net:1", tls, WAIT_S)
    assert "BAD_CERTIFICATE" in accepting.exception().reason


def test_a_handshake_with_a_silent_server_times_out(sockets, tls):
    with pytest.raises(TimeoutError):
        encrypted(sockets[0], ADDRESS, tls, 0.01)


def test_a_handshake_fails_if_the_server_hangs_up(sockets, tls):
    near, server = sockets
    server.shutdown(socket.SHUT_WR)
    with pytest.raises(ConnectionError, match="TLS failed"):
        encrypted(near, ADDRESS, tls, WAIT_S)
