"""Gateways for tests: a process to freeze, restart, move or take from git, or one in a thread."""

from __future__ import annotations

import asyncio
import contextlib
import http.client
import json
import re
import signal
import sys
import threading
from pathlib import Path

import uvloop

from raftkv.deploy.node_process import GatewayProcess
from raftkv.gateway.server import Gateway
from tests.support.cluster.processes import WAIT_S, node_environment
from tests.support.cluster.wire import Access, Endpoint
from tests.support.free_ports import free_port
from tests.support.waiting import wait_until


class PlainAccess(Access):
    """A login without TLS."""

    context = None


PLAIN_APP = PlainAccess(Path(), "app", "APP_PASSWORD")


def mode_options(source, *, resume):
    """Return the options that make the gateway of a source tree resume, or only relay."""
    command = Path(source) / "raftkv" / "cli" / "commands" / "gateway.py"
    if "--no-resume" in command.read_text():
        return [] if resume else ["--no-resume"]
    return ["--resume"] if resume else []


class ClusterGateway(GatewayProcess):
    """A resuming gateway with the login of the guide; it runs within its `with` block.

    Args:
        inside: Command prefix that runs it in a network namespace.
        source: The directory with its raftkv package, if not this tree.
        path: A Unix socket to listen on, in place of a port on loopback.
        mode: The options that say whether it resumes. Earlier releases need `--resume`.
    """

    def __init__(
        self, cluster, *options, name="resuming", inside=(), source=None, path="", mode=None
    ):
        if mode is None:
            mode = ["--resume"] if source else []
        self.password_file = cluster.directory / f"{name}-password"
        self.password_file.write_text("GATEWAY_PASSWORD\n")
        self.address = str(path) or f"127.0.0.1:{free_port()}"
        self.metrics_address = f"127.0.0.1:{free_port()}"
        self._inside, self._source = inside, source
        if hasattr(cluster, "app"):
            options = ("--cacert", cluster.app.cacert, *options)
        options = (*mode, "--nodes", ",".join(cluster.addresses), "--listen", self.address,
                   "--metrics", self.metrics_address, "--user", "gateway",
                   "--password-file", self.password_file, *options)  # fmt: skip
        super().__init__(name, cluster.directory, [*map(str, options)])

    @property
    def app_url(self):
        return f"redis://app:APP_PASSWORD@{self.address}"

    @property
    def app_entry(self):
        return Endpoint(self.address, PLAIN_APP)

    def __enter__(self):
        self.spawn()
        return self

    def __exit__(self, *_):
        self.kill()

    def _program(self):
        return [*self._inside, sys.executable, "-P", "-m", "raftkv"]

    def _environment(self):
        return node_environment() | ({"PYTHONPATH": str(self._source)} if self._source else {})

    def wait_until(self, condition):
        return wait_until(condition, limit_s=WAIT_S, details=self.log.read_text, pause_s=0.02)

    def wait_until_ready(self):
        self.wait_until(lambda: not self.unready_reason())

    def has_logged(self, pattern):
        """Whether a message since the latest start, or request to restart, begins like this."""
        return re.search(rf"^\S+ \w+ {pattern}", self._output(), re.MULTILINE) is not None

    @contextlib.contextmanager
    def restarting(self):
        """Send SIGUSR2, and after the block wait until the next program listens."""
        self.log_start = self.log.stat().st_size
        self.signal(signal.SIGUSR2)
        yield
        self.wait_until(lambda: "listening on" in self._output() or not self.is_running)
        assert self.is_running, self._output()

    def restart(self):
        with self.restarting():
            pass

    def memory_peak_bytes(self):
        status = Path(f"/proc/{self.pid}/status").read_text()
        return 1024 * int(status.partition("VmHWM:")[2].split()[0])

    def metric(self, name):
        return float(re.search(rf"\nraftkv_gateway_{name} (.*)", self.get("/metrics"))[1])

    def get(self, path):
        with contextlib.closing(
            http.client.HTTPConnection(self.metrics_address, timeout=WAIT_S)
        ) as port:
            port.request("GET", path)
            return port.getresponse().read().decode()

    def wait_until_unready(self, cause, words):
        """Wait until the log, the probe and the metric all say so."""
        self.wait_until(lambda: words in self.unready_reason())
        self.wait_until(lambda: json.loads(self.get("/readyz")).get("cause") == cause)
        assert "\nraftkv_gateway_ready 0.0\n" in self.get("/metrics")


@contextlib.contextmanager
def serving(nodes, listen="127.0.0.1:0", *, resume=True, **options):
    """Run a gateway in a thread; yield it, and a function that returns its statistics."""
    loop, errors = uvloop.new_event_loop(), []
    loop.set_exception_handler(lambda _, context: errors.append(context))
    thread = threading.Thread(target=loop.run_forever)
    thread.start()

    def run(work):
        return asyncio.run_coroutine_threadsafe(work, loop).result(30)

    async def statistics():
        return gateway.statistics()

    gateway = Gateway(nodes, listen, resume=resume, **options)
    try:
        run(gateway.start())
        yield gateway, lambda: run(statistics())
    finally:
        run(gateway.close())
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()
    assert not errors
