"""A gateway's clients stay connected while it restarts. tests/chaos has runs under systemd."""

import contextlib
import json
import os
import re
import shutil
import signal
import ssl
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv.gateway import handover
from tests.support.cluster.gateways import ClusterGateway
from tests.support.cluster.production import ProductionCluster
from tests.support.cluster.wire import Endpoint, Wire, call, encode
from tests.support.free_ports import free_port
from tests.support.programs import require_release
from tests.support.repo import ROOT

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not handover.IS_SUPPORTED, reason="systemd is for Linux"),
]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with ProductionCluster(tmp_path_factory.mktemp("r"), size=1) as cluster:
        cluster.start_upgraded()
        yield cluster


@pytest.fixture
def stack():
    with contextlib.ExitStack() as stack:
        yield stack


@pytest.fixture
def connect(stack):
    def connect(gateway, *requests):
        wire = stack.enter_context(Wire(gateway.address, timeout_s=60))
        for request in ("AUTH app APP_PASSWORD", *requests):
            assert not isinstance(wire.call(*request.split()), Exception)
        return wire

    return connect


@pytest.fixture
def start(cluster, stack):
    def start(*options, **more):
        gateway = stack.enter_context(ClusterGateway(cluster, *options, **more))
        gateway.wait_until_ready()
        return gateway

    return start


def wait_until_blocked(gateway, node, count):
    gateway.wait_until(lambda: int(node.info("clients")["blocked_clients"]) == count)


def is_closed(wire):
    with contextlib.suppress(ConnectionError):
        return wire.read_to_end() == b""
    return True


def test_sigusr2_keeps_every_kind_of_client(node, start, connect):
    gateway, value = start(), os.urandom(100_000)
    node.call("SET", "large", value)
    named = connect(gateway, "SELECT 3", "CLIENT SETNAME kept", "SET a 1")
    client_id = named.call("CLIENT", "ID")
    intact = connect(gateway, "WATCH same", "MULTI", "INCR t")
    conflicting = connect(gateway, "WATCH changed", "MULTI", "INCR t")
    subscriber = connect(gateway, "SUBSCRIBE news")
    caching = connect(gateway, "HELLO 3", "CLIENT TRACKING ON", "GET cached")
    noticed = connect(gateway, "HELLO 3", "CLIENT MAINT_NOTIFICATIONS ON")
    worker, reader, halfway, slow, busy = (connect(gateway) for _ in range(5))
    relayed = connect(gateway, "CLIENT REPLY ON")
    anonymous = connect(gateway, "RESET")
    worker.send(encode("BRPOP", "jobs", 0))
    reader.send(encode("XREAD", "BLOCK", 0, "STREAMS", "s", "$"))
    halfway.send(encode("INCR", "h") + encode("ECHO", "whole")[:-4])
    assert halfway.read() == 1
    slow.send(encode("GET", "large") * 100 + encode("INCR", "after"))
    wait_until_blocked(gateway, node, 2)
    gateway.wait_until(lambda: gateway.metric("buffer_bytes") > 1_000_000)

    with gateway.restarting():
        while not gateway.has_logged("restarting"):
            busy.send(encode("INCR", "n") * 20)
            time.sleep(0.005)
        wait_until_blocked(gateway, node, 0)
        gateway.wait_until(lambda: node.call("CLIENT", "LIST", "TYPE", "pubsub") == b"")
        counts = node.call("PUBSUB", "NUMSUB", "news")[1], node.call("PUBLISH", "news", "gap")
        for request in ("SET changed 1", "LPUSH jobs a b", "XADD s 1-1 k v"):
            node.call(*request.split())

    assert [named.call("CLIENT", "GETNAME"), named.call("GET", "a")] == [b"kept", b"1"]
    assert named.call("CLIENT", "ID") == client_id
    assert [intact.call("EXEC"), conflicting.call("EXEC")] == [[1], None]
    assert subscriber.read() == [b"message", b"news", b"gap"]
    assert (*counts, node.call("PUBSUB", "NUMSUB", "news")[1]) == (1, 1, 1)
    # It might have sent a request that no process could see.
    assert [noticed.read()[:2] for _ in range(2)] == [[b"FAILING_OVER", 1], [b"FAILED_OVER", 2]]
    # One from each process.
    assert [caching.read(), caching.read()] == [[b"invalidate", None]] * 2
    assert (worker.read(), node.call("LLEN", "jobs")) == ([b"jobs", b"a"], 1)
    assert reader.read() == [[b"s", [[b"1-1", [b"k", b"v"]]]]]
    halfway.send(b"le\r\n")
    assert halfway.read() == b"whole"
    assert [slow.read() for _ in range(101)] == [value] * 100 + [1]
    busy.send(encode("ECHO", "end"))
    counts = list(iter(busy.read, b"end"))
    assert counts == list(range(1, int(node.call("GET", "n")) + 1))
    assert str(anonymous.call("GET", "a")).startswith("NOAUTH")
    assert is_closed(relayed)
    assert gateway.has_logged("handing over 12 of 13 clients")
    assert "Traceback" not in gateway.log.read_text()


