"""Measures what rereading the files costs a node.

    python -m tests.tools.bench.scrub [--rounds 10]

Two single nodes hold the same 50 MB. One rereads its files without a pause, and the other only
looks for missing ones. Rounds alternate between them.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import statistics
import tempfile
import time
from pathlib import Path

from tests.support.cluster.processes import RealCluster
from tests.support.cluster.stalls import set_all
from tests.support.cluster.wire import Wire
from tests.tools.bench.harness.usage import processor_s

INTERVALS_S = {"between passes": 31_536_000, "during a pass": 0}
ROUND_S = 2


def write_times_s(address: str) -> list[float]:
    times_s, end_s = [], time.perf_counter() + ROUND_S
    with Wire(address) as wire:
        while (begun_s := time.perf_counter()) < end_s:
            wire.call("SET", "key", "value")
            times_s.append(time.perf_counter() - begun_s)
    return times_s


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=10, help="(%(default)s)")
    rounds = parser.parse_args().rounds
    data = {f"key:{number}": os.urandom(5000) for number in range(10_000)}
    with contextlib.ExitStack() as stack:
        nodes = {}
        for name, interval_s in INTERVALS_S.items():
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            overrides = (f"storage.scrub_interval_seconds={interval_s}",)
            cluster = stack.enter_context(RealCluster(directory, size=1, overrides=overrides))
            cluster.start()
            set_all(cluster, data)
            nodes[name] = cluster.nodes[0]
            nodes[name].call("SAVE")
        time.sleep(15)
        before_s = {name: processor_s(node.pid) for name, node in nodes.items()}
        time.sleep(3 * rounds)
        idle_s = {name: processor_s(node.pid) - before_s[name] for name, node in nodes.items()}
        tails_ms = {name: [] for name in nodes}
        for _ in range(rounds):
            for name, node in nodes.items():
                tails_ms[name].append(
                    1000 * statistics.quantiles(write_times_s(node.client), n=100)[98]
                )
    for name, tail_ms in tails_ms.items():
        print(
            f"{name}: idle at {idle_s[name] / (3 * rounds):.2%} of a core; p99 of SET "
            f"{statistics.median(tail_ms):.3f} ms ({min(tail_ms):.3f} to {max(tail_ms):.3f})"
        )


if __name__ == "__main__":
    main()
