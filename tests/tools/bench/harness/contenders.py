"""Starts and stops the servers under measurement, and finds their leaders.

Owns their processes and data directories. `missing` says why a server cannot run on this machine,
in which case it is skipped.
"""

from __future__ import annotations

import abc
import contextlib
import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Self

from tests.support.cluster.gateways import ClusterGateway
from tests.support.cluster.processes import RealCluster, node_environment
from tests.support.cluster.production import ProductionCluster, Profile
from tests.support.cluster.wire import Wire, call
from tests.support.free_ports import free_port
from tests.support.repo import ROOT
from tests.tools.bench.harness.cost_workloads import MAIN, VALUE, Shape, Work, checked
from tests.tools.bench.harness.loads import VALUE_BYTES, bench_command, run_program
from tests.tools.bench.harness.usage import wait_until_connected

START_S = 30.0
QUIET_S = 0.5
# Where to look for etcd's own client; Debian's golang-etcd-server-dev puts it in the first.
GO_PATH = ("/usr/share/gocode", *filter(None, os.environ.get("GOPATH", "").split(":")))
ETCD_LOAD = ROOT / "tests" / "tools" / "bench" / "harness" / "etcd_load" / "main.go"


class Contender(abc.ABC):
    """One server or cluster.

    Attributes:
        name: Identifies it in the results.
        cleanup: Ends its processes when closed.
        followers: How many of the processes after the first are followers.
        gateways: The addresses of its gateways, which are the last processes.
        relay_pids: The process that delays its connections, if there is one.
    """

    name = ""
    followers = 0
    relay_pids: Sequence[int] = ()

    def __init__(self) -> None:
        self.cleanup = contextlib.ExitStack()
        self._pids: list[int] = []
        self.gateways: list[str] = []

    def missing(self) -> str:
        """Return why it cannot run on this machine, if there is a reason."""
        return ""

    @abc.abstractmethod
    def start(self, directory: Path) -> None:
        """Start it with its data in `directory`, and wait until it serves."""

    @property
    @abc.abstractmethod
    def address(self) -> str:
        """The `host:port` that currently accepts writes."""

    def address_for(self, work: Work) -> str:
        return self.address

    def adapt(self, work: Work) -> Work | None:
        """Return the workload as it is sent to this server; None if it does not apply."""
        return work if self.can_run(work.name) else None

    def can_run(self, name: str) -> bool:
        """Whether it has the commands of a workload or shape; older servers lack JSON."""
        if not name.startswith("JSON"):
            return True
        with Wire(self.address) as wire:
            return wire.call("COMMAND", "INFO", "JSON.SET") != [None]

    def pids(self) -> list[int]:
        return self._pids

    def settle(self) -> None:  # noqa: B027
        """Wait for the end of the work that new clients cause in the background."""

    def fill(self, keys: int) -> None:
        """Write every key once, so that reads hit and the store has its full size."""
        options = f"--in-order --clients 16 --pipeline 32 --requests {keys}"
        run_program(bench_command("set", self.address, keys, options))

    def _spawn_gateway(
        self, nodes: RaftKv, directory: Path, *options: str, addresses: Sequence[str] = ()
    ) -> None:
        port = free_port()
        self.gateways.append(address := f"127.0.0.1:{port}")
        words = [
            "--nodes",
            ",".join(addresses or nodes.cluster.addresses),
            "--listen",
            address,
            *options,
        ]
        command = [sys.executable, "-P", "-m", "raftkv", "gateway", *words]
        self._spawn(command, directory / f"gateway{port}.log", port, nodes.source)

    def _spawn(
        self,
        command: Sequence[str],
        log: Path,
        port: int,
        source: Path = ROOT,
        environment: Mapping[str, str] | None = None,
    ) -> None:
        """Start a process, and wait until it accepts connections."""
        with log.open("ab") as output:
            process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=output, stderr=output,
                env=node_environment() | {"PYTHONPATH": str(source), **(environment or {})},
            )  # fmt: skip
        self.cleanup.enter_context(process)
        self.cleanup.callback(process.kill)
        self._pids.append(process.pid)
        end_s = time.monotonic() + START_S
        while time.monotonic() < end_s and process.poll() is None:
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), 1):
                return
            time.sleep(0.02)
        raise RuntimeError(f"does not listen on {port}:\n{log.read_text(errors='replace')[-2000:]}")


