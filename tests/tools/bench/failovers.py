"""Measures how long clients of the resuming gateway wait when the leader fails.

    python -m tests.tools.bench.failovers [--against TREE ...] [--rounds 7] [--only WORD ...]
    python -m tests.tools.bench.failovers --against TREE --elections MINUTES

Each client sends `INCR` without a pause, on one connection, and never retries. The table has the
longest wait of any client in a fault: the median of all rounds, the range, and the ratio to the
last tree. The trees take turns in each round, with a cluster and a gateway each; the others are
idle. With TLS, the cluster has the production profile, and clients log in and use TLS too.

`--elections` injects no fault. It counts the elections that full load causes by itself, for that
many minutes on each tree, in turns of a minute. Start competing processes yourself.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import statistics
import sys
import tempfile
import time
from collections import defaultdict
from pathlib import Path
from typing import NamedTuple

import uvloop

from tests.support.chaos.script import ended_by_sigterm
from tests.support.cluster.gateways import ClusterGateway
from tests.support.cluster.processes import RealCluster
from tests.support.cluster.production import ProductionCluster, Profile
from tests.support.cluster.wire import access_of, encode, split_address
from tests.tools.bench.harness import durations, report
from tests.tools.bench.harness.trees import add_tree_options, chosen_trees

PATIENCE_S = 60
# For the gateway to prepare for a failover, as it has in a cluster that has run for a while.
WARM_S = {False: 2.5, True: 15.0}


class Case(NamedTuple):
    fault: str
    clients: int
    has_tls: bool = False

    def __str__(self) -> str:
        return f"{self.fault}, {self.clients}" + " with TLS" * self.has_tls


KILLED, FROZEN = "`kill -9`", "frozen"
CASES = [
    Case(KILLED, 1),
    Case(KILLED, 100),
    Case(FROZEN, 1),
    Case(FROZEN, 100),
    Case(KILLED, 200, has_tls=True),
]


@contextlib.contextmanager
def deployment(source: Path, parent: str, *, has_tls: bool):
    """Yield a cluster of a source tree, and the address of its gateway."""
    with tempfile.TemporaryDirectory(dir=parent) as directory:
        if has_tls:
            with ProductionCluster(Path(directory), Profile(source=source)) as cluster:
                cluster.start()
                yield cluster, cluster.entry("resume")
            return
        with RealCluster(Path(directory)) as cluster:
            for node in cluster.nodes:
                node.environment = {"PYTHONPATH": str(source)}
            cluster.start()
            rules = ("on", ">GATEWAY_PASSWORD", "+raft")
            assert cluster.wait_for_leader().call("ACL", "SETUSER", "gateway", *rules) == b"OK"
            with ClusterGateway(cluster, source=source) as gateway:
                gateway.wait_until_ready()
                yield cluster, gateway.address


class Counter:
    """One client. It fails unless its counter rises by exactly one."""

    def __init__(self, number: int) -> None:
        self.key = f"count:{number}"
        self.longest_s = self.sent_s = 0.0
        self.count = 0

    async def connect(self, address: str) -> None:
        access = access_of(address)
        self._reader, self._writer = await asyncio.open_connection(
            *split_address(address), ssl=access and access.context
        )
        if access:
            self._writer.write(access.login)
            assert await self._reader.readline() == b"+OK\r\n"

    async def run(self, depth: int) -> None:
        request, value = encode("INCR", self.key) * depth, None
        try:
            while True:
                sent_s = time.monotonic()
                self._writer.write(request)
                for _ in range(depth):
                    reply = await self._reader.readline()
                    assert reply[:1] == b":", reply
                    assert value in (None, int(reply[1:]) - 1), (reply, value)
                    value = int(reply[1:])
                self.count += depth
                self.sent_s = sent_s
                self.longest_s = max(self.longest_s, time.monotonic() - sent_s)
        finally:
            self._writer.transport.abort()


@contextlib.asynccontextmanager
async def counting(address: str, count: int, *, idle_s: float = 0.0, depth: int = 1):
    counters = [Counter(number) for number in range(count)]
    for counter in counters:
        await counter.connect(address)
    await asyncio.sleep(idle_s)
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(counter.run(depth)) for counter in counters]
        yield counters
        for task in tasks:
            task.cancel()


async def all_answered(counters: list[Counter]) -> None:
    """Wait until each client has the reply to a request that it sends after now."""
    since_s = time.monotonic()
    async with asyncio.timeout(PATIENCE_S):
        while any(counter.sent_s <= since_s for counter in counters):
            await asyncio.sleep(0.02)


async def longest_wait_s(cluster: RealCluster, address: str, case: Case) -> float:
    leader = cluster.wait_until_settled()
    async with counting(address, case.clients, idle_s=WARM_S[case.has_tls]) as counters:
        await asyncio.sleep(0.5)
        await all_answered(counters)
        for counter in counters:
            counter.longest_s = 0.0
        await asyncio.to_thread(leader.kill if case.fault == KILLED else leader.pause)
        await all_answered(counters)
    return max(counter.longest_s for counter in counters)


def waits(trees: dict[str, Path], parent: str, options: argparse.Namespace) -> str:
    cases = [one for one in CASES if all(word in str(one) for word in options.only)]
    found = defaultdict(list)
    for has_tls in sorted({case.has_tls for case in cases}):
        with contextlib.ExitStack() as stack:
            deployments = {
                title: stack.enter_context(deployment(source, parent, has_tls=has_tls))
                for title, source in trees.items()
            }
            for case in [one for one in cases if one.has_tls == has_tls] * options.rounds:
                for title, (cluster, address) in deployments.items():
                    wait_ms = 1000 * uvloop.run(longest_wait_s(cluster, address, case))
                    print(f"{title}: {case}: {wait_ms:.0f} ms", file=sys.stderr)
                    found[case, title].append(wait_ms)
                    cluster.heal()

    def cell(case: Case, title: str) -> str:
        times_ms, base_ms = found[case, title], statistics.median(found[case, [*trees][-1]])
        median_ms = statistics.median(times_ms)
        text = f"{median_ms:,.0f} ({min(times_ms):,.0f} to {max(times_ms):,.0f})"
        return f"{text}; {median_ms / base_ms:.2f}" if len(trees) > 1 else text

    rows = [[str(case), *(cell(case, title) for title in trees)] for case in cases]
    return report.table(["fault, clients: longest wait in ms", *trees], rows)


async def loaded_minute(address: str) -> int:
    async with counting(address, 100, depth=16) as counters:
        await asyncio.sleep(60)
    return sum(counter.count for counter in counters)


def elections(trees: dict[str, Path], parent: str, minutes: int) -> str:
    terms, writes = defaultdict(list), defaultdict(int)
    with contextlib.ExitStack() as stack:
        deployments = {
            title: stack.enter_context(deployment(source, parent, has_tls=False))
            for title, source in trees.items()
        }
        for title, (cluster, address) in [*deployments.items()] * minutes:
            before = cluster.wait_until_converged()["term"]
            writes[title] += uvloop.run(loaded_minute(address))
            terms[title].append(cluster.wait_until_converged()["term"] - before)
            print(f"{title}: {terms[title][-1]} elections", file=sys.stderr)
    rows = [
        [title, str(sum(terms[title])), f"{writes[title] / minutes / 60:,.0f}"] for title in trees
    ]
    return report.table([f"{minutes} minutes", "elections", "writes a second"], rows)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add_tree_options(parser)
    add = parser.add_argument
    add("--dir", type=Path, help="parent of the temporary directory, on the disk to measure")
    add("--rounds", type=int, default=7, help="faults of each kind on each tree (7)")
    add("--only", nargs="+", default=[], metavar="WORD", help="the rows with all these words")
    add("--elections", type=int, metavar="MINUTES")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=options.dir and options.dir.resolve()) as parent:
        durations.keep_bytecode(Path(parent))
        print(report.machine_line(report.machine(Path(parent))))
        trees = chosen_trees(options, Path(parent))
        if options.elections:
            print(elections(trees, parent, options.elections))
        else:
            print(waits(trees, parent, options))


if __name__ == "__main__":
    with ended_by_sigterm():
        main()