@pytest.mark.parametrize(
    ("restarts", "idle"), [(2, 200), pytest.param(100, 1000, marks=pytest.mark.long)]
)
def test_every_byte_of_large_pipelined_replies_is_right(node, start, connect, restarts, idle):
    gateway, values, is_over = start(), [os.urandom(1 << 20) for _ in range(8)], threading.Event()
    for key, value in enumerate(values):
        node.call("SET", key, value)
    requests = b"".join(encode("GET", key) for key in range(len(values)))
    replies = b"".join(b"$%d\r\n%b\r\n" % (len(value), value) for value in values)
    readers, checked = [connect(gateway) for _ in range(10)], [0] * 10
    others = [connect(gateway) for _ in range(idle)]

    def check(number):
        connection = readers[number].socket
        while not is_over.is_set():
            connection.sendall(requests)
            position = 0
            while position < len(replies):
                part = connection.recv(1 << 16)
                is_right = bool(part) and replies.startswith(part, position)
                assert is_right, f"{len(part)} wrong bytes at {position}"
                position += len(part)
                checked[number] += len(part)
                time.sleep(0.002)  # A slow reader leaves output in the gateway.

    with ThreadPoolExecutor(len(readers)) as threads:
        checks = [threads.submit(check, number) for number in range(len(readers))]
        try:
            for _ in range(restarts):
                goal = sum(checked) + len(replies)
                gateway.wait_until(lambda g=goal: sum(checked) > g or checks[0].done())
                gateway.restart()
                for failed in filter(lambda one: one.done(), checks):
                    failed.result()
        finally:
            is_over.set()
    assert [one.result() for one in checks] == [None] * len(readers)
    assert {wire.call("PING") for wire in readers + others} == {b"PONG"}
    print(f"{restarts} restarts beside {idle} idle clients: {sum(checked) >> 20} MiB, all right")


def test_one_session_tells_a_new_leader_of_the_subscribers_during_a_restart(node, start, connect):
    gateway = start()
    connect(gateway, "SUBSCRIBE news")
    newest = max(node.call("KV", "SESSION", "LIST"))
    # Only this gateway's sessions may tell of it.
    node.call("RAFT", "GATEWAY", "CLOSE", *range(newest - 7))
    with gateway.restarting():
        gateway.wait_until(lambda: len(node.call("KV", "SESSION", "LIST")) <= 1)
        assert len(node.call("KV", "SESSION", "LIST")) == 1


