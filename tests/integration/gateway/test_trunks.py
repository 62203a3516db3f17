"""The connection that a gateway's clients share, with TLS and passwords towards a real node."""

import contextlib
import ctypes
import os
import platform
import re
import socket
import struct
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import psutil
import pytest

from raftkv.client.protocol import Login
from raftkv.client.tls import Tls
from raftkv.deploy.ca import write_certificates
from raftkv.gateway.resume.session_pool import NO_SESSION, SessionPool
from raftkv.transport.trunk import Trunk
from tests.support.cluster.gateways import ClusterGateway, serving
from tests.support.cluster.processes import RealCluster
from tests.support.cluster.production import ProductionCluster
from tests.support.cluster.tls import CLIENT, address_of, encrypt, make_certificates
from tests.support.cluster.wire import Wire, call, encode
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
on_linux = pytest.mark.skipif(sys.platform != "linux", reason="systemd is for Linux")

MIB = 1 << 20
LOGIN = Login(b"gateway", b"GATEWAY_PASSWORD")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    # Syncs of 60 MiB would make every client wait, also without a gateway.
    with ProductionCluster(
        tmp_path_factory.mktemp("t"), size=1,
        overrides=("durability.sync=never",),
    ) as cluster:  # fmt: skip
        cluster.start_upgraded()
        yield cluster


@pytest.fixture
def node(node):
    node.call("ACL", "SETUSER", "gateway", "on", ">GATEWAY_PASSWORD")
    return node


@pytest.fixture
def stack(node):
    with contextlib.ExitStack() as stack:
        yield stack


@pytest.fixture
def process(cluster, stack):
    gateway = stack.enter_context(ClusterGateway(cluster))
    gateway.wait_until_ready()
    return gateway


@pytest.fixture
def threaded(cluster, stack):
    """A gateway in this process, whose trunk a test can reach."""
    tls = Tls(str(cluster.app.cacert))
    return stack.enter_context(serving(cluster.addresses, login=LOGIN, tls=tls))[0]


@pytest.fixture
def connect(stack):
    def connect(gateway, *requests, login="app APP_PASSWORD"):
        wire = stack.enter_context(Wire(gateway.address, timeout_s=60))
        for request in (f"AUTH {login}", *requests):
            assert not isinstance(wire.call(*request.split()), Exception)
        return wire

    return connect


def clients_of(node):
    lines = node.call("CLIENT", "LIST").decode().splitlines()
    return [dict(re.findall(r"(\S+?)=(\S*)", line)) for line in lines]


def trunks_of(node):
    return [row for row in clients_of(node) if "trunk" in row]


def newest_trunk(gateway):
    (trunks,) = gateway._resumer.linker.trunks._nodes.values()
    # Between a lost trunk and the next, there is none.
    return wait_until(lambda: trunks.all[-1:], limit_s=30)[0].trunk


@on_linux
def test_clients_need_no_socket_of_their_own_after_a_failover_or_a_restart(node, process, connect):
    wires = [connect(process) for _ in range(300)]
    for fault in (lambda: None, process.restart, lambda: (node.kill(), node.start())):
        fault()
        for wire in wires:
            wire.send(encode("INCR", "n"))
        assert all(isinstance(wire.read(), int) for wire in wires)
        descriptors = [row["fd"] for row in clients_of(node) if row["user"] == "app"]
        assert descriptors == [trunks_of(node)[0]["fd"]] * 300
    assert node.call("GET", "n") == b"900"


def test_a_connection_for_each_request_uses_the_same_trunk(node, process):
    ids = set()
    for _ in range(50):
        with Wire(process.app_entry) as wire:
            ids.add(re.search(rb"fd=(\d+)", wire.call("CLIENT", "INFO"))[1].decode())
    assert ids == {row["fd"] for row in trunks_of(node)}


def test_clients_of_a_unix_socket_can_be_killed_by_their_address(cluster, node, stack, connect):
    path = cluster.directory / "g.sock"
    gateway = stack.enter_context(ClusterGateway(cluster, path=path))
    gateway.wait_until_ready()
    victim, other = connect(gateway, "CLIENT SETNAME victim"), connect(gateway)
    (address,) = (row["addr"] for row in clients_of(node) if row["name"] == "victim")
    assert node.call("CLIENT", "KILL", "ADDR", address) == 1
    assert (victim.read_to_end(), other.call("PING")) == (b"", b"PONG")


