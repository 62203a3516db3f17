"""Measures how long clients of the resuming gateway wait when the leader fails, or it restarts.

    python -m tests.tools.bench.failovers [--against TREE ...] [--rounds 7] [--only FAULT ...]
        [--clients N ...]
    python -m tests.tools.bench.failovers --against TREE --elections MINUTES

The cluster has the production profile, so the gateway uses TLS and a password. Its clients connect
on loopback without TLS, and log in as `app`. Each sends `INCR` without a pause, on one connection,
and never retries. The table has the longest wait of any client in a fault: the median of all
rounds, the range, and the ratio to the last tree. The trees take turns in each round, with a
cluster and a gateway each; the others are idle.

`--elections` injects no fault. It counts the elections that full load causes by itself, for that
many minutes on each tree, in turns of a minute. Start competing processes yourself.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import NamedTuple

import uvloop

from tests.support.chaos.script import ended_by_sigterm
from tests.support.cluster.gateways import PLAIN_APP, ClusterGateway
from tests.support.cluster.production import ProductionCluster, Profile
from tests.support.cluster.wire import encode, split_address
from tests.tools.bench.harness import durations, report
from tests.tools.bench.harness.trees import add_tree_options, chosen_trees
from tests.tools.bench.harness.usage import wait_until_connected

# On a busy machine, 1,000 clients of 0.6.0 may wait for minutes.
PATIENCE_S = 600
# A gateway of 0.6.0 prepares no connections for two seconds after a change of leader.
QUIET_S = 2.0


class Case(NamedTuple):
    fault: str
    clients: int

    def __str__(self) -> str:
        return f"{self.fault}, {self.clients:,}"


KILLED, FROZEN, RESTART = "`kill -9`", "frozen", "gateway restart"
# The title of each fault, and its numbers of clients.
FAULTS = {
    "kill": (KILLED, (1, 200, 1000)),
    "freeze": (FROZEN, (1, 200)),
    "restart": (RESTART, (1, 200, 1000)),
}
Deployments = dict[str, tuple[ProductionCluster, ClusterGateway]]


@contextlib.contextmanager
def deployed(trees: dict[str, Path], parent: str):
    """Yield a cluster and its gateway for each source tree."""
    deployments: Deployments = {}
    with contextlib.ExitStack() as stack:
        for title, source in trees.items():
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=parent)))
            cluster = stack.enter_context(ProductionCluster(directory, Profile(source=source)))
            cluster.start()
            gateway = ClusterGateway(cluster, "--deadline", PATIENCE_S, source=source)
            stack.enter_context(gateway).wait_until_ready()
            deployments[title] = cluster, gateway
        yield deployments


class Counter(asyncio.Protocol):
    """One client. It has a `problem` unless its counter rises by exactly one with each reply."""

    def __init__(self, number: int, depth: int) -> None:
        self.longest_s = self.sent_s = 0.0
        self.count = self.awaited = 0
        self.is_running = False
        self.problem = ""
        self._depth = depth
        self._key = f"count:{number}"
        self._request = encode("INCR", self._key) * depth
        self._rest = b""

    def connection_made(self, transport) -> None:
        self.transport = transport
        self.count, self.awaited = -2, 2
        transport.write(PLAIN_APP.login + encode("SET", self._key, 0))

    def connection_lost(self, error) -> None:
        self.problem = self.problem or f"{self._key} lost its connection: {error}"

    def start(self) -> None:
        self.is_running = True
        self._send(time.monotonic())

    def _send(self, now_s: float) -> None:
        self.sent_s, self.awaited = now_s, self._depth
        self.transport.write(self._request)

    def data_received(self, data: bytes) -> None:
        *replies, self._rest = (self._rest + data).split(b"\r\n")
        for reply in replies:
            self.count += 1
            if reply != (b":%d" % self.count if self.count > 0 else b"+OK"):
                self.problem = f"{self._key} got {reply!r} for request {self.count}"
                self.transport.abort()
                return
        self.awaited -= len(replies)
        if not self.awaited:
            now_s = time.monotonic()
            self.longest_s = max(self.longest_s, now_s - self.sent_s)
            if self.is_running:
                self._send(now_s)


async def until_all(counters: list[Counter], condition: Callable[[Counter], bool]) -> None:
    async with asyncio.timeout(PATIENCE_S):
        while True:
            problems = [counter.problem for counter in counters if counter.problem]
            assert not problems, f"{len(problems)} clients failed: {problems[:3]}"
            if all(map(condition, counters)):
                return
            await asyncio.sleep(0.05)


async def all_answered(counters: list[Counter]) -> None:
    """Wait until each client has the reply to a request that it sends after now."""
    goals = {counter: counter.count + counter.awaited for counter in counters}
    await until_all(counters, lambda counter: counter.count > goals[counter])


@contextlib.asynccontextmanager
async def connected(address: str, count: int, *, depth: int = 1):
    loop, counters = asyncio.get_running_loop(), []
    with contextlib.ExitStack() as stack:
        for number in range(count):
            transport, counter = await loop.create_connection(
                partial(Counter, number, depth), *split_address(address)
            )
            stack.callback(transport.abort)
            counters.append(counter)
            # In groups, so that no handshake waits long enough to time out.
            if len(counters) % 50 == 0 or len(counters) == count:
                await until_all(counters, lambda counter: not counter.awaited)
        yield counters


@contextlib.asynccontextmanager
async def counting(counters: list[Counter]):
    for counter in counters:
        counter.start()
    yield
    for counter in counters:
        counter.is_running = False
    await until_all(counters, lambda counter: not counter.awaited)


async def longest_wait_s(
    cluster: ProductionCluster, gateway: ClusterGateway, counters: list[Counter], fault: str
) -> float:
    def restart() -> None:
        gateway.restart()
        gateway.wait_until_ready()

    async with counting(counters):
        await asyncio.sleep(0.5)
        leader = await asyncio.to_thread(cluster.wait_for_leader)
        await all_answered(counters)
        for counter in counters:
            counter.longest_s = 0.0
        faults = {KILLED: leader.kill, FROZEN: leader.pause, RESTART: restart}
        await asyncio.to_thread(faults[fault])
        await all_answered(counters)
    return max(counter.longest_s for counter in counters)


async def waits_ms(deployments: Deployments, case: Case, rounds: int) -> dict[str, list[float]]:
    """Measure one row. The clients stay connected, because connecting takes 0.6.0 long."""
    found = defaultdict(list)
    async with contextlib.AsyncExitStack() as stack:
        counters = {
            title: await stack.enter_async_context(connected(gateway.address, case.clients))
            for title, (_, gateway) in deployments.items()
        }
        for title, (cluster, gateway) in [*deployments.items()] * rounds:
            wait_until_connected([one.pid for _, one in deployments.values()], QUIET_S)
            wait_ms = 1000 * await longest_wait_s(cluster, gateway, counters[title], case.fault)
            print(f"{title}: {case}: {wait_ms:.0f} ms", file=sys.stderr)
            found[title].append(wait_ms)
            cluster.heal()
            cluster.wait_until_settled()
    return found


def waits(deployments: Deployments, cases: list[Case], rounds: int) -> str:
    rows = []
    for case in cases:
        found = uvloop.run(waits_ms(deployments, case, rounds))
        rows.append([str(case), *report.beside_last(list(found.values()))])
    return report.table(["fault, clients: longest wait in ms", *deployments], rows)


async def loaded_minute(address: str) -> int:
    async with connected(address, 100, depth=16) as counters, counting(counters):
        await asyncio.sleep(60)
    return sum(counter.count for counter in counters)


def elections(deployments: Deployments, minutes: int) -> str:
    terms, writes = defaultdict(list), defaultdict(int)
    for title, (cluster, gateway) in [*deployments.items()] * minutes:
        before = cluster.wait_until_converged()["term"]
        writes[title] += uvloop.run(loaded_minute(gateway.address))
        terms[title].append(cluster.wait_until_converged()["term"] - before)
        print(f"{title}: {terms[title][-1]} elections", file=sys.stderr)
    rows = [
        [title, str(sum(terms[title])), f"{writes[title] / minutes / 60:,.0f}"] for title in terms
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
    add("--only", nargs="+", choices=FAULTS, default=list(FAULTS), help="the faults")
    add("--clients", nargs="+", type=int, metavar="N", help="in place of 1, 200 and 1,000")
    add("--elections", type=int, metavar="MINUTES")
    options = parser.parse_args()
    cases = [
        Case(fault, clients)
        for fault, counts in map(FAULTS.get, options.only)
        for clients in options.clients or counts
    ]
    with tempfile.TemporaryDirectory(dir=options.dir and options.dir.resolve()) as parent:
        durations.keep_bytecode(Path(parent))
        print(report.machine_line(report.machine(Path(parent))))
        with deployed(chosen_trees(options, Path(parent)), parent) as deployments:
            if options.elections:
                print(elections(deployments, options.elections))
            else:
                print(waits(deployments, cases, options.rounds))


if __name__ == "__main__":
    with ended_by_sigterm():
        main()
