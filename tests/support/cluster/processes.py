"""A local cluster of real processes, for tests and chaos scripts.

Owns the ports, config files, data directories and processes. Closing the cluster always ends every
process. All waits are for a condition with a deadline, and a timeout reports the last lines of
every log.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from raftkv import __version__
from raftkv.deploy.cluster_files import ALL_VOTERS, RoleCounts, write_cluster
from raftkv.deploy.node_process import Process
from raftkv.kv.catalog.cluster_version import NEWEST, OLDEST_SERVED
from raftkv.lab.nodes import ManagedNode
from tests.support.cluster.fork_server import fork_server_of, is_in_use
from tests.support.cluster.wire import Wire, access_of, call, url_of
from tests.support.free_ports import claim_ports
from tests.support.repo import ROOT
from tests.support.waiting import wait_until

# Generous, because the machine may be busy; only failures wait this long.
WAIT_S = 60.0
LOG_TAIL_LINES = 25

# For tests that need a stable leader, even on a busy machine.
PATIENT = ("timing.election_timeout_ms=[2000, 4000]",)
# The lowest allowed threshold: one snapshot per 64 KiB of log.
SMALL_LOG = ("limits.snapshot_log_bytes=65536", "limits.snapshot_keep_log_bytes=0")
# The log is compacted in whole segments, so use the smallest allowed size.
SMALL_SEGMENTS = (
    "limits.value_bytes_max=65536",
    "limits.request_bytes_max=196608",
    "limits.batch_bytes_max=131072",
    "limits.wal_segment_bytes=589824",
)


class ClusterNode(ManagedNode):
    """One member, with its ports.

    Attributes:
        client: `host:port` for the Redis protocol; likewise `peer` and `admin`.
        module: The module to run; tests replace it to plant a bug.
        fork_server: Number of the fork server that starts it.
        environment: Extra environment variables for this node.
        inside: Command prefix that runs it in its network namespace.
    """

    is_detached = False

    def __init__(self, cluster: RealCluster, number: int, config: Path) -> None:
        super().__init__(f"n{number}", cluster.directory, config)
        self.cluster = cluster
        self.client, self.peer, self.admin = (
            f"127.0.0.1:{cluster.base_port + step + number - 1}" for step in (0, 100, 200)
        )
        self.overrides: tuple[str, ...] = ()
        self.fork_server = number
        self.environment: dict[str, str] = {}
        self.inside: list[str] = []

    # --------------------------------------------------------------- processes

    def spawn(self, *overrides: str) -> None:
        """Start the process without waiting for it.

        Args:
            overrides: `--set` values, applied after those of the cluster and of this node.
        """
        super().spawn(*self.cluster.overrides, *self.overrides, *overrides)

    def hide_lua(self) -> None:
        """Make the import of lupa fail from the next start on."""
        broken = self.directory / "broken"
        broken.mkdir(exist_ok=True)
        (broken / "lupa.py").write_text("raise ImportError('wrong architecture')")
        self.environment["PYTHONPATH"] = f"{broken}:{ROOT}"

    def _launch(self, arguments: Sequence[str]) -> Process:
        if is_in_use() and self.module == "raftkv" and not (self.environment or self.inside):
            return fork_server_of(self.fork_server).start(
                arguments, directory=self.directory, log=self.log, environment=node_environment()
            )
        return super()._launch(arguments)

    def _program(self) -> list[str]:
        # Without `-P`, so that a test can put `module` into the cluster's directory.
        return [*self.inside, sys.executable, "-m", self.module]

    def _environment(self) -> dict[str, str]:
        return node_environment() | self.environment

    def start(self, *overrides: str) -> None:
        """Start the process and wait until it replies to clients."""
        self.spawn(*overrides)
        self.wait_until_serving()

    def wait_until_serving(self) -> None:
        def serving() -> bool:
            assert self.is_running, f"{self.id} ended: {self.log_since_start()}"
            return self.status() is not None

        self.cluster.wait_until(serving, f"{self.id} answers")

    def run_to_exit(self, *overrides: str, limit_s: float = WAIT_S) -> tuple[int, str]:
        """Start a process that is expected to exit; return its exit code and output."""
        self.spawn(*overrides)
        code = self.wait_for_exit(limit_s)
        return code, self.log_since_start()

    def wait_for_exit(self, limit_s: float = WAIT_S) -> int:
        assert self.process is not None
        try:
            return self.process.wait(limit_s)
        except subprocess.TimeoutExpired:
            message = f"{self.id} still runs after {limit_s} s\n{self.log_since_start()}"
            self.kill()
            raise AssertionError(message) from None

    def stop(self, limit_s: float = WAIT_S) -> int:
        """Ask the process to stop and return its exit code."""
        self.resume()
        self.signal(signal.SIGTERM)
        return self.wait_for_exit(limit_s)

    def memory_bytes(self) -> int:
        """Resident memory of the process."""
        return self._status_bytes("VmRSS")

    def forget_memory_peak(self) -> None:
        """Reset the peak that `memory_peak_bytes` reports."""
        Path(f"/proc/{self.pid}/clear_refs").write_text("5")

    def memory_peak_bytes(self) -> int:
        """Peak resident memory since the process started or the peak was reset."""
        return self._status_bytes("VmHWM")

    def _status_bytes(self, field: str) -> int:
        _, found, rest = Path(f"/proc/{self.pid}/status").read_text().partition(f"{field}:")
        assert found, f"{self.id} has no memory"
        return int(rest.split()[0]) * 1024

    # ------------------------------------------------------------------ queries

    def info(self, section: str) -> dict[str, str]:
        """Return the fields of one section of INFO."""
        text = self.call("INFO", section).decode()
        lines = [line for line in text.splitlines() if line and not line.startswith("#")]
        return dict(line.split(":", 1) for line in lines)

    def build(self) -> str:
        """Ask the node whether it is "compiled" or "pure"."""
        return self.cluster.wait_until(self.status, f"{self.id} answers")["build"]

    def log_since_start(self) -> str:
        """Return the log of the most recent process."""
        if not self.log.exists():
            # A process that was just spawned opens it itself.
            return ""
        with self.log.open("rb") as log:
            log.seek(self.log_start)
            return log.read().decode("utf-8", "replace")

    def log_text(self) -> str:
        return self.log.read_text("utf-8", "replace") if self.log.exists() else ""

    def log_tail(self) -> str:
        return "\n".join(self.log_text().splitlines()[-LOG_TAIL_LINES:])

    def call(self, *arguments: str | bytes | int) -> Any:
        """Send one request over a new connection."""
        return call(self.client, *arguments)

    def status(self, timeout_s: float = 1.0) -> dict[str, Any] | None:
        """Return the RAFT STATUS fields without their prefix, or None if there is no reply."""
        try:
            with Wire(self.client, timeout_s=timeout_s, connect_timeout_s=timeout_s) as wire:
                reply = wire.call("RAFT", "STATUS")
        except OSError:
            return None
        if not isinstance(reply, list):
            return None
        words = [item.decode() if isinstance(item, bytes) else item for item in reply]
        names = [str(name).removeprefix("raft_") for name in words[::2]]
        return dict(zip(names, words[1::2], strict=True))

    def http(self, path: str) -> tuple[int, str]:
        """Send a request to the admin port; return status and body."""
        access = access_of(self.client)
        url = f"{'https' if access else 'http'}://{self.admin}{path}"
        opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}),
            urllib.request.HTTPSHandler(context=access and access.context),
        )
        try:
            with opener.open(url, timeout=10) as response:
                return response.status, response.read().decode()
        except urllib.error.HTTPError as error:
            with error:
                return error.code, error.read().decode()


class RealCluster:
    """The processes of one cluster; close it, or use it as a context manager.

    Args:
        directory: An empty directory for configs, data and logs.
        size: Number of nodes, 1..5.
        roles: How many of them are observers and witnesses.
        overrides: `section.key=value` for every node.
    """

    def __init__(
        self, directory: Path, *, size: int = 3, overrides: Sequence[str] = (),
        roles: RoleCounts = ALL_VOTERS,
    ) -> None:  # fmt: skip
        self.directory = directory
        self.overrides = tuple(overrides)
        self.base_port, self._claim = claim_ports()
        files = write_cluster(directory, nodes=size, roles=roles, base_port=self.base_port,
                              working_directory=directory)  # fmt: skip
        self.peer_secret = files.peer_secret
        self.nodes = [
            ClusterNode(self, number, config) for number, config in enumerate(files.configs, 1)
        ]

    def __enter__(self) -> RealCluster:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """End every process, even if it is paused or hung."""
        for node in self.nodes:
            with contextlib.suppress(ProcessLookupError):
                node.kill()
        self._claim.close()

    def __getitem__(self, node_id: str) -> ClusterNode:
        return next(node for node in self.nodes if node.id == node_id)

    @property
    def running(self) -> list[ClusterNode]:
        return [node for node in self.nodes if node.is_running]

    @property
    def addresses(self) -> list[str]:
        """Client addresses of all nodes."""
        return [node.client for node in self.nodes]

    def entry(self, via: ClusterNode) -> str:
        """Return the address at which applications reach a node."""
        return via.client

    @property
    def entries(self) -> list[str]:
        """The addresses that applications connect to."""
        return self.addresses

    @property
    def urls(self) -> list[str]:
        """The same as URLs."""
        return [url_of(entry) for entry in self.entries]

    def others(self, *nodes: ClusterNode) -> list[ClusterNode]:
        return [node for node in self.nodes if node not in nodes]

    def start(self) -> None:
        """Start all stopped nodes and wait for a leader."""
        for node in self.nodes:
            if not node.is_running:
                node.spawn()
        for node in self.nodes:
            node.wait_until_serving()
        self.wait_for_leader()

    def start_upgraded(self) -> None:
        self.start()
        self.wait_until_upgraded()

    def fail_over(self, leader: ClusterNode | None = None) -> None:
        """Kill the leader, and restart it once another node leads."""
        leader = leader or self.wait_for_leader()
        leader.kill()
        self.wait_for_leader(other_than=leader)
        leader.start()

    def heal(self) -> None:
        """Bring every node back and wait until all have converged."""
        for node in self.nodes:
            node.resume()
            if node.is_running and node.status(timeout_s=5.0) is None:
                node.kill()
        self.start()
        self.wait_until_converged()

    # -------------------------------------------------------------------- waits

    def wait_until[Result](
        self, condition: Callable[[], Result], what: str, limit_s: float = WAIT_S
    ) -> Result:
        """Poll a condition and return its first true value.

        Raises:
            AssertionError: It timed out; the message has the last lines of every log.
        """
        return wait_until(condition, what, limit_s, details=self.log_tails, pause_s=0.02)

    def leader(self) -> ClusterNode | None:
        """Return the node that claims leadership and that a majority of all nodes follows."""
        statuses = {node: node.status() for node in self.running}
        known = [status for status in statuses.values() if status is not None]
        for node, status in statuses.items():
            if status is None or status["role"] != "leader" or _is_witness(status):
                continue
            followed = [
                other
                for other in known
                if other["leader_id"] == node.id and other["term"] == status["term"]
            ]
            if len(followed) > len(self.nodes) // 2:
                return node
        return None

    def wait_for_leader(self, *, other_than: ClusterNode | None = None) -> ClusterNode:
        """Wait until a majority follows one leader that can serve a read in its term."""

        def led() -> ClusterNode | None:
            leader = self.leader()
            if leader is None or leader is other_than:
                return None
            try:
                reply = leader.call("GET", "no such key")
            except OSError:
                return None
            return leader if reply is None else None

        return self.wait_until(led, "a leader")

    def try_to_make_leader(self, node: ClusterNode) -> bool:
        """Return whether a node leads; if not, ask for a transfer to it."""
        leader = self.wait_for_leader()
        if leader is not node:
            with contextlib.suppress(OSError):
                leader.call("RAFT", "TRANSFER", node.id)
        return leader is node

    def make_leader(self, node: ClusterNode) -> None:
        self.wait_until(lambda: self.try_to_make_leader(node), f"{node.id} leads")

    def wait_until_upgraded(self) -> None:
        """Wait until the cluster version allows all commands of the leader's release."""

        def upgraded() -> bool:
            leader = self.wait_for_leader()
            status = leader.call("RAFT", "STATUS")
            level = dict(zip(status[::2], status[1::2], strict=True))[b"raft_level"]
            if level == OLDEST_SERVED:
                return leader.info("server")["raftkv_version"] != __version__
            return level == NEWEST

        self.wait_until(upgraded, "the newest formats")

    def wait_until_settled(self) -> ClusterNode:
        """Wait until all nodes, not just a majority, follow the leader."""

        def settled() -> ClusterNode | None:
            leader = self.wait_for_leader()
            known = {(node.status() or {}).get("leader_id") for node in self.nodes}
            return leader if known == {leader.id} else None

        return self.wait_until(settled, "a leader of all")

    def followers(self) -> list[ClusterNode]:
        return self.others(self.wait_for_leader())

    def has_dropped(self, index: int) -> bool:
        """Whether every running node has compacted its log past `index`."""
        statuses = [node.status() for node in self.running]
        return all(status is not None and status["first_index"] > index for status in statuses)

    def converged_status(self) -> dict[str, Any] | None:
        """Return the common status if all running nodes have applied and synced the whole log."""
        statuses = [node.status() for node in self.running]
        if not statuses or any(status is None for status in statuses):
            return None
        facts = {
            (
                status["applied_index"],
                status["last_index"],
                status["state_hash_index"],
                status["admitted"],
            )
            for status in statuses
            if status is not None
        }
        holders = [status for status in statuses if status and not _is_witness(status)]
        if len(facts) != 1 or len({status["state_hash"] for status in holders}) != 1:
            return None
        if not all(status and _is_synced(status) for status in statuses):
            return None
        ((applied, last, *_, admitted),) = facts
        return holders[0] if applied == last and admitted == 1 else None

    def wait_until_converged(self, limit_s: float = WAIT_S) -> dict[str, Any]:
        """Wait until all nodes are admitted and have applied the whole log with equal hashes.

        Use only while there are no writes. Fails at once if hashes differ at the same index.
        """

        def converged() -> dict[str, Any] | None:
            self.check_hashes()
            return self.converged_status()

        return self.wait_until(converged, "all nodes agree", limit_s)

    def wait_until_caught_up(self, node: ClusterNode) -> None:
        """Wait until a node is admitted and has the leader's current log; writes may continue."""

        def caught_up() -> bool:
            assert node.is_running, f"{node.id} ended: {node.log_since_start()}"
            status = node.status()
            return (
                status is not None and status["admitted"] == 1 and status["applied_index"] >= goal
            )

        status = self.wait_until(self.wait_for_leader().status, "the leader answers")
        goal = status["applied_index"]
        self.wait_until(caught_up, f"{node.id} has applied index {goal}")

    def check_hashes(self) -> None:
        """Fail when two nodes at the same index have different states."""
        seen: dict[int, tuple[str, str]] = {}
        for node in self.running:
            status = node.status()
            if status is None or _is_witness(status):
                continue
            index, state = status["state_hash_index"], status["state_hash"]
            other_id, other_state = seen.setdefault(index, (node.id, state))
            assert state == other_state, f"{node.id} and {other_id} differ at index {index}"

    def _positions(self) -> str:
        names = ("role", "term", "applied_index", "last_index", "admitted", "waiting_for")
        facts = []
        for node in self.nodes:
            status = node.status()
            known = {name: status[name] for name in names} if status else "silent"
            facts.append(f"{node.id}: {known}")
        return "; ".join(facts)

    def log_tails(self) -> str:
        """Return the last lines of every log."""
        tails = [f"--- {node.id} ({node.log})\n{node.log_tail()}" for node in self.nodes]
        return "\n".join([self._positions(), *tails])