def test_a_half_closed_relay_gets_its_replies(process, connect):
    wire = connect(process, "CLIENT REPLY ON")
    wire.send(encode("INCR", "n") * 1000)
    wire.socket.shutdown(socket.SHUT_WR)
    assert wire.read_to_end() == b"".join(b":%d\r\n" % n for n in range(1, 1001))


def test_all_clients_of_several_users_resume_within_their_quotas(node, process, connect):
    users = ("a", "b", "c")
    for user in users:
        node.call("ACL", "SETUSER", user, "on", ">pw", "~*", "+@all")
    wires = [connect(process, login=f"{user} pw") for user in users * 20]
    node.kill()
    node.overrides += ("limits.user_clients_max=30",)
    node.start()
    node.overrides = node.overrides[:-1]
    node.call("ACL", "SETUSER", "default", "nopass")
    try:
        for _ in range(2):
            for wire in wires:
                wire.send(encode("INCR", "n"))
            assert all(isinstance(wire.read(), int) for wire in wires)
            node.call("CLIENT", "KILL", "ID", trunks_of(node)[0]["id"])
    finally:
        node.call("CONFIG", "SET", "user-clients-max", 0)
        node.call("ACL", "SETUSER", "default", ">" + node.client.access.password)


def test_a_stopped_reader_a_huge_reply_and_a_flood_do_not_harm_other_clients(
    node, process, connect
):
    value, stop = os.urandom(MIB), threading.Event()
    node.call("SET", "large", value)
    other, stopped, huge = (connect(process) for _ in range(3))
    subscriber = connect(process, "SUBSCRIBE news")
    sizes = [psutil.Process(one.pid).memory_info for one in (process, node)]
    before = [size().rss for size in sizes]

    def flood():
        for count in range(20_000):
            with Wire(process.address) as wire:
                wire.send(encode("PING"))
            if stop.is_set() and count > 500:
                return

    stopped.send(encode("GET", "large") * 2000)
    with ThreadPoolExecutor() as threads:
        try:
            floods = [threads.submit(flood) for _ in range(2)]
            huge.send(encode("MGET", *["large"] * 60))
            download = threads.submit(huge.read)
            count, peaks = 0, before
            while count < 60 or not download.done():
                count += 1
                assert other.call("INCR", "n") == count
                assert other.call("PUBLISH", "news", value[:150_000]) <= 1
                peaks = [max(peak, size().rss) for peak, size in zip(peaks, sizes, strict=True)]
        finally:
            stop.set()
        assert download.result() == [value] * 60
        assert [one.result() for one in floods] == [None, None]
    growth_mib = [(peak - first) // MIB for peak, first in zip(peaks, before, strict=True)]
    assert max(growth_mib) < 200, growth_mib
    assert (stopped.read(), subscriber.read()[0]) == (value, b"message")
    assert len(trunks_of(node)) == 1
    assert process.metric("resumed_total") == 0


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc's allocator")
def test_the_memory_of_a_burst_goes_back_to_the_system(node, process, connect):
    def size_mib():
        return psutil.Process(process.pid).memory_info().rss // MIB

    first_mib, request = size_mib(), encode("ECHO", bytes(MIB))
    # Once it has freed a large block, glibc takes smaller ones from its heap.
    assert connect(process).call("ECHO", bytes(4 * MIB)) == bytes(4 * MIB)
    wires = [connect(process) for _ in range(60)]
    for wire in wires:
        wire.send(request[:-2])
    wait_until(lambda: size_mib() > first_mib + 30, "the requests arrive", details=size_mib)
    # What lives on at the top of the heap keeps the heap from shrinking.
    connect(process).send(request[:-2])
    for wire in wires:
        wire.send(request[-2:])
        assert wire.read() == bytes(MIB)
    wait_until(lambda: size_mib() < first_mib + 15, "the memory is returned", 30, details=size_mib)


def test_a_gateway_whose_user_is_off_serves_nobody(node, process, connect):
    earlier = connect(process)
    node.call("ACL", "SETUSER", "gateway", "off")
    assert earlier.read_to_end() == b""
    process.wait_until(lambda: "WRONGPASS" in process.unready_reason())
    node.call("ACL", "SETUSER", "gateway", "on")
    process.wait_until_ready()
    assert connect(process).call("PING") == b"PONG"


def test_a_revoked_login_of_the_gateway_admits_no_new_client(node, process, connect):
    earlier = connect(process)
    node.call("ACL", "SETUSER", "gateway", "resetpass", ">other")
    with Wire(process.address) as wire:
        assert "the leader refuses the gateway: WRONGPASS" in str(wire.read())
    assert earlier.call("PING") == b"PONG"
    node.call("ACL", "SETUSER", "gateway", "on", ">GATEWAY_PASSWORD")
    assert connect(process).call("PING") == b"PONG"


def test_a_new_password_gets_a_new_trunk_and_the_old_one_ends_with_its_clients(
    node, process, connect
):
    earlier = connect(process)
    node.call("ACL", "SETUSER", "gateway", ">NEXT")
    process.password_file.write_text("NEXT\n")
    process.wait_until(lambda: process.has_logged("reloaded the password"))
    process.wait_until(lambda: connect(process) and len(trunks_of(node)) == 2)
    assert earlier.call("PING") == b"PONG"
    node.call("CLIENT", "KILL", "USER", "app")
    process.wait_until(lambda: len(trunks_of(node)) == 1)


def test_an_expired_certificate_of_the_gateway_admits_no_new_client(tmp_path):
    files = make_certificates(tmp_path / "tls")
    with RealCluster(tmp_path / "cluster", size=1) as cluster:
        encrypt(cluster, files, "tls.client_certificates=optional")
        cluster.start()
        node = cluster.wait_for_leader()
        then = datetime.now(UTC) - timedelta(days=1, seconds=-6)
        write_certificates(files, [], cluster="test", clients=[CLIENT], days=1, now=then)
        tls = Tls(f"{files}/ca.pem", f"{files}/{CLIENT}.pem", f"{files}/{CLIENT}-key.pem")
        with (
            serving([address_of(node)], tls=tls, hold_s=1) as (gateway, _),
            Wire(gateway.address) as earlier,
        ):
            assert earlier.call("PING") == b"PONG"
            wait_until(lambda: "its certificate has expired" in node.log_text(), limit_s=30)
            assert "no leader serves the gateway" in str(call(gateway.address, "PING"))
            assert earlier.call("PING") == b"PONG"


def drop_input(transport):
    """Have the kernel discard every packet for a connection, as a firewall may."""
    discard = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0))
    program, attach_filter = struct.pack("HP", 1, ctypes.addressof(discard)), 26
    transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, attach_filter, program)


