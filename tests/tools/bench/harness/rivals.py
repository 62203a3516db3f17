"""The servers of `tests.tools.bench.harness.comparison`, each behind the same latencies.

The application has a machine of its own, which it shares with raftkv's gateway.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
from pathlib import Path

from tests.support.cluster.processes import RealCluster
from tests.support.cluster.wire import Wire, call
from tests.support.free_ports import free_port
from tests.support.waiting import wait_until
from tests.tools.bench.harness.contenders import START_S, Contender, RaftKv
from tests.tools.bench.harness.cost_workloads import Request
from tests.tools.bench.harness.latencies import Latencies, Relay


class Rival(Contender):
    """A server as the application's machine sees it.

    Attributes:
        confirmations: The ways to make a write wait for a replica: what to send after it.
        is_remote: Whether `address` is on another machine than the application.
        relay: What its processes and the application reach each other through.
    """

    confirmations: tuple[tuple[Request, ...], ...] = ((),)
    is_remote = True
    latencies: Latencies
    relay: Relay

    def _start_relay(self, servers: list[str]) -> None:
        self.relay = self.cleanup.enter_context(self.latencies.relay(servers))
        self.relay_pids = self.relay.pids


class Cluster(RaftKv, Rival):
    """Three nodes, and unless `is_remote`, a resuming gateway on the application's machine.

    Args:
        has_frozen_follower: Stop one follower's process once the gateway serves.
    """

    def __init__(self, latencies: Latencies, *, is_remote: bool, has_frozen_follower: bool) -> None:
        super().__init__()
        self.latencies, self.is_remote = latencies, is_remote
        self._has_frozen_follower = has_frozen_follower

    def prepare(self, cluster: RealCluster) -> None:
        own = [address for node in cluster.nodes for address in (node.client, node.peer)]
        self._start_relay(own)
        far = self.relay.addresses
        for node in cluster.nodes:
            text = node.config.read_text()
            node.config.write_text(re.sub(r"127\.0\.0\.1:\d+", lambda m: far.get(m[0], m[0]), text))
            node.overrides = (f"listen.client={node.client}", f"listen.peer={node.peer}")
            node.environment = self.latencies.environment

    def start(self, directory: Path) -> None:
        super().start(directory)
        self.cluster.wait_until_upgraded()
        self._leader = self.cluster.wait_until_settled()
        if not self.is_remote:
            far = [self.relay.addresses[address] for address in self.cluster.addresses]
            self._spawn_gateway(self, directory, "--resume", addresses=far)
        assert call(self.address, "GET", "no such key") is None
        if self._has_frozen_follower:
            self.cluster.others(self._leader)[0].signal(signal.SIGSTOP)

    @property
    def address(self) -> str:
        return self._leader.client if self.is_remote else self.gateways[0]

    def pids(self) -> list[int]:
        # Asking all nodes would wait for a frozen one.
        if self._leader.call("ROLE")[0] != b"master":
            self._leader = self.cluster.wait_for_leader()
        nodes = [self._leader, *self.cluster.others(self._leader)]
        return [*(node.pid for node in nodes), *self._pids]


class SyncingRedis(Rival):
    """One unreplicated Redis that syncs every write."""

    name = "Redis"
    variable = "REDIS_8_OF_TESTS"

    def __init__(self, latencies: Latencies) -> None:
        super().__init__()
        self.latencies = latencies
        self._program = os.environ.get(self.variable) or f"{self.name.lower()}-server"

    def missing(self) -> str:
        return "" if shutil.which(self._program) else f"{self.variable} names no server"

    def start(self, directory: Path) -> None:
        self._port = free_port()
        self._start_relay([self.address])
        self._spawn_server(directory, self._port)

    def _spawn_server(self, directory: Path, port: int, *options: str) -> None:
        (own := directory / str(port)).mkdir()
        command = [
            self._program, "--port", str(port), "--bind", "127.0.0.1", "--dir", str(own),
            "--save", "", "--appendonly", "yes", "--appendfsync", "always",
            "--auto-aof-rewrite-min-size", "1gb", "--repl-diskless-sync-delay", "0", *options,
        ]  # fmt: skip
        self._spawn(command, own / "server.log", port, environment=self.latencies.environment)

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self._port}"


class ReplicatedValkey(SyncingRedis):
    """A primary and two replicas that all sync every write. A writer waits for one replica.

    Only `WAITAOF` promises that the replica has synced, but `WAIT` is often faster.
    """

    name = "Valkey"
    variable = "VALKEY_OF_TESTS"
    followers = 2
    confirmations = ((("WAITAOF", 1, 1, 0),), (("WAIT", 1, 0),))

    def start(self, directory: Path) -> None:
        super().start(directory)
        primary = self.relay.addresses[self.address].split(":")
        for _ in range(self.followers):
            self._spawn_server(directory, free_port(), "--replicaof", *primary)

        def are_online() -> bool:
            return call(self.address, "INFO", "replication").count(b"=online") == self.followers

        wait_until(are_online, "the replicas are online", START_S)
        with Wire(self.address) as wire:
            wire.call("SET", "replicated", 1)
            assert wire.call("WAITAOF", 1, self.followers, 0) == [1, self.followers]
