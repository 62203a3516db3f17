"""Measures what the gateway adds to one client's latency.

    python -m tests.tools.bench.gateway [--rounds 21] [--requests 300]

Each round sends the same requests to the leader directly and through a gateway process, in
alternating order. It prints the median latencies, and the median and quartiles of the per-round
ratios, which cancel noise. A bare socket shows the worst case, since a library adds its own time to
both sides.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import redis

from tests.support.cluster.processes import PATIENT, Cluster, node_environment
from tests.support.cluster.wire import Wire, call

REQUESTS = (("SET", "key", "x" * 100), ("GET", "key"))


@contextlib.contextmanager
def gateway_of(cluster: Cluster) -> Iterator[str]:
    """Run a gateway and yield its address."""
    arguments = ["gateway", "--json", "-n", ",".join(cluster.addresses), "--listen", "127.0.0.1:0"]
    with subprocess.Popen(
        [sys.executable, "-m", "raftkv", *arguments], env=node_environment(), stdout=subprocess.PIPE
    ) as process:
        try:
            yield json.loads(process.stdout.readline())["url"].removeprefix("redis://")
        finally:
            process.terminate()


def median_us(request: Callable[[], object], count: int) -> float:
    times_ns = []
    for _ in range(count):
        start_ns = time.perf_counter_ns()
        reply = request()
        times_ns.append(time.perf_counter_ns() - start_ns)
        assert reply, reply
        assert not isinstance(reply, Exception), reply
    return statistics.median(times_ns) / 1000


def compare(name: str, ways: list[Callable[[], object]], rounds: int, count: int) -> None:
    """Print the row of one workload; `ways` are the direct request and the relayed one."""
    results: tuple[list[float], list[float]] = ([], [])
    for number in range(rounds):
        for way in (number % 2, 1 - number % 2):
            results[way].append(median_us(ways[way], count))
    ratios = [relayed / direct for direct, relayed in zip(*results, strict=True)]
    low, middle, high = statistics.quantiles(ratios, n=4)
    direct, relayed = map(statistics.median, results)
    ratio = f"{middle:.2f} ({low:.2f} to {high:.2f})"
    print(f"| {name} | {direct:.0f} us | {relayed:.0f} us | {ratio} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=21)
    parser.add_argument("--requests", type=int, default=300, help="in each round, each way")
    arguments = parser.parse_args()
    measure = partial(compare, rounds=arguments.rounds, count=arguments.requests)
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        cluster = Cluster(directory, overrides=[*PATIENT, "writes.on_follower=proxy"])
        stack.enter_context(cluster).start()
        addresses = [cluster.wait_for_leader().client, stack.enter_context(gateway_of(cluster))]
        wires = [stack.enter_context(Wire(one)) for one in addresses]
        stores = [stack.enter_context(redis.Redis.from_url(f"redis://{one}")) for one in addresses]
        print("| request | direct | through the gateway | ratio |\n|---|---|---|---|")
        for request in REQUESTS:
            ways = [partial(store.execute_command, *request) for store in stores]
            measure(f"`{request[0]}`, redis-py", ways)
            measure(f"`{request[0]}`, bare socket", [partial(one.call, *request) for one in wires])
        measure("connect and `PING`", [partial(call, one, "PING") for one in addresses], count=20)


if __name__ == "__main__":
    main()