def test_a_broken_installation_is_refused_and_a_new_one_is_loaded(node, start, connect, tmp_path):
    shutil.copytree(ROOT / "raftkv", tmp_path / "raftkv", ignore=shutil.ignore_patterns("node_m*"))
    module = tmp_path / "raftkv/gateway/server.py"
    gateway, text = start(source=tmp_path), module.read_text()
    wire = connect(gateway, "INCR n")
    module.write_text("import missing_dependency\n")
    gateway.signal(signal.SIGUSR2)
    gateway.wait_until(lambda: gateway.has_logged("not restarting.*missing_dependency"))
    assert wire.call("INCR", "n") == 2
    module.write_text(text.replace("taking over", "the new release takes over"))
    gateway.password_file.write_text("mistyped\n")
    gateway.signal(signal.SIGUSR2)
    gateway.wait_until(lambda: gateway.has_logged("(not restarting.*WRONGPASS|restarting)"))
    assert wire.call("INCR", "n") == 3
    gateway.password_file.write_text("GATEWAY_PASSWORD\n")
    gateway.restart()
    assert wire.call("INCR", "n") == 4
    assert gateway.has_logged("the new release takes over 1 clients")


@pytest.mark.long
def test_a_gateway_restarts_although_nobody_reads_its_output_any_more(cluster, node, connect):
    gateway = ClusterGateway(cluster)
    command = [*gateway._program(), *gateway._arguments(())]
    with (
        gateway.log.open("w") as log,
        subprocess.Popen(
            command, env=gateway._environment(), stdout=subprocess.PIPE, stderr=log
        ) as process,
    ):
        try:
            assert process.stdout.readline().startswith(b"listening on")
            process.stdout.close()
            wire = connect(gateway)
            process.send_signal(signal.SIGUSR2)
            gateway.wait_until(lambda: gateway.has_logged("taking over"))
            assert wire.call("INCR", "n") == 1
        finally:
            process.kill()


def test_a_write_in_flight_is_executed_once_through_restarts_in_an_outage(node, start, connect):
    gateway = start()
    wire = connect(gateway, "INCR n")
    node.pause()
    wire.send(encode("INCR", "n"))
    gateway.restart()
    gateway.restart()
    node.resume()
    assert [wire.read(), wire.call("INCR", "n")] == [2, 3]


@pytest.mark.long
def test_a_blocked_command_waits_only_for_the_rest_of_its_timeout(node, start, connect):
    gateway = start()
    wire = connect(gateway)
    wire.send(encode("BRPOP", "jobs", 8))
    wait_until_blocked(gateway, node, 1)
    # It would never end if each restart began its timeout again.
    for _ in range(30):
        gateway.restart()
        with contextlib.suppress(TimeoutError):
            wire.socket.settimeout(0.5)
            assert wire.read() is None
            return
    pytest.fail("it still waits")


@pytest.mark.long
def test_thousands_of_clients_are_kept(node, start, connect):
    gateway = start()
    wires = [connect(gateway) for _ in range(3000)]
    for wire in wires[:1000]:
        wire.send(encode("BRPOP", "jobs", 0))
    wait_until_blocked(gateway, node, 1000)
    gateway.restart()
    node.call("LPUSH", "jobs", *range(1000))
    assert sorted(int(wire.read()[1]) for wire in wires[:1000]) == list(range(1000))
    assert [wire.call("INCR", "n") for wire in wires] == list(range(1, 3001))


@pytest.mark.long
@pytest.mark.parametrize("loss", ["session", "password"])
def test_a_client_is_closed_if_it_has_lost_its_session_or_login(node, start, connect, loss):
    gateway = start()
    node.call("ACL", "SETUSER", "other", "on", ">pw", "~*", "+@all")
    wire = connect(gateway, "AUTH other pw")
    wire.send(encode("BRPOP", "jobs", 0))
    wait_until_blocked(gateway, node, 1)
    with gateway.restarting():
        gateway.wait_until(lambda: gateway.has_logged("restarting"))
        wait_until_blocked(gateway, node, 0)
        gateway.pause()
        if loss == "password":
            node.call("ACL", "SETUSER", "other", "resetpass", ">new")
        else:
            (newest,) = node.call("RAFT", "GATEWAY", "OPEN", 1)
            node.call("RAFT", "GATEWAY", "CLOSE", *range(max(newest - 500, 1), newest))
        node.call("LPUSH", "jobs", "a")
        gateway.resume()
    assert is_closed(wire), "the wait took no job, so an error would only stop the worker"
    assert node.call("LLEN", "jobs") == 1


