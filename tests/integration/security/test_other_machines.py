"""Other machines are refused while the cluster has no password, on every way in.

The node runs in one network namespace, a gateway there or in a second one, and the test's clients
outside of both.
"""

import contextlib
import http.client
import subprocess
import sys

import pytest

from raftkv.deploy.node_process import GatewayProcess
from tests.support.chaos import network
from tests.support.chaos.network import PacketLinks, node_address
from tests.support.cluster.processes import WAIT_S, RealCluster, node_environment
from tests.support.cluster.wire import Wire
from tests.support.releases import RELEASES, check_out
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

HOST = node_address(1)
NODE, PLAIN, RESUMING = (f"{HOST}:{port}" for port in (7001, 7379, 7380))
WAYS = (NODE, PLAIN, RESUMING)
OK = b"OK"


class Gateway(GatewayProcess):
    def __init__(self, directory, name, machine, *options):
        super().__init__(name, directory, [*options])
        self._machine = machine

    def _program(self):
        return [*PacketLinks.inside(self._machine), sys.executable, "-P", "-m", "raftkv"]

    def _environment(self):
        return node_environment()


class Machines:
    """A node on all addresses of its machine, and both kinds of gateway beside it."""

    def __init__(self, directory, stack):
        self.directory, self._stack = directory, stack
        stack.callback(PacketLinks(2, directory).close)
        cluster = stack.enter_context(RealCluster(directory, size=1))
        (self.node,) = cluster.nodes
        text = self.node.config.read_text()
        self.node.config.write_text(text.replace(self.node.client, NODE))
        self.node.inside = PacketLinks.inside(1)
        self.node.overrides = ("listen.client=0.0.0.0:7001", "listen.admin=0.0.0.0:7201")
        (directory / "password").write_text("pw\n")
        (directory / "password").chmod(0o600)

    def start_node(self, *overrides):
        self.node.spawn(*overrides)
        self.wait_until(lambda: admin("/readyz")[0] == 200)

    def start_gateway(self, name, machine, *options):
        gateway = Gateway(self.directory, name, machine, "--password-file", "password", *options)
        gateway.spawn()
        self._stack.callback(gateway.kill)
        self.wait_until(lambda: "listening on" in gateway.log.read_text())
        return gateway

    def start_gateways(self):
        for name, port in (("no-resume", 7379), ("resume", 7380)):
            options = (f"--{name}", "--nodes", "127.0.0.1:7001", "--listen", f"0.0.0.0:{port}")
            self.start_gateway(name, 1, *options)

    def run(self, machine, *arguments):
        done = subprocess.run(
            [*PacketLinks.inside(machine), sys.executable, "-m", "raftkv", *arguments],
            cwd=self.directory, env=node_environment(), stdin=subprocess.DEVNULL,
            capture_output=True, text=True, timeout=WAIT_S, check=False,
        )  # fmt: skip
        return done.stdout + done.stderr

    def wait_until(self, condition):
        def attempt():
            with contextlib.suppress(OSError):
                return condition()

        def logs():
            return "\n".join(one.read_text() for one in self.directory.rglob("*.log"))

        return wait_until(attempt, limit_s=WAIT_S, details=logs, pause_s=0.05)


def admin(path):
    with contextlib.closing(http.client.HTTPConnection(HOST, 7201, timeout=WAIT_S)) as port:
        port.request("GET", path)
        reply = port.getresponse()
        return reply.status, reply.read().decode()


def reply_at(address, *request):
    with Wire(address) as wire:
        return wire.call(*request)


def codes(*request):
    return [str(reply_at(way, *request)).split()[0] for way in WAYS]


@network.private
def test_other_machines_are_served_only_while_there_is_a_password_or_a_waiver(tmp_path):
    with contextlib.ExitStack() as stack:
        machines = Machines(tmp_path, stack)
        machines.start_node()
        machines.start_gateways()
        for request in (("SET", "k", "stranger"), ("AUTH", "default", "any"), ("HELLO", "3")):
            assert codes(*request) == ["DENIED"] * 3
        assert "raftkv acl reset" in str(reply_at(NODE, "PING"))
        assert [admin(path)[0] for path in ("/livez", "/metrics", "/api/status")] == [200, 200, 403]
        assert "protected_mode" in machines.run(2, "get", "k", "--nodes", NODE)
        far = machines.start_gateway("far", 2, "--nodes", NODE, "--listen", "127.0.0.1:7379")
        machines.wait_until(lambda: "DENIED" in far.log.read_text())
        for way in (PLAIN, RESUMING):
            assert machines.run(1, "exec", "--nodes", way, "SET", "k", "own") == "OK\n"

        # The refusal's advice. After the restart, the password exists only in the log.
        reset = ("acl", "reset", "--config", machines.node.config, "--password-file", "password")
        assert "new password" in machines.run(1, *reset, "--set", "listen.client=0.0.0.0:7001")
        machines.node.stop()
        machines.start_node()
        machines.wait_until(lambda: codes("GET", "k") == ["NOAUTH"] * 3)
        machines.wait_until(lambda: "ready" in far.log.read_text().replace("not ready", ""))
        assert admin("/api/status")[0] == 401

        waiting = [stack.enter_context(Wire(way)) for way in WAYS]
        assert all("NOAUTH" in str(wire.call("PING")) for wire in waiting)
        with Wire(NODE) as operator:
            assert operator.call("AUTH", "pw") == OK
            assert operator.call("ACL", "SETUSER", "default", "nopass") == OK
        for wire in waiting:
            with contextlib.suppress(ConnectionError):
                wire.socket.settimeout(WAIT_S)
                while wire.socket.recv(4096):
                    pass
        assert codes("GET", "k") == ["DENIED"] * 3

        machines.node.stop()
        machines.start_node("security.protected_mode=false")
        machines.wait_until(lambda: [reply_at(way, "GET", "k") for way in WAYS] == [b"own"] * 3)
        assert admin("/api/status")[0] == 200


@pytest.mark.long
@network.private
def test_gateways_protect_a_node_of_the_last_release(tmp_path):
    with contextlib.ExitStack() as stack:
        machines = Machines(tmp_path, stack)
        released = check_out(RELEASES["0.7.0"].commit, tmp_path / "released")
        machines.node.environment = {"PYTHONPATH": str(released)}
        machines.start_node()
        machines.start_gateways()
        assert codes("TYPE", "k") == ["b'none'", "DENIED", "DENIED"]
        assert reply_at(NODE, "ACL", "SETUSER", "default", ">pw") == OK
        machines.wait_until(lambda: codes("GET", "k") == ["NOAUTH"] * 3)
