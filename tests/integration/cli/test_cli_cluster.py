"""`raftkv up` and the commands of a user, on real processes."""

from __future__ import annotations

import contextlib
import json
import os
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest
import redis

from raftkv import Client
from raftkv.deploy.cluster_files import default_gateway_port
from raftkv.deploy.ports import are_free, is_free
from raftkv.deploy.processes import load_record
from tests.support import waiting
from tests.support.cli.process import WAIT_S, raftkv
from tests.support.free_ports import free_base_port, free_port
from tests.support.repo import ROOT

pytestmark = pytest.mark.slow


class Up:
    """A running `raftkv up` and what it has printed."""

    def __init__(self, directory: Path, base_port: int, *options: str) -> None:
        self.directory = directory
        self.nodes = ",".join(f"127.0.0.1:{base_port + number}" for number in range(3))
        self.lines: list[str] = []
        self._changed = threading.Condition()
        self.process = subprocess.Popen(
            [sys.executable, "-u", "-m", "raftkv", "up",
             "--dir", str(directory), "--base-port", str(base_port), *options],
            stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
            env={**os.environ, "PYTHONPATH": str(ROOT)},
        )  # fmt: skip
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def _read(self) -> None:
        assert self.process.stdout is not None
        for line in self.process.stdout:
            with self._changed:
                self.lines.append(line.rstrip("\n"))
                self._changed.notify_all()

    def wait_for(self, words: str) -> str:
        """Return the first line with these words, as soon as there is one."""

        def found() -> str | None:
            return next((line for line in self.lines if words in line), None)

        with self._changed:
            self._changed.wait_for(lambda: found() or self.process.poll() is not None, WAIT_S)
        if found() is None:
            self._reader.join(5)
        line = found()
        assert line is not None, "\n".join(self.lines)
        return line

    def pid_of(self, node_id: str) -> int:
        return int(json.loads((self.directory / f"{node_id}.pid").read_text())["pid"])

    def stop(self) -> int:
        """Press Ctrl-C and return the exit code."""
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGINT)
        code = self.process.wait(WAIT_S)
        self._reader.join(5)
        assert self.process.stdout is not None
        self.process.stdout.close()
        return code


Start = Callable[..., Up]


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    """Start `raftkv up`, always in the same directory; stopped at the end."""
    base_port = free_base_port()
    started: list[Up] = []

    def launch(*options: str, gateway: bool = False) -> Up:
        options = options if gateway else ("--no-gateway", *options)
        started.append(Up(tmp_path / "cluster", base_port, *options))
        return started[-1]

    yield launch
    for up in started:
        if up.process.poll() is None:
            up.stop()
    raftkv("down", "--dir", str(tmp_path / "cluster"))


wait_until = partial(waiting.wait_until, limit_s=WAIT_S, pause_s=0.05)


def test_up_serves_every_command_on_every_node_and_stops_cleanly(start: Start) -> None:
    up = start(gateway=True)
    up.wait_for("Ready:")
    addresses = up.nodes.split(",")
    assert raftkv("set", "greeting", "hello", nodes=addresses[0]) == (0, "OK\n", "")
    for address in addresses:
        assert raftkv("get", "greeting", nodes=address) == (0, "hello\n", "")
        assert raftkv("incr", "visits", nodes=address)[0] == 0
    assert raftkv("get", "visits", nodes=up.nodes)[1] == "3\n"

    def is_shown_whole() -> bool:
        code, output, _ = raftkv("status", "--json", nodes=addresses[1])
        statuses = json.loads(output) if code == 0 else []
        names = [status.get("node") for status in statuses]
        roles = sorted(str(status.get("role")) for status in statuses)
        return (names, roles) == (["n1", "n2", "n3"], ["follower", "follower", "leader"])

    # A busy machine may be in an election at any one moment.
    wait_until(is_shown_whole)
    wait_until(lambda: "leads at" in raftkv("status", nodes=up.nodes)[1])
    members = json.loads(raftkv("member", "list", "--json", nodes=up.nodes)[1])
    assert [member["client"] for member in members] == addresses

    code, output, _ = raftkv("cli", "--typed", "-e", "SET a 1", "-e", "INCR a", nodes=up.nodes)
    assert (code, output) == (0, "OK\n(integer) 2\n")
    assert raftkv("incr", "greeting", nodes=up.nodes)[0] == 1

    assert up.stop() == 0
    assert [line for line in up.lines if line.endswith(" stopped")] == [
        "n1 stopped", "n2 stopped", "n3 stopped",
    ]  # fmt: skip
    assert not list(up.directory.glob("*.pid"))


