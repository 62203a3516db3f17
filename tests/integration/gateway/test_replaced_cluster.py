"""Gateways and the Python client refuse nodes that have lost their data, and follow a restore."""

import asyncio
import contextlib
import shutil
import signal
import socket
import subprocess
import sys

import pytest

from raftkv import AsyncClient, Client, ConnectFailedError
from tests.support.cluster.gateways import ClusterGateway
from tests.support.cluster.processes import WAIT_S, RealCluster, node_environment, run_raftkv
from tests.support.cluster.wire import Wire
from tests.support.free_ports import free_port
from tests.support.releases import RELEASES, check_out
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

REFUSAL = "no later restore has made it; restore the lost data"
USERS = {
    "gateway": ">GATEWAY_PASSWORD +raft|status +raft|members +raft|routing +raft|gateway",
    "reader": ">secret ~* +@read",
    "writer": ">secret ~* +get +set +cluster|slots +kv|session +kv|once +kv|outcome",
}


@pytest.fixture(params=["now", pytest.param("0.7.0", marks=pytest.mark.long)])
def node(request, tmp_path):
    """The only node of a cluster with a key and the users, whose backup is `saved`."""
    with RealCluster(tmp_path, size=1) as cluster:
        (node,) = cluster.nodes
        if request.param in RELEASES:
            source = check_out(RELEASES[request.param].commit, tmp_path / "release")
            node.environment["PYTHONPATH"] = str(source)
        start_with_users(node)
        node.call("SET", "k", "acknowledged")
        raftkv(node, "backup", "create", "saved", "--nodes", node.client)
        yield node


def raftkv(node, *words):
    done = run_raftkv(*words, directory=node.directory)
    assert done.returncode == 0, done.stderr
    return done.stdout


def start_with_users(node):
    node.cluster.start_upgraded()
    for user, rules in USERS.items():
        assert node.call("ACL", "SETUSER", user, "on", *rules.split()) == b"OK"


def wipe(node):
    node.kill()
    shutil.rmtree(node.data_dir)


def restore(node):
    wipe(node)
    raftkv(node, "restore", "saved", "--config", str(node.config))


def get(address):
    with Wire(address) as wire:
        wire.send(b"GET k\r\n")
        return wire.read()


def test_gateways_refuse_an_empty_cluster_and_follow_a_restore(node):
    cluster = node.cluster
    with (
        ClusterGateway(cluster, "--deadline", "0.5") as resuming,
        ClusterGateway(cluster, "--deadline", "0.5", mode=["--no-resume"], name="plain") as plain,
    ):
        # Neither has had a client.
        for gateway in (resuming, plain):
            gateway.wait_until(lambda one=gateway: one.has_logged("the leader is"))
        wipe(node)
        start_with_users(node)
        for gateway in (resuming, plain):
            for stage in ("before SIGUSR2", "after it"):
                gateway.wait_until(lambda one=gateway: one.has_logged("not serving .* belongs"))
                assert gateway.metric("ready") == 0
                assert "stop the gateway and start it again" in str(get(gateway.address))
                if stage == "before SIGUSR2":
                    gateway.restart()
        restore(node)
        cluster.start()
        for gateway in (resuming, plain):
            gateway.wait_until(lambda one=gateway: get(one.address) == b"acknowledged")

        wipe(node)
        start_with_users(node)
        resuming.kill()
        resuming.spawn()
        resuming.wait_until_ready()
        assert get(resuming.address) is None


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux hands clients over")
@pytest.mark.long_except("now-now")
@pytest.mark.parametrize("previous", ["now", "0.7.0"])
def test_a_restart_by_systemd_keeps_the_cluster_with_the_clients(node, previous, tmp_path):
    address, path = f"127.0.0.1:{free_port()}", str(tmp_path / "notify")
    words = [sys.executable, "-P", "-m", "raftkv", "gateway", "--resume", "--nodes", node.client,
             "--listen", address, "--deadline", "2"]  # fmt: skip
    environment = node_environment() | {"NOTIFY_SOCKET": path, "FDSTORE": "1"}
    first = dict(environment)
    if previous in RELEASES:
        first["PYTHONPATH"] = str(check_out(RELEASES[previous].commit, tmp_path / "previous"))
    with contextlib.ExitStack() as stack:

        def start(command, **options):
            process = subprocess.Popen(command, stdout=subprocess.PIPE, **options)
            stack.enter_context(process)
            stack.callback(process.kill)
            assert b"listening" in process.stdout.readline()
            return process

        systemd = stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        systemd.bind(path)
        systemd.settimeout(WAIT_S)
        gateway = start(words, env=first)
        kept = stack.enter_context(Wire(address))
        assert kept.call("GET", "k") == b"acknowledged"
        gateway.send_signal(signal.SIGTERM)
        parcel = socket.socket(fileno=wait_until(lambda: socket.recv_fds(systemd, 999, 1)[1])[0])
        assert gateway.wait(WAIT_S) == 0
        wipe(node)
        node.cluster.start()
        with parcel:
            script = 'LISTEN_PID=$$ LISTEN_FDS=1 LISTEN_FDNAMES=raftkv-clients exec "$@" 3<&0 0<&-'
            start(
                ["bash", "-c", script + " </dev/null", "-", *words], env=environment, stdin=parcel
            )
        assert REFUSAL in str(get(address))
        assert REFUSAL in str(kept.call("GET", "k"))


def test_clients_refuse_an_empty_cluster_and_follow_a_restore(node):
    with contextlib.ExitStack() as stack:
        logins = ["", "reader:secret@", "writer:secret@"]
        clients = [stack.enter_context(Client(f"redis://{one}{node.client}")) for one in logins]
        runner = stack.enter_context(asyncio.Runner())
        concurrent = AsyncClient(node.client)
        stack.callback(lambda: runner.run(concurrent.close()))
        watch = stack.enter_context(Client(node.client, deadline_s=2)).watch("k", from_revision=1)
        assert watch.next_change(timeout_s=WAIT_S).events[0].value == b"acknowledged"

        def reads(deadline_s):
            return [
                *(lambda one=one: one.within(deadline_s).get("k") for one in clients),
                lambda: clients[0].within(deadline_s).reading("stale").get("k"),
                lambda: runner.run(concurrent.within(deadline_s).get("k")),
            ]

        def are_refused(attempts):
            for attempt in attempts:

                def is_refused(attempt=attempt):
                    with pytest.raises(ConnectFailedError) as refusal:
                        attempt()
                    return REFUSAL in str(refusal.value)

                wait_until(is_refused, limit_s=WAIT_S)

        assert {read() for read in reads(WAIT_S)} == {b"acknowledged"}
        wipe(node)
        start_with_users(node)
        # This leaves an idle connection to the empty cluster in the pool.
        assert clients[0].status()[0].is_leader
        are_refused([*reads(0.3), lambda: clients[0].within(0.3).set("k", "lost")])
        are_refused([lambda: watch.next_change(timeout_s=WAIT_S)])
        assert node.call("DBSIZE") == 0

        restore(node)
        earlier = shutil.copytree(node.data_dir, node.directory / "earlier")
        restore(node)
        node.cluster.start()
        assert {read() for read in reads(WAIT_S)} == {b"acknowledged"}
        clients.append(stack.enter_context(Client(node.client)))
        assert clients[-1].set("k", "newer")

        wipe(node)
        shutil.copytree(earlier, node.data_dir)
        node.cluster.start()
        are_refused(reads(0.3))
