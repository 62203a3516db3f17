"""Measures how the cost of an overwrite, and of the slowest restart, grows with the store.

    python -m tests.tools.bench.growth --out DIR [--keys N ...] [--writes N]

One node overwrites random keys for whole intervals between snapshots, so snapshots are included.
Writes growth.json and growth.md to DIR. Needs 2 GB of memory.
"""

from __future__ import annotations

import argparse
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.cluster.processes import ClusterNode
from tests.tools.bench.harness import report
from tests.tools.bench.harness.contenders import RaftKv, running
from tests.tools.bench.harness.durations import keep_bytecode, time_restart
from tests.tools.bench.harness.loads import VALUE_BYTES, bench_command, run_program
from tests.tools.bench.harness.usage import processor_s, written_bytes

# A periodic checkpoint would add cost by the minute, not by the write.
NO_CHECKPOINTS = ("timing.checkpoint_interval_ms=0",)
FULL_SPEED = "--clients 4 --pipeline 512"
OVERWRITE_S_MAX = 1800
COLUMNS = (
    "processor time of a write, µs",
    "bytes to disk for a byte of a value",
    "processor time of a restart with the longest log, s",
)


@contextmanager
def overwriting(ours: RaftKv, keys: int) -> Iterator[None]:
    """Overwrite random keys until the block ends."""
    command = bench_command("set", ours.address, keys, f"{FULL_SPEED} --duration {OVERWRITE_S_MAX}")
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as load:
        try:
            yield
        finally:
            load.kill()


def wait_for_saving(node: ClusterNode, state: str) -> None:
    deadline_s = time.monotonic() + OVERWRITE_S_MAX
    while node.info("persistence")["rdb_bgsave_in_progress"] != state:
        if time.monotonic() > deadline_s:
            raise RuntimeError(f"rdb_bgsave_in_progress did not become {state}")
        time.sleep(0.25)


def use_at_snapshot(node: ClusterNode) -> tuple[int, float, int]:
    """Wait for a snapshot to begin; return the writes, processor time and disk writes so far."""
    wait_for_saving(node, "1")
    status = node.status(timeout_s=60)
    assert status is not None
    return int(status["revision"]), processor_s(node.pid), written_bytes(node.pid)


def measure(ours: RaftKv, keys: int, writes_min: int) -> tuple[float, float, float]:
    """Return the figures of `COLUMNS`."""
    (node,) = ours.cluster.nodes
    options = f"{FULL_SPEED} --in-order --requests {keys}"
    run_program(bench_command("set", ours.address, keys, options), OVERWRITE_S_MAX)
    wait_for_saving(node, "0")
    with overwriting(ours, keys):
        node.call("BGSAVE")
        first = used = use_at_snapshot(node)
        while used[0] - first[0] < writes_min:
            wait_for_saving(node, "0")
            used = use_at_snapshot(node)
    writes, seconds, size = (now - then for now, then in zip(used, first, strict=True))
    # The last snapshot has only begun, so the log is at its longest.
    time_restart(node)
    return seconds / writes * 1e6, size / writes / VALUE_BYTES, processor_s(node.pid)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--out", type=Path, required=True, metavar="DIR")
    parser.add_argument("--keys", type=int, nargs="+", default=[100_000, 1_000_000, 3_000_000])
    parser.add_argument("--writes", type=int, default=1_000_000, help="at least, for each size")
    options = parser.parse_args()
    options.out.mkdir(parents=True, exist_ok=True)
    machine = report.machine(options.out)
    figures = {}
    with tempfile.TemporaryDirectory(dir=options.out.resolve()) as name:
        keep_bytecode(Path(name))
        for keys in options.keys:
            with running([ours := RaftKv(1, NO_CHECKPOINTS)], Path(name)):
                figures[keys] = measure(ours, keys, options.writes)
    rows = [[f"{keys:,}", *map(report.number, found)] for keys, found in figures.items()]
    page = f"# Growth\n\n{report.machine_line(machine)}\n\n{report.table(['keys', *COLUMNS], rows)}"
    report.save(options.out, "growth", {"machine": machine, "figures": figures}, page)


if __name__ == "__main__":
    main()