def _need(*programs: str) -> str:
    absent = [program for program in programs if shutil.which(program) is None]
    return f"not installed: {', '.join(absent)}" if absent else ""


class RaftKv(Contender):
    """A cluster that runs this source tree, unless `of_tree` chooses another."""

    name = "raftkv"

    def __init__(self, nodes: int = 3, overrides: Sequence[str] = ()) -> None:
        super().__init__()
        self.followers = nodes - 1
        self._overrides = overrides
        self.source = ROOT

    def of_tree(self, name: str, source: Path) -> Self:
        """Name the cluster, and let it run the package in `source`."""
        self.name, self.source = name, source
        return self

    def prepare(self, cluster: RealCluster) -> None:
        """Customize the cluster before it starts."""

    def start(self, directory: Path) -> None:
        self.cluster = RealCluster(directory, size=self.followers + 1, overrides=self._overrides)
        self.prepare(self.cleanup.enter_context(self.cluster))
        for node in self.cluster.nodes:
            node.environment = node.environment | {"PYTHONPATH": str(self.source)}
        self.cluster.start()

    @property
    def address(self) -> str:
        return self.cluster.wait_for_leader().client

    def address_for(self, work: Work) -> str:
        return self.cluster.followers()[0].client if work.via_follower else self.address

    def pids(self) -> list[int]:
        """Return the process ids, the leader's first."""
        leader = self.cluster.wait_for_leader()
        return [leader.pid, *(node.pid for node in self.cluster.others(leader)), *self._pids]


class ResumingGateways(Contender):
    """Gateways in front of a cluster that was started before them, and is also measured alone."""

    def __init__(self, nodes: RaftKv, count: int) -> None:
        super().__init__()
        self.name, self.followers = through_gateways(nodes.name, count), nodes.followers
        self._nodes, self._count = nodes, count

    def start(self, directory: Path) -> None:
        for _ in range(self._count):
            self._spawn_gateway(self._nodes, directory, "--resume")

    def fill(self, keys: int) -> None:
        """Only wait until they serve; the cluster has the keys."""
        for address in self.gateways:
            assert call(address, "PING") == b"PONG"

    @property
    def address(self) -> str:
        return self._nodes.address

    def address_for(self, work: Work) -> str:
        return ",".join(self.gateways)

    def adapt(self, work: Work) -> Work | None:
        if work.via_follower or (self._count > 1 and work.name not in MAIN):
            return None
        return super().adapt(replace(work, key_suffix=f":{self._count}"))

    def pids(self) -> list[int]:
        return [*self._nodes.pids(), *self._pids]


class Deployed(RaftKv):
    """A cluster on the production profile. Clients use TLS, and log in as `app`."""

    def start(self, directory: Path) -> None:
        profile = Profile(source=self.source)
        self.cluster = ProductionCluster(directory, profile, overrides=self._overrides)
        self.cleanup.enter_context(self.cluster).start()

    def fill(self, keys: int) -> None:
        shape = Shape("string", keys, lambda key: [("SET", key, VALUE)])
        with Wire(self.cluster.entry("leader")) as wire:
            for requests in shape.batches(keys):
                checked(wire.pipeline(requests))

    def adapt(self, work: Work) -> Work | None:
        return work if work.speaks_tls else None

    def address_for(self, work: Work) -> str:
        return self.cluster.entry("leader")


class DeployedGateway(ResumingGateways):
    """The gateway of a `Deployed` cluster. Its clients log in as `app`, without TLS."""

    def start(self, directory: Path) -> None:
        gateway = ClusterGateway(self._nodes.cluster, source=self._nodes.source)
        self.cleanup.enter_context(gateway).wait_until_ready()
        self.gateways.append(gateway.app_entry)
        self._pids.append(gateway.pid)

    def address_for(self, work: Work) -> str:
        return self.gateways[0]

    def settle(self) -> None:
        wait_until_connected(self._pids, QUIET_S)