@pytest.mark.long
def test_a_unix_socket_stays_through_a_restart_and_is_removed_in_the_end(cluster, start, connect):
    path = cluster.directory / "s"
    gateway = start("--listen", path)
    gateway.address = str(path)
    wire = connect(gateway)
    gateway.restart()
    assert wire.call("PING") == connect(gateway).call("PING") == b"PONG"
    gateway.signal(signal.SIGTERM)
    assert (gateway.process.wait(60), path.exists(), is_closed(wire)) == (0, False, True)


@pytest.mark.long
def test_a_plain_gateway_keeps_only_its_port(cluster, node, stack):
    gateway = ClusterGateway(cluster, mode=["--no-resume"])
    stack.enter_context(gateway).wait_until(lambda: "listening on" in gateway._output())
    address = Endpoint(gateway.address, cluster.app)
    with Wire(address) as wire:
        gateway.restart()
        assert is_closed(wire)
    assert call(address, "INCR", "n") == 1


class ProfiledGateway(ClusterGateway):
    """Takes its nodes and its login from a profile, as the shipped unit does."""

    def __init__(self, cluster):
        super().__init__(cluster)
        self.profile = cluster.directory / "gateway.toml"
        self._settings = {
            "nodes": [f"rediss://{address}" for address in cluster.addresses],
            "cacert": str(cluster.app.cacert),
            "user": "gateway",
            "password_file": str(self.password_file),
        }
        self.write_profile()

    def write_profile(self, **changes):
        settings = self._settings | changes
        self.profile.write_text("".join(f"{k} = {json.dumps(v)}\n" for k, v in settings.items()))

    def _arguments(self, _overrides):
        addresses = ["--listen", self.address, "--metrics", self.metrics_address]
        return ["gateway", "--profile", str(self.profile), *addresses]


def test_sigusr2_is_refused_after_a_typo_in_the_profile(cluster, node, stack, connect, tmp_path):
    gateway = stack.enter_context(ProfiledGateway(cluster))
    gateway.wait_until_ready()
    wire = connect(gateway)
    (tmp_path / "other").write_text("ANOTHER_PASSWORD\n")
    (tmp_path / "other").chmod(0o600)
    port = free_port()
    for cause, typo in {
        "WRONGPASS": {"user": "gatewya"},
        "cannot serve clients.*WRONGPASS": {"password_file": str(tmp_path / "other")},
        f"127.0.0.1:{port}": {"nodes": [f"rediss://127.0.0.1:{port}"]},
        "not to the pinned": {"cluster_id": "f" * 32},
    }.items():
        gateway.write_profile(**typo)
        gateway.log_start = gateway.log.stat().st_size
        gateway.signal(signal.SIGUSR2)
        gateway.wait_until(lambda: gateway.has_logged("(not )?restarting"))
        assert gateway.has_logged(f"not restarting.*{cause}"), gateway.log.read_text()
        assert wire.call("PING") == b"PONG"


# Modules and packages that a process does not need to resume clients.
LOADED_LATER = (
    "aiohttp", "cryptography", "prometheus_client", "raftkv.client._sync", "raftkv.config.schema",
    "raftkv.gateway.tls", "raftkv.observe", "raftkv.server", "raftkv.types.cluster",
    "raftkv.types.status", "raftkv.kv", "raftkv.config.limits", "rich",
)  # fmt: skip


