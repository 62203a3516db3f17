"""Times a failover, a restart and the commands of the CLI, all with default settings."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from tests.support.cluster.processes import ClusterNode, node_environment
from tests.support.cluster.wire import Wire
from tests.tools.bench.harness.contenders import RaftKv
from tests.tools.bench.harness.loads import KEY_PREFIX, TIMEOUT_S, run_program
from tests.tools.bench.harness.usage import processor_s

POLL_S = 0.002
KEY = f"{KEY_PREFIX}{0:012}"
# The name of a row, and one measurement in seconds.
Samples = Iterator[tuple[str, float]]


def keep_bytecode(directory: Path) -> None:
    """Let this run's processes use cached bytecode, as an installed package would.

    If the environment forbids writing bytecode, every start compiles the modules again.
    """
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    os.environ.setdefault("PYTHONPYCACHEPREFIX", str(directory / "bytecode"))


def _serves_reads(node: ClusterNode) -> bool:
    """Whether a node replies to a linearizable read with proxy routing."""
    try:
        with Wire(node.client, timeout_s=TIMEOUT_S, connect_timeout_s=1.0) as wire:
            wire.call("RAFT", "ROUTING", "proxy")
            return isinstance(wire.call("GET", KEY), bytes)
    except OSError:
        return False


def time_restart(node: ClusterNode) -> float:
    """Kill and restart a node; return the seconds until it replies.

    Raises:
        RuntimeError: The node does not reply.
    """
    node.kill()
    begin_s = time.perf_counter()
    node.spawn()
    while not _serves_reads(node):
        if time.perf_counter() - begin_s > TIMEOUT_S or not node.is_running:
            raise RuntimeError(f"{node.id} does not answer: {node.log_since_start()[-1000:]}")
        time.sleep(POLL_S)
    return time.perf_counter() - begin_s


def restart(server: RaftKv, keys: int) -> Samples:
    """Time a killed follower from its start to its first linearizable read."""
    server.cluster.wait_until_converged(TIMEOUT_S)
    node = server.cluster.followers()[0]
    yield f"restart with {keys:,} keys", time_restart(node)
    yield f"restart with {keys:,} keys, processor time", processor_s(node.pid)


def commands(server: RaftKv) -> Samples:
    """Time commands from the start of their process to its exit."""
    cluster = server.cluster
    environment = node_environment() | cluster.nodes[0].environment
    environment["RAFTKV_NODES"] = ",".join(cluster.addresses)
    for command in ("--version", "set key 1", "get key", "ping", "status"):
        begin_s = time.perf_counter()
        subprocess.run(
            [sys.executable, "-P", "-m", "raftkv", *command.split()], env=environment,
            stdin=subprocess.DEVNULL, capture_output=True, timeout=TIMEOUT_S, check=True,
        )  # fmt: skip
        yield f"`raftkv {command}`", time.perf_counter() - begin_s


def failovers(kills: int, directory: Path, source: Path) -> Samples:
    """Kill the leader under load; the history must be linearizable."""
    output = run_program([
        sys.executable, "tests/chaos/failover.py", "--kills", str(kills), "--seed", "1",
        "--median-max", "60", "--gap-max", "60", "--dir", str(directory), "--source", str(source),
    ], timeout_s=kills * TIMEOUT_S)  # fmt: skip
    for gap_ms in re.findall(r"in flight: (\d+) ms", output):
        yield "pause of writes after `kill -9` of the leader", int(gap_ms) / 1000
