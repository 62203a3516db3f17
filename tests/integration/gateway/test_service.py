"""The gateway as a service: sockets from systemd, readiness, and its password."""

import contextlib
import signal
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import pytest
import redis

from raftkv.deploy.ca import write_certificates
from tests.support.chaos import network
from tests.support.cluster.gateways import ClusterGateway
from tests.support.cluster.processes import WAIT_S, RealCluster, node_environment
from tests.support.cluster.production import ProductionCluster
from tests.support.cluster.tls import address_of, encrypt, make_certificates
from tests.support.cluster.wire import Wire, call
from tests.support.free_ports import free_port
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
on_linux = pytest.mark.skipif(sys.platform != "linux", reason="systemd is for Linux")


@pytest.fixture(scope="module")
def plain(tmp_path_factory):
    with RealCluster(tmp_path_factory.mktemp("plain"), size=1) as cluster:
        cluster.start()
        yield cluster


@pytest.fixture
def secured(tmp_path):
    with ProductionCluster(tmp_path, size=1) as cluster:
        cluster.start()
        yield cluster


@contextlib.contextmanager
def activated(sockets, *options):
    """Run a gateway as systemd does for a socket unit."""
    descriptors = [one.fileno() for one in sockets]
    moves = " ".join(f"{to}<&{one}" for to, one in enumerate(descriptors, 3))
    script = f'LISTEN_PID=$$ LISTEN_FDS={len(sockets)} exec "$@" {moves}'
    with subprocess.Popen(
        ["bash", "-c", script, "-", sys.executable, "-m", "raftkv", "gateway",
         "--listen", "127.0.0.1:0", *options],
        pass_fds=descriptors, env=node_environment(), stderr=subprocess.PIPE, text=True,
    ) as gateway:  # fmt: skip
        try:
            yield gateway
        finally:
            gateway.kill()


def count(gateway):
    with redis.from_url(gateway.app_url) as store:
        return store.incr("n")


@on_linux
@pytest.mark.parametrize("options", [["--no-resume"], []], ids=["plain", "resuming"])
def test_connections_wait_on_passed_sockets_through_a_stop_and_a_crash(plain, options):
    path = plain.directory / f"s{len(options)}"
    with (
        socket.create_server(("127.0.0.1", 0)) as port,
        socket.create_server(str(path), family=socket.AF_UNIX) as local,
    ):
        for ending in (signal.SIGTERM, signal.SIGKILL, signal.SIGTERM):
            with Wire(f"127.0.0.1:{port.getsockname()[1]}") as first, Wire(str(path)) as second:
                first.send(b"PING\r\n")
                with activated([local, port], "-n", plain.addresses[0], *options) as gateway:
                    assert first.read() == second.call("PING") == b"PONG"
                    gateway.send_signal(ending)
                    assert "Traceback" not in gateway.communicate(timeout=WAIT_S)[1]


@on_linux
@pytest.mark.long
@pytest.mark.parametrize("options", [["--no-resume"], []], ids=["plain", "resuming"])
def test_every_short_connection_is_served_through_restarts(plain, options):
    done, served = threading.Event(), []

    def keep_calling():
        while not done.is_set():
            served.append(call(f"127.0.0.1:{port.getsockname()[1]}", "PING"))

    with socket.create_server(("127.0.0.1", 0)) as port, ThreadPoolExecutor() as pool:
        callers = [pool.submit(keep_calling) for _ in range(4)]
        for _ in range(5):
            with activated([port], "-n", plain.addresses[0], *options) as gateway:
                goal = len(served) + 50
                wait_until(lambda goal=goal: len(served) > goal)
                gateway.terminate()
                assert gateway.wait(WAIT_S) == 0
        done.set()
        with activated([port], "-n", plain.addresses[0], *options):
            assert not any(one.exception() for one in callers)
    assert set(served) == {b"PONG"}


@on_linux
def test_a_passed_socket_that_does_not_listen_gives_exit_code_2():
    with socket.socket() as port, activated([port], "-n", f"127.0.0.1:{free_port()}") as gateway:
        assert "ListenStream=" in gateway.communicate(timeout=WAIT_S)[1]
        assert gateway.returncode == 2


@on_linux
@pytest.mark.long
@network.private
def test_an_exposed_passed_socket_gets_no_plain_text_in_front_of_tls(tmp_path):
    with (
        socket.create_server(str(tmp_path / "s"), family=socket.AF_UNIX) as local,
        socket.create_server(("0.0.0.0", 0)) as port,
        activated([local, port], "--tls") as gateway,
    ):
        assert "in plain text" in gateway.communicate(timeout=WAIT_S)[1]


def test_a_password_is_reloaded_once_the_cluster_accepts_it(secured):
    (node,) = secured.nodes
    with ClusterGateway(secured, "--tls-curve", "prime256v1") as gateway:
        gateway.wait_until_ready()
        gateway.password_file.write_text("mistyped\n")
        gateway.signal(signal.SIGHUP)
        gateway.wait_until(lambda: "is not in use" in gateway.log.read_text())
        assert count(gateway) == 1
        node.call("ACL", "SETUSER", "gateway", "resetpass", ">second")
        gateway.wait_until_unready("login", "WRONGPASS")
        gateway.password_file.write_text("second\n")
        gateway.signal(signal.SIGHUP)
        gateway.wait_until_ready()
        node.kill()
        node.start()
        assert count(gateway) == 2


@pytest.mark.long
def test_a_wrong_first_password_is_replaced_without_a_signal(secured):
    secured.nodes[0].call("ACL", "SETUSER", "gateway", "resetpass", ">second")
    with ClusterGateway(secured) as gateway:
        gateway.wait_until_unready("login", "WRONGPASS")
        gateway.password_file.write_text("second\n")
        gateway.wait_until_ready()
        assert count(gateway) == 1


@pytest.mark.long
@pytest.mark.parametrize("kind", ["plain", "secured"])
def test_the_gateway_is_not_ready_while_the_leader_is_at_maxclients(request, kind):
    cluster = request.getfixturevalue(kind)
    with ClusterGateway(cluster) as gateway, Wire(cluster.addresses[0]) as operator:
        gateway.wait_until_ready()
        operator.call("CONFIG", "SET", "maxclients", 3)
        gateway.wait_until_unready("full", "max number of clients")
        operator.call("CONFIG", "SET", "maxclients", 100)
        gateway.wait_until_ready()


@pytest.mark.long
@pytest.mark.parametrize("whose", ["node", "gateway"])
def test_the_gateway_is_not_ready_while_a_certificate_is_expired(tmp_path, whose):
    nodes, own = tmp_path / "node", tmp_path / "gateway"
    for files in (nodes, own):
        make_certificates(files)
    with RealCluster(tmp_path / "cluster", size=1) as cluster:
        encrypt(cluster, nodes)
        cluster.start()
        with ClusterGateway(
            cluster, "--nodes", address_of(cluster.nodes[0]), "--cacert", nodes / "ca.pem",
            "--listen-cert", own / "node1.pem", "--listen-key", own / "node1-key.pem",
        ) as gateway:  # fmt: skip
            gateway.wait_until_ready()
            then = datetime.now(UTC) - timedelta(days=1, seconds=-15)
            write_certificates(
                tmp_path / whose, ["127.0.0.1"] * 3, cluster="test", clients=[], days=1, now=then
            )
            gateway.wait_until_unready("tls", "has expired")
            make_certificates(tmp_path / whose)
            gateway.wait_until_ready()
