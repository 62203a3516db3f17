"""The production profile: a cluster as the manual deploys it, for tests, chaos and benchmarks.

The nodes run the files of `raftkv init --hosts`. Only their directories and listen addresses
are changed, so that they fit on one machine. The users are those of docs/howto/one-url.md.

Addresses carry their login (`wire.Endpoint`): `node.client` is for the operator, as `default`, and
`entry` and `entries` are for applications, as `app`.

Without a delay or a bandwidth, the nodes use 127.0.0.2 and up, and need no privileges. With one,
they need the private network (`network.enter`, `network.private`). Only the links between nodes are
shaped: clients and the gateway are close to every node.
"""

from __future__ import annotations

import argparse
import contextlib
import http.client
import json
import math
import re
import signal
import subprocess
import sys
import threading
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from tests.support.chaos.network import PacketLinks, node_address
from tests.support.cluster.gateways import mode_options
from tests.support.cluster.one_url import user_commands
from tests.support.cluster.processes import WAIT_S, ClusterNode, RealCluster, node_environment
from tests.support.cluster.wire import Access, Endpoint
from tests.support.free_ports import claim_ports, free_port
from tests.support.loopback import loopback_address
from tests.support.releases import RELEASES, check_out
from tests.support.repo import ROOT

# `gateway` is a plain gateway, and `resume` a resuming one.
GATEWAYS = ("gateway", "resume")
VIAS = ("leader", "follower", *GATEWAYS)
_ROLES_POLL_S = 0.2


@dataclass(frozen=True)
class Profile:
    """The choices within the production profile.

    Attributes:
        delay_ms: Round-trip time between any two nodes.
        mbit: Bandwidth of each direction between two nodes, in Mbit/s; 0 for no limit.
        via: Where `entries` lead: one of `VIAS`, or None for all nodes.
        source: The directory with the raftkv package of `init`, the nodes and the gateway.
        released: Those of `gateway`, `n1`, `n2`, ... that run the latest release instead.
    """

    delay_ms: float = 0.0
    mbit: float = 0.0
    via: str | None = None
    source: Path = ROOT
    released: tuple[str, ...] = ()

    @property
    def is_shaped(self) -> bool:
        return bool(self.delay_ms or self.mbit)

    def __str__(self) -> str:
        chosen = {"--delay-ms": self.delay_ms, "--mbit": self.mbit, "--via": self.via}
        chosen["--released"] = " ".join(self.released)
        given = [f"{name} {value}".removesuffix(".0") for name, value in chosen.items() if value]
        return " ".join(given) or "--production"


UNSHAPED = Profile()


def _amount(text: str) -> float:
    with contextlib.suppress(ValueError):
        if 0 <= float(text) < math.inf:
            return float(text)
    raise argparse.ArgumentTypeError(f"must be a number, 0 or more, not {text}")


def add_profile_options(parser: argparse.ArgumentParser, *, delay_ms: float = 0.0) -> None:
    """Add the options that `profile_of` reads."""
    add = parser.add_argument_group("production profile", "Each option selects it.").add_argument
    add("--production", action="store_true",
        help="the files of `init --hosts`, and clients that log in as `app`")  # fmt: skip
    add("--delay-ms", type=_amount, default=delay_ms, metavar="MS",
        help=f"round-trip time between nodes ({delay_ms:g})")  # fmt: skip
    add("--mbit", type=_amount, default=0.0, metavar="N",
        help="bandwidth between nodes, in Mbit/s each way (no limit)")  # fmt: skip
    add("--via", choices=VIAS, help="where clients connect")
    add("--released", nargs="+", default=(), choices=("gateway", "n1", "n2", "n3"),
        help="the processes that run the latest release")  # fmt: skip


def profile_of(options: argparse.Namespace) -> Profile:
    return Profile(options.delay_ms, options.mbit, options.via, released=tuple(options.released))


def asks_for_profile(options: argparse.Namespace) -> bool:
    return options.production or profile_of(options) != UNSHAPED