def _is_witness(status: dict[str, Any]) -> bool:
    return status.get("member_role") == "witness"


def _is_synced(status: dict[str, Any]) -> bool:
    """Whether a node has synced its whole log; released versions do not report this."""
    return bool(status.get("durable_index", status["last_index"]) == status["last_index"])


def node_environment() -> dict[str, str]:
    """Return a node's environment: this package, without the caller's raftkv settings."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith("RAFTKV_")}
    return kept | {"PYTHONPATH": str(ROOT), "RAFTKV_PROFILE": "none"}


def run_raftkv(*arguments: str, directory: Path) -> subprocess.CompletedProcess[str]:
    """Run one `raftkv` command to completion."""
    return subprocess.run(
        [sys.executable, "-m", "raftkv", *arguments],
        cwd=directory, env=node_environment(), stdin=subprocess.DEVNULL,
        capture_output=True, text=True, timeout=WAIT_S, check=False,
    )  # fmt: skip


@contextlib.contextmanager
def running_raftkv(*arguments: object, **options: Any) -> Iterator[subprocess.Popen[Any]]:
    """Run a `raftkv` command, and kill it when the block ends; the options are those of `Popen`."""
    command = [sys.executable, "-m", "raftkv", *map(str, arguments)]
    defaults = {"env": node_environment(), "stdin": subprocess.DEVNULL}
    with subprocess.Popen(command, **(defaults | options)) as process:
        try:
            yield process
        finally:
            process.kill()
