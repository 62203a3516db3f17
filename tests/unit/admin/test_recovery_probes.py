"""The admin port answers health checks while the node's own thread is busy recovering."""

import contextlib
import gc
import http.client
import json
import socket
import ssl
import time

import pytest

from raftkv.admin import recovery_probes
from raftkv.admin.plain_http import CONNECTIONS_MAX
from raftkv.admin.recovery_probes import REASON, answering_probes, response_to
from raftkv.deploy.ports import are_free
from tests.support.fakes import FakeObserver
from tests.support.free_ports import free_port

WAIT_S = 30


def get(port, path):
    deadline = time.monotonic() + WAIT_S
    while True:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, WAIT_S)) as client:
            try:
                client.request("GET", path)
            except ConnectionRefusedError:
                assert time.monotonic() < deadline
                time.sleep(0.01)
                continue
            response = client.getresponse()
            return response.status, json.load(response)


@pytest.fixture
def port(monkeypatch):
    monkeypatch.setattr(recovery_probes, "DELAY_S", 0)
    return free_port()


def test_a_recovering_node_is_live_but_not_ready(port):
    with answering_probes(f"127.0.0.1:{port}", None, FakeObserver(), int):
        assert get(port, "/livez") == (200, {"live": True, "reasons": []})
        status, document = get(port, "/readyz?allow_witness")
        assert (status, document["ready"], document["reasons"]) == (503, False, [REASON])
        assert get(port, "/api/status") == (503, {"error": REASON})
    assert are_free([port])


def test_a_failed_tls_handshake_logs_no_traceback(port, caplog):
    with (
        answering_probes(f"127.0.0.1:{port}", ssl.create_default_context, FakeObserver(), int),
        pytest.raises(ConnectionError),
    ):
        get(port, "/livez")
    gc.collect()
    assert not caplog.records


def test_idle_and_endless_requests_do_not_block_a_probe(port):
    with (
        answering_probes(f"127.0.0.1:{port}", None, FakeObserver(), int),
        contextlib.ExitStack() as stack,
    ):
        get(port, "/livez")
        oldest, *_, newest = (
            stack.enter_context(socket.create_connection(("127.0.0.1", port), WAIT_S))
            for _ in range(CONNECTIONS_MAX + 1)
        )
        newest.sendall(b"x" * 20_000)
        for closed in (oldest, newest):
            with contextlib.suppress(ConnectionResetError):
                assert closed.recv(1) == b""
        assert get(port, "/livez")[0] == 200


def test_a_recovery_is_live_only_while_it_makes_progress(port, monkeypatch):
    monkeypatch.setattr(recovery_probes, "STALL_S", 0)
    reads = []
    with answering_probes(f"127.0.0.1:{port}", None, FakeObserver(), lambda: len(reads)):
        status, document = get(port, "/livez")
        assert (status, document["live"]) == (503, False)
        assert document["reasons"][0].startswith("recovery has made no progress for ")
        reads.append(1)
        assert get(port, "/livez")[0] == 200
        assert get(port, "/livez")[0] == 503


def test_the_response_to_head_has_no_body():
    assert response_to(b"HEAD /livez HTTP/1.1\r\n\r\n").endswith(b"\r\n\r\n")
