"""Compares a backup with a snapshot: time, memory, and the latency of other clients.

    python -m tests.tools.bench.backup [--keys N] [--value-bytes N] [--rounds N] [--size N]

`latency_probe` measures the leader. Each round has three phases: `idle`, the control; `snapshot`,
which is RAFT SNAPSHOT; and `backup`, which is the whole command `raftkv backup create`, encrypted,
from the same node. Memory is the growth of the node's peak, and the peak of the command.

Exits with 1 if a backup adds more than 10 ms to the p99, in the median of the rounds.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import random
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from raftkv.storage.encryption_keys import add_data_key
from tests.support.cluster.processes import ClusterNode, RealCluster, node_environment
from tests.support.cluster.wire import Wire, call
from tests.tools.bench.harness.latency_probe import LatencyProbe

LIMIT_MS = 10.0
IDLE_S = 5.0
WAIT_S = 600.0
# No election on a busy machine, and no snapshot or checkpoint that the benchmark did not request.
SETTINGS = (
    "timing.election_timeout_ms=[3000,6000]",
    "timing.checkpoint_interval_ms=0",
    "limits.snapshot_log_bytes=1073741824",
)
MB = 1e6


def fill(node: ClusterNode, keys: int, value_bytes: int) -> None:
    chance = random.Random(1)
    with Wire(node.client, timeout_s=WAIT_S) as wire:
        for first in range(0, keys, 1000):
            numbers = range(first, min(keys, first + 1000))
            pairs = ((f"key:{one}", chance.randbytes(value_bytes // 2).hex()) for one in numbers)
            assert wire.call("MSET", *(word for pair in pairs for word in pair)) == b"OK"


def back_up(node: ClusterNode, directory: Path) -> int:
    """Run the command, and return its peak memory in bytes."""
    words = ["backup", "create", "bench.backup", "--force", "--key-file", "bench.keys"]
    command = [sys.executable, "-m", "raftkv", *words, "--nodes", node.client]
    end_s, peak = time.monotonic() + WAIT_S, 0
    with subprocess.Popen(
        command, cwd=directory, env=node_environment(), stdout=subprocess.DEVNULL
    ) as process:
        while process.poll() is None and time.monotonic() < end_s:
            with contextlib.suppress(OSError, IndexError):
                status = Path(f"/proc/{process.pid}/status").read_text()
                peak = int(status.split("VmHWM:")[1].split()[0]) * 1024
            time.sleep(0.02)
        process.kill()
    assert process.returncode == 0
    return peak


def measure(phase: str, node: ClusterNode, directory: Path) -> dict[str, float]:
    node.forget_memory_peak()
    before, command_bytes = node.memory_bytes(), 0
    with LatencyProbe(node.client) as probe:
        begun_s = time.monotonic()
        if phase == "idle":
            time.sleep(IDLE_S)
        elif phase == "snapshot":
            assert isinstance(call(node.client, "RAFT", "SNAPSHOT", timeout_s=WAIT_S), int)
        else:
            command_bytes = back_up(node, directory)
        seconds = time.monotonic() - begun_s
    assert not probe.errors, probe.errors
    latencies = sorted(latency_ms for _, latency_ms in probe.samples)
    return {
        "seconds": seconds,
        "p99 ms": latencies[len(latencies) * 99 // 100],
        "node MB": (node.memory_peak_bytes() - before) / MB,
        "command MB": command_bytes / MB,
        "load": os.getloadavg()[0],
    }


def line(name: str, figures: dict[str, float]) -> str:
    return f"{name:<16}" + "".join(f"  {what} {value:6.1f}" for what, value in figures.items())


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--value-bytes", type=int, default=100)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--size", type=int, default=3, help="number of nodes")
    options = parser.parse_args()
    rounds: dict[str, list[dict[str, float]]] = {"idle": [], "snapshot": [], "backup": []}
    with tempfile.TemporaryDirectory() as place:
        directory = Path(place)
        with RealCluster(directory, size=options.size, overrides=SETTINGS) as cluster:
            add_data_key(str(directory / "bench.keys"))
            cluster.start()
            leader = cluster.wait_for_leader()
            fill(leader, options.keys, options.value_bytes)
            cluster.wait_until_converged()
            for _ in range(options.rounds):
                for phase, results in rounds.items():
                    results.append(measure(phase, leader, directory))
                    print(line(phase, results[-1]), flush=True)
        print(f"the backup has {(directory / 'bench.backup').stat().st_size / MB:.1f} MB")
    medians = {
        phase: {what: statistics.median(one[what] for one in results) for what in results[0]}
        for phase, results in rounds.items()
    }
    for phase, figures in medians.items():
        print(line(f"median {phase}", figures))
    added_ms = medians["backup"]["p99 ms"] - medians["idle"]["p99 ms"]
    ratio = medians["backup"]["seconds"] / medians["snapshot"]["seconds"]
    print(f"a backup takes {ratio:.2f} times a snapshot, and adds {added_ms:.1f} ms to the p99")
    return int(added_ms > LIMIT_MS)


if __name__ == "__main__":
    sys.exit(main())