def break_trunk(how, node, gateway):
    trunk = newest_trunk(gateway)
    if how == "reset":
        node.call("CLIENT", "KILL", "ID", trunks_of(node)[-1]["id"])
    elif how == "malformed":
        trunk.owner._loop.call_soon_threadsafe(trunk.transport.write, b"no frame at all")
    else:
        drop_input(trunk.transport)
    wait_until(lambda: newest_trunk(gateway) is not trunk, limit_s=30)


@pytest.mark.parametrize("how", ["reset", "malformed", pytest.param("dropped", marks=on_linux)])
def test_counters_queues_and_subscribers_stay_exact_when_only_the_trunk_fails(
    node, threaded, connect, how
):
    subscriber, stop, counts = connect(threaded, "SUBSCRIBE news"), threading.Event(), [0] * 3

    def produce(wire, index):
        while not stop.is_set():
            item = f"{index}:{counts[index]}"
            requests = [("INCR", index), ("RPUSH", "jobs", item), ("PUBLISH", "news", item)]
            assert wire.pipeline(requests)[0] == counts[index] + 1
            counts[index] += 1

    def consume(wire):
        return list(iter(lambda: wire.call("BLPOP", "jobs", 0)[1], b"end"))

    def listen():
        return list(iter(lambda: subscriber.read()[2], b"end"))

    def all_advance():
        goals = [count + 5 for count in counts]
        wait_until(lambda: all(map(int.__ge__, counts, goals, strict=False)), limit_s=30)

    with ThreadPoolExecutor(6) as threads:
        heard = threads.submit(listen)
        workers = [threads.submit(consume, connect(threaded)) for _ in range(2)]
        producers = [threads.submit(produce, connect(threaded), index) for index in range(3)]
        try:
            for _ in range(2 if how == "dropped" else 8):
                all_advance()
                break_trunk(how, node, threaded)
            all_advance()
        finally:
            stop.set()
            errors = [one.exception() for one in producers]
            node.call("RPUSH", "jobs", "end", "end")
            node.call("PUBLISH", "news", "end")
    assert errors == [None] * 3
    sent = [[b"%d:%d" % (index, n) for n in range(count)] for index, count in enumerate(counts)]
    assert sorted(workers[0].result() + workers[1].result()) == sorted(sum(sent, []))  # noqa: RUF017
    for index, items in enumerate(sent):
        assert [one for one in heard.result() if one.startswith(b"%d:" % index)] == items
    assert ("trunk_failed" in node.log_text()) or how != "malformed"


