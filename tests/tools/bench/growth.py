"""Measures how the cost of an overwrite, and of the slowest restart, grows with the store.

    python -m tests.tools.bench.growth --out DIR [--compiled DIR] [--against TREE ...]
        [--keys N ...] [--writes N] [--rounds N] [--load OPTIONS] [--set SETTING ...]

One node of each tree overwrites random keys for whole intervals between snapshots, so snapshots are
included. It gets SIGKILL just before the last snapshot is complete, when its log is longest. Then
the trees take turns to restart from their files, until they answer a linearizable read.

Writes growth.json and growth.md to DIR. Needs 2 GB of memory, and 4 GB of disk for each tree.
"""

from __future__ import annotations

import argparse
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.support.cluster.processes import ClusterNode, RealCluster
from tests.support.cluster.wire import Wire
from tests.tools.bench.harness import report
from tests.tools.bench.harness.contenders import RaftKv, running
from tests.tools.bench.harness.durations import KEY, keep_bytecode, time_restart
from tests.tools.bench.harness.loads import TIMEOUT_S, VALUE_BYTES, bench_command, run_program
from tests.tools.bench.harness.trees import add_tree_options, chosen_trees
from tests.tools.bench.harness.usage import processor_s, written_bytes

# A periodic checkpoint would add cost by the minute, not by the write.
NO_CHECKPOINTS = "timing.checkpoint_interval_ms=0"
FULL_SPEED = "--clients 4 --pipeline 512"
OVERWRITE_S_MAX = 1800
PROBE_PAUSE_S = 0.02
PROBES_PER_POLL = 4
COLUMNS = (
    "processor time of a write, µs",
    "bytes to disk for a byte of a value",
    "p99 of another client's write, ms",
    "restart, s",
    "its processor time, s",
    "writes that it replays, millions",
)
# A node that, once the file `crash` exists, is killed instead of giving a snapshot its final name.
CRASHING_NODE = """
import os, runpy, signal

def replace(source, target, replace=os.replace):
    if str(source).endswith("snapshots/writing") and os.path.exists("crash"):
        os.remove("crash")
        os.kill(os.getpid(), signal.SIGKILL)
    replace(source, target)

os.replace = replace
runpy.run_module("raftkv", run_name="__main__")
"""


class Crashing(RaftKv):
    """One node that can crash at the worst moment."""

    def prepare(self, cluster: RealCluster) -> None:
        (self.node,) = cluster.nodes
        self.node.module = "crashing_node"
        (self.node.directory / "crashing_node.py").write_text(CRASHING_NODE)

    def crash_at_end_of_snapshot(self, latencies: list[float]) -> None:
        trigger = self.node.directory / "crash"
        trigger.touch()
        with suppress(OSError):
            probe_until_saving(self.node, "killed", latencies)
        if trigger.exists():
            raise RuntimeError(f"no snapshot came to its end:\n{self.node.log_since_start()}")


@contextmanager
def overwriting(ours: RaftKv, keys: int, options: str) -> Iterator[None]:
    """Overwrite random keys until the block ends."""
    command = bench_command("set", ours.address, keys, f"{options} --duration {OVERWRITE_S_MAX}")
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as load:
        try:
            yield
        finally:
            load.kill()


def probe_until_saving(node: ClusterNode, state: str, latencies: list[float]) -> None:
    """Wait for a snapshot to begin or end; append the latencies of writes meanwhile, in ms."""
    deadline_s = time.monotonic() + OVERWRITE_S_MAX
    with Wire(node.client, timeout_s=TIMEOUT_S) as wire:
        while time.monotonic() < deadline_s:
            if node.info("persistence")["rdb_bgsave_in_progress"] == state:
                return
            for _ in range(PROBES_PER_POLL):
                begin_s = time.perf_counter()
                wire.call("SET", KEY, "probe")
                latencies.append((time.perf_counter() - begin_s) * 1000)
                time.sleep(PROBE_PAUSE_S)
    raise RuntimeError(f"rdb_bgsave_in_progress did not become {state}")


