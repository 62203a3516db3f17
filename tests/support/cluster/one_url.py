"""The code blocks of docs/howto/one-url.md and its alternatives, pointed at a test cluster."""

import contextlib
import os
import re
import signal
import socket
import subprocess
import sys
from pathlib import Path

from tests.support.cluster.processes import WAIT_S, RealCluster, node_environment
from tests.support.cluster.tls import address_of, encrypt, make_certificates
from tests.support.cluster.wire import Wire
from tests.support.free_ports import free_port
from tests.support.repo import ROOT

PAGE = ROOT / "docs" / "howto" / "one-url.md"
PAGES = (PAGE, ROOT / "docs/reference/gateway.md", ROOT / "docs/reference/compatibility.md")


def code_block(start: str, *pages: Path) -> str:
    """Return the one code block of the pages that begins with `start`."""
    source = "".join(page.read_text() for page in pages or PAGES)
    blocks = re.findall(r"^```\w*\n(.*?)^```$", source, re.DOTALL | re.MULTILINE)
    (text,) = (one for one in blocks if one.startswith(start))
    return text


def user_commands() -> list[str]:
    """Return the commands that create the users `app` and `gateway`."""
    return code_block("ACL SETUSER app").splitlines()


def with_contrib(block: str) -> str:
    """Change an application's code block for use without the resuming gateway."""
    block = changed = re.sub(r', "?socket_timeout(=|": )60', "", block)
    for old, new in re.findall(r"^-(.*\n)((?:\+.*\n)+)", code_block("@@"), re.MULTILINE):
        changed = changed.replace(old, re.sub(r"(?m)^\+", "", new))
    assert changed != block or block.startswith("celery --app"), block
    return changed


class Manual:
    """Three nodes with TLS and the users of the page; a context manager.

    Attributes:
        port: Where the gateway or HAProxy listens.
        environment: That of the programs which `run` starts.
    """

    def __init__(self, directory: Path, *overrides: str):
        self.directory = directory
        self.port = free_port()
        self.environment = node_environment()
        self.cluster = RealCluster(directory, overrides=("writes.on_follower=proxy", *overrides))
        self._stack = contextlib.ExitStack()

    def __enter__(self):
        with contextlib.ExitStack() as stack:
            stack.enter_context(self.cluster)
            encrypt(self.cluster, make_certificates(self.directory / "etc"))
            password = self.directory / "etc" / "gateway-password"
            password.write_text("GATEWAY_PASSWORD\n")
            password.chmod(0o600)
            self.cluster.start_upgraded()
            self.send(user_commands())
            # A node's first check of a password may outlast a client's timeout on a busy machine.
            for node in self.cluster.nodes:
                for user in ("app", "gateway"):
                    node.call("AUTH", user, f"{user.upper()}_PASSWORD")
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_):
        self._stack.close()

    def send(self, commands):
        for line in commands:
            self.cluster.wait_until(lambda line=line: self._is_ok(line), line)

    def _is_ok(self, line):
        with Wire(self.cluster.wait_for_leader().client) as wire:
            return wire.call(*line.split()) in ("OK", b"OK")

    def block(self, start):
        """Return the code block that begins with `start`, with this cluster's paths and ports."""
        text = code_block(start)
        for node in self.cluster.nodes:
            text = text.replace(f"r{node.id[1:]}.example.net:7001", address_of(node))
        text = text.replace(":6379", f":{self.port}")
        return text.replace("/etc/raftkv", str(self.directory / "etc"))

    @property
    def url(self):
        return self.block("export REDIS_URL='rediss:").split("'")[1]

    @property
    def resuming_url(self):
        return self.block("export REDIS_URL='redis:").split("'")[1]

    def run(self, name, command):
        """Start a shell command, which writes to `name`.log and ends with this object."""
        with (self.directory / f"{name}.log").open("ab") as log:
            process = subprocess.Popen(
                ["sh", "-c", command], cwd=self.directory, env=self.environment,
                stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True,
            )  # fmt: skip
        self._stack.callback(end_group, process)
        return process

    def log(self, name):
        return (self.directory / f"{name}.log").read_text()

    def start_gateway(self):
        self._serve("gateway", f"{sys.executable} -m {self.block('raftkv gateway')}")

    def start_resuming_gateway(self):
        (self.directory / "etc/gateway.toml").write_text(self.block("# /etc/raftkv/gateway.toml"))
        options = f"--profile etc/gateway.toml --listen 127.0.0.1:{self.port}"
        self._serve("gateway", f"{sys.executable} -m raftkv gateway {options}")
        self.cluster.wait_until(lambda: " ready\n" in self.log("gateway"), "the gateway is ready")

    def add_cache(self):
        command = f"{self.block('raftkv cache add').strip()} --yes"
        nodes = ",".join(self.cluster.addresses)
        process = self.run("cache", f"{sys.executable} -m {command} --nodes {nodes}")
        assert process.wait(WAIT_S) == 0, self.log("cache")

    def start_haproxy(self, program):
        (self.directory / "haproxy.cfg").write_text(self.block("listen raftkv"))
        self._serve("haproxy", f"{program} -db -f haproxy.cfg")

    def _serve(self, name, command):
        process = self.run(name, f"exec {command}")

        def listens():
            assert process.poll() is None, self.log(name)
            with socket.socket() as attempt:
                return attempt.connect_ex(("127.0.0.1", self.port)) == 0

        self.cluster.wait_until(listens, f"{name} listens")

    def kill_each_node(self, work):
        """Kill every node while it leads, and call `work` while it is down."""
        for node in self.cluster.nodes:
            self.cluster.wait_until(
                lambda node=node: self.cluster.try_to_make_leader(node), f"{node.id} leads"
            )
            node.kill()
            work()
            node.start()
            self.cluster.wait_until_caught_up(node)

    def pause_the_leader(self, work):
        """Freeze the leader, call `work`, and let it return deposed."""
        leader = self.cluster.wait_for_leader()
        leader.pause()
        work()
        leader.resume()
        self.cluster.wait_until_caught_up(leader)

    def lose_the_majority(self):
        """Freeze the followers until the leader has refused two writes in a row."""
        leader = self.cluster.wait_for_leader()
        for node in self.cluster.others(leader):
            node.pause()

        def refuses():
            with contextlib.suppress(OSError):
                return "CLUSTERDOWN" in str(leader.call("SET", "probe", 1))

        for _ in range(2):
            self.cluster.wait_until(refuses, f"{leader.id} refuses writes")
        for node in self.cluster.others(leader):
            node.resume()


def end_group(process):
    """Kill a process that leads a session, with its children."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()