def test_clients_are_taken_over_before_anything_else_is_loaded(
    cluster, node, stack, connect, monkeypatch
):
    monkeypatch.setenv("PYTHONPROFILEIMPORTTIME", "1")
    gateway = stack.enter_context(ProfiledGateway(cluster))
    gateway.wait_until_ready()
    wire = connect(gateway)
    gateway.restart()
    assert wire.call("INCR", "n") == 1
    output = gateway.log.read_text().rpartition("handing over")[2].partition("taking over")[0]
    loaded = re.findall(r"^import time:.*\| +(\S+)$", output, re.MULTILINE)
    assert "raftkv.gateway.server" in loaded
    assert not set(LOADED_LATER).intersection(loaded)
    # A later import could find the files of another release.
    gateway.wait_until(lambda: "prometheus_client" in gateway.log.read_text().split("taking")[-1])
    assert gateway.metric("resumed_total") == 1


def test_a_plain_gateway_of_0_7_0_with_tls_refuses_sigusr2_and_keeps_serving(
    cluster, node, stack, tmp_path
):
    installed = tmp_path / "installed"
    installed.symlink_to(require_release("0.7.0", tmp_path / "old"))
    gateway = stack.enter_context(ClusterGateway(cluster, source=installed, mode=()))
    gateway.wait_until(lambda: gateway.has_logged("the leader is"))
    with Wire(Endpoint(gateway.address, cluster.app)) as wire:
        installed.unlink()
        installed.symlink_to(ROOT)
        gateway.signal(signal.SIGUSR2)
        gateway.wait_until(lambda: gateway.has_logged("(not )?restarting"))
        assert gateway.has_logged("not restarting.* --no-resume"), gateway.log.read_text()
        assert wire.call("PING") == b"PONG"
    assert call(Endpoint(gateway.address, cluster.app), "PING") == b"PONG"


def test_a_gateway_without_options_resumes_also_after_a_restart_into_0_7_0(
    cluster, node, stack, connect, tmp_path
):
    installed = tmp_path / "installed"
    installed.symlink_to(ROOT)
    gateway = stack.enter_context(ClusterGateway(cluster, source=installed, mode=()))
    gateway.wait_until_ready()
    wire = connect(gateway)
    for count, tree in enumerate((ROOT, require_release("0.7.0", tmp_path / "old")), 1):
        installed.unlink()
        installed.symlink_to(tree)
        gateway.restart()
        assert wire.call("INCR", "n") == count


# Does what a thread that imports a module or resolves a name may do at the worst moments: it opens
# files just before the restart places its sockets, and reads and closes them just afterwards.
BUSY_THREAD = """
import contextlib, os, runpy, signal

opened, block, execve = [], signal.pthread_sigmask, os.execve

def open_files(how, signals):
    if how == signal.SIG_BLOCK:
        opened.extend(os.open(os.devnull, os.O_RDONLY) for _ in range(3))
    return block(how, signals)

def close_files(*arguments):
    for descriptor in opened:
        with contextlib.suppress(OSError):
            os.read(descriptor, 1)
        os.close(descriptor)
    execve(*arguments)

signal.pthread_sigmask, os.execve = open_files, close_files
runpy.run_module("raftkv", run_name="__main__")
"""


class GatewayWithBusyThread(ClusterGateway):
    def _program(self):
        (program := self.log.with_name("busy_thread.py")).write_text(BUSY_THREAD)
        return [sys.executable, str(program)]


def test_a_thread_that_uses_files_during_a_restart_costs_no_client(cluster, node, stack, connect):
    gateway = stack.enter_context(GatewayWithBusyThread(cluster))
    gateway.wait_until_ready()
    wire = connect(gateway)
    for count in (1, 2, 3):
        gateway.restart()
        assert wire.call("INCR", "n") == count


def test_a_client_that_expects_tls_is_refused_and_the_log_names_both_remedies(cluster, start):
    gateway = start()
    with pytest.raises(ssl.SSLError):
        call(Endpoint(gateway.address, cluster.app), "PING")
    gateway.wait_until(lambda: gateway.has_logged("closing.*--listen-cert.*--no-resume"))
