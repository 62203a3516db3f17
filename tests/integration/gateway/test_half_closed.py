"""Clients that end their input during an outage: some wait for replies, and some have given up."""

import socket
import time

import pytest

from raftkv.gateway.resume import input_end
from tests.support.cluster.gateways import serving
from tests.support.cluster.wire import Wire, encode
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

INCR = encode("INCR", "n")


@pytest.fixture
def served(node, request, tmp_path_factory):
    is_unix = getattr(request, "param", "") == "unix"
    listen = str(tmp_path_factory.mktemp("g") / "s") if is_unix else "127.0.0.1:0"
    with serving([node.client], listen) as (gateway, statistics):
        yield gateway, statistics


def connect(gateway):
    wire = Wire(gateway.address)
    assert wire.call("PING") == b"PONG"
    return wire


def has_waited(gateway):
    """Whether the gateway has seen all its clients wait for half a second."""
    limit_s = time.monotonic() - 0.5
    return all((one.stalled_since_s or limit_s) < limit_s for one in [*gateway._resumer.clients])


@pytest.mark.parametrize("served", ["tcp", "unix"], indirect=True)
def test_a_half_closed_client_gets_its_replies_and_a_closed_one_is_dropped(node, served):
    gateway, statistics = served
    with connect(gateway) as early, connect(gateway) as late, connect(gateway) as timed_out:
        node.pause()
        early.send(encode("INCR", "early") * 2)
        early.socket.shutdown(socket.SHUT_WR)
        wait_until(lambda: statistics().buffer_bytes)
        node.kill()
        wait_until(lambda: gateway.leader is None)
        late.send(encode("INCR", "late") + encode("XREAD", "STREAMS", "s", 0))
        timed_out.send(INCR)
        wait_until(lambda: statistics().waiting == 3 and has_waited(gateway))
        late.socket.shutdown(socket.SHUT_WR)
        timed_out.close()
        node.start()
        assert early.read_to_end() == b":1\r\n:2\r\n"
        assert late.read_to_end() == b":1\r\n*-1\r\n"
    wait_until(lambda: statistics().resumable == 0)
    assert node.call("GET", "n") is None


@pytest.mark.parametrize("served", ["tcp", "unix"], indirect=True)
def test_a_client_that_has_timed_out_is_dropped_although_a_fork_holds_its_socket(node, served):
    gateway, statistics = served
    with connect(gateway) as timed_out:
        node.kill()
        wait_until(lambda: gateway.leader is None)
        timed_out.send(INCR)
        wait_until(lambda: statistics().waiting == 1 and has_waited(gateway))
        timed_out.socket.shutdown(socket.SHUT_RDWR)  # as redis-py does before it closes
        node.start()
        wait_until(lambda: statistics().resumable == 0)
    assert node.call("GET", "n") is None


@pytest.mark.pure
def test_a_client_on_another_machine_has_timed_out_if_its_input_ends_late(
    node, served, monkeypatch
):
    monkeypatch.setattr(input_end, "has_departed", lambda _: None)
    gateway, statistics = served
    with connect(gateway) as prompt, connect(gateway) as late:
        node.kill()
        wait_until(lambda: gateway.leader is None)
        prompt.send(INCR)
        prompt.socket.shutdown(socket.SHUT_WR)
        late.send(INCR)
        wait_until(lambda: statistics().waiting == 2 and has_waited(gateway))
        late.socket.shutdown(socket.SHUT_WR)
        assert late.read_to_end().startswith(b"-NOTAPPLIED")
        node.start()
        assert (prompt.read_to_end(), node.call("GET", "n")) == (b":1\r\n", b"1")


def test_a_half_closed_client_is_closed_if_it_waits_in_a_pop_or_for_nothing(node, served):
    gateway, _ = served
    with connect(gateway) as worker, connect(gateway) as idle:
        worker.send(encode("BRPOP", "jobs", 0))
        wait_until(lambda: int(node.info("clients")["blocked_clients"]))
        node.kill()
        wait_until(lambda: gateway.leader is None)
        for wire in (worker, idle):
            wire.socket.shutdown(socket.SHUT_WR)
        assert (worker.read_to_end(), idle.read_to_end()) == (b"", b"")
    node.start()
    assert (node.call("LPUSH", "jobs", "a"), node.call("LLEN", "jobs")) == (1, 1)