class ProductionCluster(RealCluster):
    """A cluster on the production profile; the first `start` also creates the users.

    Args:
        spare_machines: Machines without a node, for clients and gateways. They are numbered after
            the nodes, and put the cluster on the private network.

    Attributes:
        files: What `init` wrote, such as `profile.toml` and `ca.pem`.
        app: The login of applications.
        links: The links between the nodes; only on the private network.
    """

    node_class = ClusterNode
    needs_links = False
    resume_options: Sequence[str] = ()

    def __init__(
        self, directory: Path, profile: Profile = UNSHAPED, *, size: int = 3,
        overrides: Sequence[str] = (), durable_pubsub: bool = True, spare_machines: int = 0,
    ) -> None:  # fmt: skip
        self.directory = directory
        self.profile = profile
        self.overrides = tuple(overrides)
        if not durable_pubsub or profile.released:
            # A node of 0.7.0 has another default.
            self.overrides += (f"notifications.durable_pubsub={str(durable_pubsub).lower()}",)
        self.files = directory / "new-cluster"
        self.peer_secret = self.files / "peer.secret"
        self.app = Access(self.files / "ca.pem", "app", "APP_PASSWORD")
        self._has_users = False
        self._gateways: dict[str, Endpoint] = {}
        if profile.released:
            latest = [release.commit for release in RELEASES.values() if release.commit][-1]
            check_out(latest, directory / "released")
        self._stack = contextlib.ExitStack()
        self._is_private = self.needs_links or profile.is_shaped or spare_machines > 0
        numbers = range(1, size + 1)
        if self._is_private:
            self.links = PacketLinks(size + spare_machines, directory)
            self._stack.callback(self.links.close)
            self.links.set_baseline(round_trip_ms=profile.delay_ms, mbit=profile.mbit)
        hosts = [node_address(n) if self._is_private else loopback_address(n) for n in numbers]
        self.base_port, self._claim = claim_ports()
        self._stack.enter_context(self._claim)
        with self._spawn("init", "--hosts", ",".join(hosts), "--dir", self.files,
                         "--base-port", self.base_port) as init:  # fmt: skip
            init.communicate(timeout=WAIT_S)
        assert init.returncode == 0, (directory / "init.log").read_text()
        password = (self.files / "password").read_text().strip()
        self._operator = Access(self.app.cacert, "default", password)
        self.nodes = [self._install(number, host) for number, host in enumerate(hosts, 1)]

    def _environment_of(self, name: str) -> dict[str, str]:
        is_released = name in self.profile.released
        source = self.directory / "released" if is_released else self.profile.source
        return {} if source == ROOT else {"PYTHONPATH": str(source)}

    def _spawn(self, command: str, *arguments: object) -> subprocess.Popen[bytes]:
        with (self.directory / f"{command}.log").open("ab") as log:
            return subprocess.Popen(
                [sys.executable, "-m", "raftkv", command, *map(str, arguments)],
                cwd=self.directory, env=node_environment() | self._environment_of(command),
                stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=log,
            )  # fmt: skip

    def _install(self, number: int, host: str) -> ClusterNode:
        node = self.node_class(self, number, self.files / f"n{number}" / "node.toml")
        text = node.config.read_text()
        for written, here in (
            ("/etc/raftkv", node.config.parent),
            ("/var/lib/raftkv", node.data_dir),
            ("0.0.0.0", host),
            ("127.0.0.1", host),
        ):
            assert f'"{written}' in text, f"init no longer writes {written}"
            text = text.replace(f'"{written}', f'"{here}')
        node.config.write_text(text)
        client, node.peer, node.admin = (f"{host}:{self.base_port + n}" for n in (0, 100, 200))
        node.client = Endpoint(client, self._operator)
        node.environment = self._environment_of(node.id)
        node.inside = PacketLinks.inside(number) if self._is_private else []
        return node

    def close(self) -> None:
        with self._stack:
            super().close()

    def start(self) -> None:
        super().start()
        if not self._has_users:
            self._add_users()
            self._has_users = True

    def _add_users(self) -> None:
        for line in user_commands():
            self._set_user(line)
        self.wait_until_converged()

    def _set_user(self, line: str) -> None:
        def accepts() -> bool:
            with contextlib.suppress(OSError):
                return bool(self.wait_for_leader().call(*line.split()) == b"OK")
            return False

        self.wait_until(accepts, line)

    # ------------------------------------------------------------ for applications

    def entry(self, via: str | ClusterNode) -> Endpoint:
        """Return the address for `app` of a node, or of one of `VIAS`."""
        if via in GATEWAYS:
            if via not in self._gateways:
                self._gateways[via] = self._start_gateway(resume=via == "resume")
            return self._gateways[via]
        if isinstance(via, str):
            leader = self.wait_for_leader()
            via = {"leader": leader, "follower": self.others(leader)[0]}[via]
        return Endpoint(via.client, self.app)

    @cached_property
    def entries(self) -> list[str]:
        """The addresses for `profile.via`; the list changes with the leader, but not its length."""
        if self.profile.via is None:
            return [self.entry(node) for node in self.nodes]
        if self.profile.via in GATEWAYS:
            return [self.entry(self.profile.via)]
        entries = self._entries_under(self.wait_for_leader())
        closed = threading.Event()
        thread = threading.Thread(target=self._follow_leader, args=(entries, closed), daemon=True)
        thread.start()
        self._stack.callback(thread.join)
        self._stack.callback(closed.set)
        return entries

    def _entries_under(self, leader: ClusterNode) -> list[str]:
        nodes = [leader] if self.profile.via == "leader" else self.others(leader)
        return [self.entry(node) for node in nodes]

    def _follow_leader(self, entries: list[str], closed: threading.Event) -> None:
        term = 0
        while not closed.wait(_ROLES_POLL_S):
            for node in self.nodes:
                status = node.status()
                if status and status["role"] == "leader" and status["term"] >= term:
                    term = status["term"]
                    entries[:] = self._entries_under(node)

    def gateway_counts(self) -> dict[str, int]:
        """Return the counters of the resuming gateway that are not 0, such as `resumed`."""
        if "resume" not in self._gateways:
            return {}
        with contextlib.closing(http.client.HTTPConnection(self._metrics, timeout=WAIT_S)) as port:
            port.request("GET", "/metrics")
            text = port.getresponse().read().decode()
        found = re.findall(r'\nraftkv_gateway_(\w+)_total(?:{reason="(\w+)"})? ([1-9]\S*)', text)
        return {f"{name} {reason}".strip(): int(float(count)) for name, reason, count in found}

    def restart_gateway(self) -> None:
        """Have the gateway that was started last restart in place, and wait until it listens."""
        self._gateway_process.send_signal(signal.SIGUSR2)
        assert self._gateway_process.stdout.readline(), "the gateway has ended"

    def _start_gateway(self, *, resume: bool) -> Endpoint:
        source = self._environment_of("gateway").get("PYTHONPATH", ROOT)
        options: list[object] = mode_options(source, resume=resume)
        if resume:
            self._metrics = f"127.0.0.1:{free_port()}"
            # A node's certificate also names 127.0.0.1.
            own = self.files / "n1"
            options += ["--metrics", self._metrics, "--listen-cert", own / "node.pem",
                        "--listen-key", own / "node-key.pem", *self.resume_options]  # fmt: skip
        password = self.directory / "gateway-password"
        password.touch(0o600)
        password.write_text("GATEWAY_PASSWORD\n")
        process = self._spawn(
            "gateway", "--json", "--nodes", ",".join(self.addresses), "--listen", "127.0.0.1:0",
            "--cacert", self.app.cacert, "--user", "gateway", "--password-file", password,
            *options,
        )  # fmt: skip
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        self._gateway_process = process
        line = process.stdout.readline()
        assert line, (self.directory / "gateway.log").read_text()
        return Endpoint(json.loads(line)["url"].partition("://")[2], self.app)