def test_data_is_kept_between_runs(start: Start) -> None:
    up = start()
    up.wait_for("Ready:")
    assert raftkv("mset", "a", "1", "b", "2", nodes=up.nodes)[0] == 0
    assert up.stop() == 0
    up = start()
    up.wait_for("Ready:")
    assert raftkv("mget", "a", "b", nodes=up.nodes)[1] == "1\n2\n"
    assert up.stop() == 0


@pytest.mark.long
def test_a_second_up_says_that_the_cluster_runs(start: Start) -> None:
    up = start()
    up.wait_for("Ready:")
    code, _, errors = raftkv("up", "--dir", str(up.directory))
    assert code == 4
    assert "already running" in errors
    assert f"n1 (process {up.pid_of('n1')})" in errors


def test_a_node_that_dies_is_shown_and_its_cluster_goes_on(start: Start) -> None:
    up = start()
    leader = up.wait_for("leads in term").split()[0]
    up.wait_for("Ready:")
    assert raftkv("set", "a", "1", nodes=up.nodes)[0] == 0
    os.kill(up.pid_of(leader), signal.SIGKILL)
    up.wait_for(f"{leader} ended (killed by SIGKILL)")
    assert f"{leader}.log" in up.wait_for("Full log")
    with Client(up.nodes, deadline_s=WAIT_S) as client:
        assert client.get("a") == b"1"
        client.set("a", "2")

    def is_shown_without_it() -> bool:
        code, output, _ = raftkv("status", nodes=up.nodes)
        return code == 0 and "2 of 3 nodes answer" in output

    wait_until(is_shown_without_it)
    assert up.stop() == 0


def plain_reply(address, *command):
    """Return the reply or the error that a client without cluster support gets."""
    with redis.Redis.from_url(f"redis://{address}", decode_responses=True) as plain:
        try:
            return plain.execute_command(*command)
        except redis.RedisError as error:
            return error


def test_every_port_of_a_new_cluster_serves_a_plain_client(start: Start) -> None:
    up = start()
    up.wait_for("Ready:")
    addresses = up.nodes.split(",")
    for address in addresses:
        assert plain_reply(address, "RAFT", "ROUTING") == "proxy"
        wait_until(lambda at=address: plain_reply(at, "SET", "last", at) is True)
        wait_until(lambda at=address: plain_reply(at, "GET", "last") == at)
    assert up.stop() == 0

    up = start("--routing", "redirect")
    up.wait_for("Ready:")

    def redirects() -> int:
        replies = [plain_reply(address, "SET", "a", "1") for address in addresses]
        return sum(isinstance(reply, redis.exceptions.MovedError) for reply in replies)

    wait_until(lambda: redirects() == 2)
    assert 'on_follower = "proxy"' in (up.directory / "node1.toml").read_text()