def through_gateways(tree: str, count: int = 1) -> str:
    """Return the name of a tree's cluster behind so many resuming gateways."""
    return f"{tree}, gateway" if count == 1 else f"{tree}, {count} gateways"


class Redis(Contender):
    """One unreplicated Redis that syncs every write."""

    name = "Redis"

    def missing(self) -> str:
        return _need("redis-server")

    def start(self, directory: Path) -> None:
        self._port = free_port()
        command = [
            "redis-server", "--port", str(self._port), "--bind", "127.0.0.1",
            "--dir", str(directory), "--save", "", "--appendonly", "yes", "--appendfsync", "always",
        ]  # fmt: skip
        self._spawn(command, directory / "redis.log", self._port)

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self._port}"


class Etcd(Contender):
    """Three etcd members, from Debian's package."""

    name = "etcd"

    def missing(self) -> str:
        if absent := _need("etcd", "go"):
            return absent
        if not any(Path(one, "src/go.etcd.io/etcd/clientv3").is_dir() for one in GO_PATH):
            return "not installed: golang-etcd-server-dev, which has etcd's client for Go"
        return ""

    def start(self, directory: Path) -> None:
        self.load_program = build_etcd_load(directory)
        first = free_port(6)
        self.endpoints = [f"127.0.0.1:{first + number}" for number in range(3)]
        peers = [f"http://127.0.0.1:{first + 3 + number}" for number in range(3)]
        members = ",".join(f"e{number}={peer}" for number, peer in enumerate(peers))
        for number, (client, peer) in enumerate(zip(self.endpoints, peers, strict=True)):
            command = [
                "etcd", "--name", f"e{number}", "--data-dir", str(directory / f"e{number}"),
                "--listen-client-urls", f"http://{client}",
                "--advertise-client-urls", f"http://{client}",
                "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
                "--initial-cluster", members, "--initial-cluster-state", "new",
                "--quota-backend-bytes", str(8 * 1024**3), "--log-level", "error",
            ]  # fmt: skip
            self._spawn(command, directory / f"e{number}.log", first + number)

    @property
    def address(self) -> str:
        return ",".join(self.endpoints)

    def adapt(self, work: Work) -> Work | None:
        return work if work.etcd else None

    def fill(self, keys: int) -> None:
        self.load("fill", keys)

    def load(self, operation: str, keys: int, *options: str) -> Any:
        """Run the load program once, and return its report."""
        return json.loads(run_program([
            str(self.load_program), "-endpoints", self.address, "-op", operation,
            "-keys", str(keys), "-value-bytes", str(VALUE_BYTES), *options,
        ]))  # fmt: skip


def build_etcd_load(directory: Path) -> Path:
    """Compile the load program for etcd."""
    program = directory / "etcd_load"
    done = subprocess.run(
        ["go", "build", "-o", str(program), str(ETCD_LOAD)],
        env={**os.environ, "GO111MODULE": "off", "GOPATH": ":".join(GO_PATH), "GOFLAGS": ""},
        capture_output=True, text=True, timeout=600, check=False,
    )  # fmt: skip
    if done.returncode != 0:
        raise RuntimeError(f"the load program for etcd does not compile:\n{done.stderr}")
    return program


@contextlib.contextmanager
def running[One: Contender](contenders: Sequence[One], directory: Path) -> Iterator[list[One]]:
    """Start and yield the available contenders; then stop them and delete their data."""
    started = []
    with contextlib.ExitStack() as stack:
        for contender in contenders:
            if reason := contender.missing():
                print(f"{contender.name} is left out: {reason}", file=sys.stderr, flush=True)
                continue
            own = stack.enter_context(tempfile.TemporaryDirectory(dir=directory.resolve()))
            stack.enter_context(contender.cleanup)
            contender.start(Path(own))
            started.append(contender)
        yield started