@on_linux
def test_a_relay_stays_on_a_silent_trunk_and_continues_when_that_recovers(node, threaded, connect):
    relay, resumable = connect(threaded, "CLIENT REPLY ON"), connect(threaded)
    transport, detach_filter = newest_trunk(threaded).transport, 27
    drop_input(transport)
    relay.send(encode("INCR", "relay"))
    assert resumable.call("INCR", "n") == 1
    transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, detach_filter, 0)
    assert [relay.read(), relay.call("INCR", "relay")] == [1, 2]


def test_a_malformed_frame_from_the_node_is_logged_and_its_clients_resume(
    threaded, connect, caplog
):
    wire = connect(threaded, "INCR n")
    trunk = newest_trunk(threaded)
    trunk.owner._loop.call_soon_threadsafe(trunk.data_received, b"no frame at all")
    wait_until(lambda: "closing the trunk to" in caplog.text)
    assert wire.call("INCR", "n") == 2


@on_linux
def test_a_half_closed_client_leaves_a_silent_trunk_for_its_reply(node, threaded, connect):
    half_closed = connect(threaded)
    drop_input(newest_trunk(threaded).transport)
    half_closed.send(encode("INCR", "half"))
    half_closed.socket.shutdown(socket.SHUT_WR)
    assert half_closed.read_to_end() == b":1\r\n"


def test_a_relay_with_tls_delivers_the_requests_that_its_client_sent_before_it_closed(
    cluster, node
):
    entry = cluster.entry("resume")
    for number in range(4):
        with Wire(entry) as wire:
            assert wire.call("CLIENT", "REPLY", "ON") == b"OK"
            wire.send(encode("CLIENT", "REPLY", "OFF") + encode("SET", number, bytes(400_000)))
        wait_until(lambda number=number: node.call("STRLEN", number) == 400_000, limit_s=10)


@pytest.mark.pure
def test_a_trunk_to_a_node_that_does_not_lead_is_replaced(threaded, connect):
    """Behind a load balancer, the trunk may end at another node than the control connection."""
    connect(threaded)
    trunk = newest_trunk(threaded)
    open_stream = trunk.open

    def open_at_follower(link):
        open_stream(link)
        link.data_received(b"-NOTAPPLIED not leader\r\n")

    trunk.open = open_at_follower
    assert connect(threaded).call("PING") == b"PONG"
    assert newest_trunk(threaded) is not trunk


@pytest.mark.pure
@pytest.mark.parametrize("count", [400, pytest.param(8000, marks=pytest.mark.long)])
def test_requests_that_arrive_just_after_the_trunk_has_closed_wait(
    cluster, node, stack, connect, monkeypatch, count
):
    """Without a session, a request that had been put into a dead stream could not be resent."""
    tls = Tls(str(cluster.app.cacert))
    gateway, statistics = stack.enter_context(serving(cluster.addresses, login=LOGIN, tls=tls))
    wires = [connect(gateway) for _ in range(count)]
    monkeypatch.setattr(SessionPool, "lend", lambda *_: NO_SESSION)
    lose = Trunk.connection_lost

    def lose_and_send(trunk, error):
        lose(trunk, error)
        monkeypatch.setattr(Trunk, "connection_lost", lose)
        for wire in wires:
            wire.send(encode("INCR", "n"))

    monkeypatch.setattr(Trunk, "connection_lost", lose_and_send)
    node.kill()
    wait_until(lambda: statistics().waiting + statistics().closed_total["unprotected"] == count)
    assert statistics().closed_total["unprotected"] == 0
    node.start()
    assert sorted(wire.read() for wire in wires) == list(range(1, count + 1))