def test_killed_nodes_are_started_again_with_the_settings_of_the_run(start, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("RAFTKV_WRITES_ON_FOLLOWER", "redirect")
        up = start("--set", "limits.maxmemory=5000000")
    up.wait_for("Ready:")
    restart = ("up", "--restart", "--dir", str(up.directory))
    assert "Every node" in raftkv(*restart)[1]
    for node, address in zip(("n1", "n2", "n3"), up.nodes.split(","), strict=True):
        os.kill(up.pid_of(node), signal.SIGKILL)
        up.wait_for(f"{node} ended")
        code, output, errors = raftkv(*restart)
        assert code == 0, output + errors
        assert f"Starting {node} again" in output
        up.wait_for(f"{node} was started again")
        assert plain_reply(address, "CONFIG GET", "maxmemory") == {"maxmemory": "5000000"}
        assert plain_reply(address, "RAFT", "ROUTING") == "redirect"
    os.kill(up.pid_of("n1"), signal.SIGKILL)
    wait_until(lambda: "n1 ended" in up.lines)
    assert up.stop() == 0
    assert all(is_free(address) for address in up.nodes.split(","))


def test_the_gateway_resumes_once_up_is_ready_and_is_managed_like_a_node(start, tmp_path):
    port, password = free_port(), tmp_path / "password"
    password.write_text("secret\n")
    password.chmod(0o600)
    up = start("--gateway", str(port), "--set", f"security.password_file={password}", gateway=True)
    url = up.wait_for("URL:").split()[1]
    with redis.from_url(url, password="secret", socket_timeout=WAIT_S) as store:
        store.client_setname("kept")
        os.kill(up.pid_of(up.wait_for(" leads").split()[0]), signal.SIGKILL)
        assert (store.incr("visits"), store.client_getname()) == (1, "kept")
    os.kill(up.pid_of("gateway"), signal.SIGKILL)
    up.wait_for("gateway ended")
    code, output, errors = raftkv("up", "--restart", "--dir", str(up.directory))
    assert code == 0, output + errors
    with redis.from_url(url, password="secret", socket_timeout=WAIT_S) as store:
        assert store.incr("visits") == 2
    assert up.stop() == 0
    assert are_free([port])


def test_a_detached_gateway_needs_a_free_port_and_stops_with_down(tmp_path):
    base_port, port = free_base_port(), free_port()
    up = ("up", "-d", "--nodes", "1", "--dir", str(tmp_path), "--base-port", str(base_port))
    try:
        assert raftkv(*up, "--gateway", str(base_port))[0] == 2
        with socket.create_server(("127.0.0.1", port)):
            code, _, errors = raftkv(*up, "--gateway", str(port))
        assert (code, "another port with --gateway" in errors) == (4, True)
        assert not list(tmp_path.glob("*.pid"))
        assert f"URL:   redis://127.0.0.1:{port}" in raftkv(*up, "--gateway", str(port))[1]
    finally:
        _, output, _ = raftkv("down", "--dir", str(tmp_path))
    assert output == "gateway stopped\nn1 stopped\n"
    assert are_free([port])


def test_the_default_gateway_resumes_subscribers_and_its_death_is_no_failure(start, tmp_path):
    password = tmp_path / "password"
    password.write_text("secret\n")
    password.chmod(0o600)
    up = start("--set", "security.password_file=../password", gateway=True)
    url = up.wait_for("URL:").split()[1]
    with redis.from_url(url, password="secret", socket_timeout=WAIT_S) as store:
        assert store.config_get("durable-pubsub") == {"durable-pubsub": "yes"}
        with store.pubsub() as subscriber:
            subscriber.subscribe("news")
            assert subscriber.get_message(timeout=WAIT_S)["type"] == "subscribe"
            os.kill(up.pid_of(up.wait_for(" leads").split()[0]), signal.SIGKILL)
            store.publish("news", "after")
            assert subscriber.get_message(timeout=WAIT_S)["data"] == b"after"
    os.kill(up.pid_of("gateway"), signal.SIGKILL)
    up.wait_for("gateway ended (killed by SIGKILL)")
    assert up.stop() == 0
    assert not [line for line in up.lines if "cannot check" in line]


class Detached:
    """A cluster of one node, run with `raftkv up --detach`."""

    def __init__(self, directory):
        self.directory, self.base_port = directory, free_base_port()
        self.node = f"127.0.0.1:{self.base_port}"
        self.port = default_gateway_port(self.base_port)
        self.url_line = f"URL:   redis://127.0.0.1:{self.port}\n"

    def run(self, *words):
        code, output, errors = raftkv(*words, "--dir", str(self.directory))
        assert (code, errors) == (0, ""), output
        return output

    def up(self, *options):
        output = self.run("up", "-d", "--nodes", "1", "--base-port", str(self.base_port), *options)
        assert f"\nReady: {self.node}\n" in output
        return output

    def kill_the_node(self):
        record = load_record(self.directory / "n1.pid")
        record.kill()
        wait_until(lambda: not record.is_alive() and is_free(self.node))


@pytest.fixture
def detached(tmp_path):
    yield (cluster := Detached(tmp_path))
    cluster.run("down")
    assert are_free([cluster.port])


@pytest.mark.parametrize("is_pinned", [False, pytest.param(True, marks=pytest.mark.long)])
def test_up_names_the_command_that_lets_a_grown_cluster_begin_again(start, is_pinned):
    up = start("--nodes", "1")
    up.wait_for("Ready:")
    node, port = up.nodes.split(",")[0], free_base_port(1)
    with Client(node, deadline_s=WAIT_S) as client:
        client.member_add("n2", f"127.0.0.1:{port}", f"127.0.0.1:{port + 100}")
    if is_pinned:
        assert raftkv("pin", str(up.directory / "node1.toml"), nodes=node)[0] == 0
    assert up.stop() == 0
    shutil.rmtree(up.directory / "data")
    # By the second time, the node has a directory again.
    for _ in range(2):
        up = start()
        command = up.wait_for("have no data").split("`")[1]
        wait_until(lambda: "waiting to join" in raftkv("status", nodes=node)[1])
        up.stop()
    subprocess.run(shlex.split(command), check=True)
    start("--nodes", "1").wait_for("Ready:")


def test_up_serves_a_new_cluster_after_a_wipe_that_the_gateway_has_outlived(detached):
    detached.up()
    for start in (detached.up, lambda: detached.run("up", "--restart"), None):
        assert plain_reply(f"127.0.0.1:{detached.port}", "INCR", "n") == 1
        if start:
            detached.kill_the_node()
            shutil.rmtree(detached.directory / "data" / "n1")
            assert detached.url_line in start()


def test_up_goes_on_without_a_default_gateway_that_cannot_bind_or_log_in(detached, monkeypatch):
    with socket.create_server(("127.0.0.1", detached.port)):
        output = detached.up()
    assert f"no gateway: 127.0.0.1:{detached.port} is in use" in output
    assert "URL:" not in output
    plain_reply(detached.node, "ACL", "SETUSER", "default", ">secret")
    assert "no gateway: it cannot log in: NOAUTH" in detached.run("up", "--restart")
    assert are_free([detached.port])
    monkeypatch.setenv("RAFTKV_PASSWORD", "secret")
    assert detached.run("up", "--restart").endswith(detached.url_line)

    # The gateway that outlives its node is no obstacle. Without a password, the next one exits.
    detached.kill_the_node()
    monkeypatch.delenv("RAFTKV_PASSWORD")
    monkeypatch.setenv("RAFTKV_USER", "gateway")
    output = detached.up()
    assert "gateway ended (exit code 2" in output
    assert "cannot check that durable Pub/Sub is in force" in output
    assert "URL:" not in output


def test_durable_pubsub_is_in_force_until_it_is_turned_off(detached):
    question = (detached.node, "CONFIG GET", "durable-pubsub")
    assert detached.url_line in detached.up()
    assert plain_reply(*question) == {"durable-pubsub": "yes"}
    wait_until(lambda: plain_reply(detached.node, "CONFIG SET", "durable-pubsub", "no") is True)
    assert detached.run("down") == "n1 stopped\n"
    assert "undoes an earlier `CONFIG SET" in detached.up("--durable-pubsub", "--no-gateway")
    assert plain_reply(*question) == {"durable-pubsub": "yes"}
    assert are_free([detached.port])
    detached.run("down")
    detached.up("--no-durable-pubsub", "--no-gateway")
    assert plain_reply(*question) == {"durable-pubsub": "no"}
    detached.run("down")
    assert "was turned off earlier" in detached.up("--no-gateway")
    assert "durable_pubsub" not in (detached.directory / "node1.toml").read_text()


def test_up_refuses_nodes_with_only_a_tls_port(tmp_path):
    port = free_base_port()
    raftkv("init", "--nodes", "1", "--dir", str(tmp_path), "--base-port", str(port))
    path = tmp_path / "node1.toml"
    text = path.read_text().replace("\nclient = ", "\nclient_tls = ", 1)
    path.write_text(f'{text}\n[tls]\ncert_file = "c"\nkey_file = "k"\n')
    code, _, errors = raftkv("up", "-d", "--dir", str(tmp_path))
    assert (code, "needs a plain client port" in errors) == (2, True), errors
    assert raftkv("down", "--dir", str(tmp_path))[0] == 0


def test_a_detached_cluster_serves_until_down_stops_it(tmp_path: Path) -> None:
    directory = str(tmp_path / "cluster")
    base_port = free_base_port()
    nodes = f"127.0.0.1:{base_port}"
    with contextlib.ExitStack() as cleaning:
        cleaning.callback(raftkv, "down", "--dir", directory)
        code, output, errors = raftkv(
            "up", "--dir", directory, "--base-port", str(base_port), "--detach", "--no-gateway"
        )
        assert code == 0, output + errors
        assert "Ready:" in output
        assert raftkv("set", "a", "1", nodes=nodes)[0] == 0
        code, output, _ = raftkv("down", "--dir", directory)
        assert code == 0
        assert output == "n1 stopped\nn2 stopped\nn3 stopped\n"
    assert raftkv("get", "a", "--deadline", "0.1", nodes=nodes)[0] == 1


def test_nodes_whose_up_was_killed_are_found_and_stopped(start: Start) -> None:
    up = start()
    up.wait_for("Ready:")
    up.process.kill()
    up.stop()
    code, _, errors = raftkv("up", "--dir", str(up.directory))
    assert code == 4
    assert "already running" in errors
    assert raftkv("set", "a", "1", nodes=up.nodes)[0] == 0
    code, output, _ = raftkv("down", "--dir", str(up.directory))
    assert code == 0
    assert output == "n1 stopped\nn2 stopped\nn3 stopped\n"


def test_up_stops_its_nodes_when_nobody_reads_what_it_writes(tmp_path: Path) -> None:
    """As in `raftkv up | head -1`, and when a terminal is closed."""
    directory, base_port = tmp_path / "here", free_base_port()
    with subprocess.Popen(
        [sys.executable, "-u", "-m", "raftkv", "up",
         "--dir", str(directory), "--base-port", str(base_port)],
        stdout=subprocess.PIPE, stderr=subprocess.DEVNULL,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
    ) as process:  # fmt: skip
        assert process.stdout is not None
        assert process.stdout.readline().startswith(b"Starting")
        process.stdout.close()
        assert process.wait(WAIT_S) == 0
    code, output, _ = raftkv("down", "--dir", str(directory))
    assert code == 0
    assert "Nothing is running" in output
    assert are_free([base_port])


def test_up_says_what_it_cannot_write(tmp_path: Path) -> None:
    directory = tmp_path / "here"
    (directory / "n2.log").mkdir(parents=True)
    code, _, errors = raftkv("up", "--dir", str(directory), "--base-port", str(free_base_port()))
    assert code == 1
    assert "n2.log" in errors
    assert "Traceback" not in errors
    code, output, _ = raftkv("down", "--dir", str(directory))
    assert "Nothing is running" in output


def test_status_watch_goes_on_until_it_is_interrupted(start: Start) -> None:
    up = start()
    up.wait_for("Ready:")
    with subprocess.Popen(
        [sys.executable, "-u", "-m", "raftkv", "status", "--watch", "--interval", "0.1"],
        stdout=subprocess.PIPE, text=True,
        env={**os.environ, "PYTHONPATH": str(ROOT), "RAFTKV_NODES": up.nodes},
    ) as watching:  # fmt: skip
        assert watching.stdout is not None
        rounds = 0
        for line in watching.stdout:
            rounds += "3 of 3 nodes answer" in line
            if rounds == 3:
                break
        watching.send_signal(signal.SIGINT)
        watching.stdout.read()
        assert watching.wait(WAIT_S) == 0


def test_a_start_that_fails_shows_exit_code_and_log(tmp_path: Path) -> None:
    directory = tmp_path / "cluster"
    base_port = free_base_port()
    assert raftkv("init", "--dir", str(directory), "--base-port", str(base_port))[0] == 0
    # `init` writes the secret where it is called; here it is missing, or no file at all.
    (directory / "data" / "peer.secret").mkdir(parents=True)
    code, output, errors = raftkv("up", "--dir", str(directory), "--detach")
    assert code == 1
    assert "ended (exit code" in output
    assert "a node ended" in errors
    assert not list(directory.glob("*.pid"))


@pytest.mark.long
def test_the_client_follows_the_leader_through_its_end(start: Start) -> None:
    up = start()
    up.wait_for("Ready:")
    with Client(up.nodes.split(",")[0], deadline_s=WAIT_S) as client:
        client.set("n", "0")
        (leader,) = [status.node_id for status in client.status() if status.is_leader]
        os.kill(up.pid_of(leader), signal.SIGKILL)
        # Once its end has reached this machine's sockets, no write is left in doubt.
        up.wait_for(f"{leader} ended")
        client.set("after", "1")
        wait_until(lambda: any(status.is_leader for status in client.status()))
        assert client.get("after") == b"1"