def use_of(node: ClusterNode) -> tuple[int, float, int]:
    """Return the writes, processor time and disk writes so far."""
    status = node.status(timeout_s=60)
    assert status is not None
    return int(status["revision"]), processor_s(node.pid), written_bytes(node.pid)


def write_and_crash(ours: Crashing, keys: int, options: argparse.Namespace) -> list[float]:
    """Return the figures of `COLUMNS` that concern writes."""
    node = ours.node
    # Fails on invalid options; the load in the background would only be missing.
    run_program(bench_command("set", ours.address, keys, f"{options.load} --duration 0.1"))
    filling = f"{FULL_SPEED} --in-order --requests {keys}"
    run_program(bench_command("set", ours.address, keys, filling), OVERWRITE_S_MAX)
    probe_until_saving(node, "0", [])
    with overwriting(ours, keys, options.load):
        node.call("BGSAVE")
        probe_until_saving(node, "1", [])
        first = used = use_of(node)
        latencies: list[float] = []
        while used[0] - first[0] < options.writes:
            # The latencies leave out the requested snapshot, and include the last one.
            probe_until_saving(node, "0", [] if used is first else latencies)
            probe_until_saving(node, "1", latencies)
            used = use_of(node)
        ours.crash_at_end_of_snapshot(latencies)
    writes, seconds, size = (now - then for now, then in zip(used, first, strict=True))
    p99_ms = sorted(latencies)[len(latencies) * 99 // 100]
    return [seconds / writes * 1e6, size / writes / VALUE_BYTES, p99_ms]


def restart(node: ClusterNode) -> tuple[float, float, float]:
    """Return the figures of one start, and kill the node before it can shorten its log."""
    times = time_restart(node), processor_s(node.pid)
    replayed = int(node.info("persistence")["rdb_changes_since_last_save"])
    node.kill()
    return *times, replayed / 1e6


def measure(
    trees: list[Crashing], keys: int, options: argparse.Namespace
) -> dict[str, list[float]]:
    """Return the figures of `COLUMNS` for each tree."""
    figures = {tree.name: write_and_crash(tree, keys, options) for tree in trees}
    rounds = [[restart(tree.node) for tree in trees] for _ in range(options.rounds)]
    for tree, *samples in zip(trees, *rounds, strict=True):
        figures[tree.name] += map(statistics.median, zip(*samples, strict=True))
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    add = parser.add_argument
    add("--out", type=Path, required=True, metavar="DIR")
    add_tree_options(parser)
    add("--keys", type=int, nargs="+", default=[100_000, 1_000_000, 3_000_000])
    add("--writes", type=int, default=1_000_000, help="at least, for each size")
    add("--rounds", type=int, default=3, help="restarts of each tree; the median is shown")
    add("--load", default=FULL_SPEED, metavar="OPTIONS", help="for `raftkv bench set`")
    add("--set", nargs="+", default=[], metavar="SETTING", help="for every node, as KEY=VALUE")
    options = parser.parse_args()
    options.out.mkdir(parents=True, exist_ok=True)
    machine = report.machine(options.out)
    figures = {}
    with tempfile.TemporaryDirectory(dir=options.out.resolve()) as name:
        keep_bytecode(Path(name))
        sources = chosen_trees(options, Path(name))
        settings = [NO_CHECKPOINTS, *options.set]
        for keys in options.keys:
            trees = [Crashing(1, settings).of_tree(*source) for source in sources.items()]
            with running(trees, Path(name)):
                figures[keys] = measure(trees, keys, options)
    rows = [
        [f"{keys:,}", tree, *map(report.number, found)]
        for keys, by_tree in figures.items()
        for tree, found in by_tree.items()
    ]
    table = report.table(["keys", "tree", *COLUMNS], rows)
    page = f"# Growth\n\n{report.machine_line(machine)}\n\n{table}"
    report.save(options.out, "growth", {"machine": machine, "figures": figures}, page)


if __name__ == "__main__":
    main()
