"""Measures what the work of applications costs: rate, latency, processor time and memory.

    python -m tests.tools.bench.costs --out DIR [--against COMMIT_OR_DIRECTORY] [--only WORD,...]

Each workload runs in turn on three nodes of this checkout, three of another, one Redis with
`appendfsync always`, and three etcd members if etcd has the operation. Servers that are not in
turn are idle. Ratios are taken within a round, and the tables have the medians of all rounds.
Processor time is that of the servers alone. Memory is the growth of one fresh node's resident set.

Writes costs.json and costs.md to DIR. A round takes about three minutes.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path

from tests.support.cluster.processes import PATIENT, Cluster
from tests.support.cluster.wire import Wire
from tests.support.releases import source_tree
from tests.tools.bench.harness import report
from tests.tools.bench.harness.contenders import Contender, Etcd, RaftKv, Redis, running
from tests.tools.bench.harness.cost_workloads import SHAPES, WORKS, Shape, Timing, Work, checked
from tests.tools.bench.harness.loads import KEYS, TIMEOUT_S, VALUE_BYTES, etcd_load, fill
from tests.tools.bench.harness.report import Spread, number, table
from tests.tools.bench.harness.usage import processor_s, resident_bytes

OURS, OTHER, REDIS, ETCD = "ours", "other", "redis-always", "etcd"
# A busy machine must not cause elections; the heartbeat keeps its default.
SETTINGS = (*PATIENT, "writes.on_follower=proxy")
FOLLOWERS_APPLY_S = 0.1
ETCD_TURN_S = 1.5
IDLE_S = 10.0
FILL_DEPTH = 500


class Checkout(RaftKv):
    """A cluster that runs this source tree, or another."""

    def __init__(self, source: Path | None, nodes: int = 3) -> None:
        super().__init__(nodes, SETTINGS)
        self.name = OURS if source is None else OTHER
        self._source = source

    def prepare(self, cluster: Cluster) -> None:
        if self._source is not None:
            for node in cluster.nodes:
                node.environment = {"PYTHONPATH": str(self._source)}

    @property
    def follower_address(self) -> str:
        return self.cluster.others(self.cluster.wait_for_leader())[0].client


@dataclass(frozen=True)
class Cost(Timing):
    """One turn of one server.

    Attributes:
        processor_us: Processor time of all its processes, per operation.
        leader_us: The share of its first process; for raftkv that is the leader.
    """

    processor_us: float
    leader_us: float


Costs = dict[str, dict[str, list[Cost]]]  # by workload and server, one per round


def _processor_used(pids: Sequence[int], before: Sequence[float]) -> list[float]:
    return [processor_s(pid) - was for pid, was in zip(pids, before, strict=True)]


def _charged(server: Contender, run: Callable[[], tuple[Timing, int]]) -> Cost:
    pids = list(server.processes().values())
    before = [processor_s(pid) for pid in pids]
    timing, count = run()
    time.sleep(FOLLOWERS_APPLY_S)
    used_us = [seconds * 1e6 / count for seconds in _processor_used(pids, before)]
    return Cost(**asdict(timing), processor_us=sum(used_us), leader_us=used_us[0])


def _load_etcd(server: Etcd, work: Work) -> tuple[Timing, int]:
    said = etcd_load(
        server, work.etcd, "-clients", str(work.clients), "-seconds", str(ETCD_TURN_S),
        "-keys", str(KEYS), "-value-bytes", str(VALUE_BYTES),
    )  # fmt: skip
    latency = said["latency_ms"]
    return Timing(said["rate"], latency["p50"], latency["p99"]), said["succeeded"]


def measure(server: Contender, work: Work, scale: float) -> Cost:
    """Run one workload once on one server."""
    if isinstance(server, Etcd):
        return _charged(server, lambda: _load_etcd(server, work))
    count = max(1, int(work.count * scale) // work.clients) * work.clients
    address = server.address
    if work.via_follower and isinstance(server, Checkout):
        address = server.follower_address
    with work.prepared(address, count) as run:
        cost = _charged(server, lambda: (run(), count))
    wait_for_snapshot(server)  # or it would slow down the next server's turn
    return cost


def wait_for_snapshot(server: Contender) -> None:
    """Wait until the server is not writing a snapshot."""
    deadline = time.monotonic() + TIMEOUT_S
    with Wire(server.address) as wire:
        while b"_in_progress:1" in wire.call("INFO", "persistence"):
            if time.monotonic() > deadline:
                raise RuntimeError(f"{server.name} does not finish its snapshot")
            time.sleep(0.1)


def measure_rounds(
    servers: Sequence[Contender], works: Sequence[Work], rounds: int, scale: float
) -> Costs:
    """Measure every workload on every server that supports it, in alternating order."""
    costs: Costs = {work.name: {} for work in works}
    for done in range(rounds):
        for work in works:
            for server in servers[:: -1 if done % 2 else 1]:
                if work.etcd or not isinstance(server, Etcd):
                    cost = measure(server, work, scale)
                    costs[work.name].setdefault(server.name, []).append(cost)
        print(f"round {done + 1} of {rounds}", file=sys.stderr, flush=True)
    return costs


def idle_shares(servers: Sequence[Contender], seconds: float) -> dict[str, list[float]]:
    """Return the share of a core that each process uses without clients."""
    pids = {server.name: list(server.processes().values()) for server in servers}
    before = {name: [processor_s(pid) for pid in own] for name, own in pids.items()}
    time.sleep(seconds)
    return {
        name: [used / seconds for used in _processor_used(own, before[name])]
        for name, own in pids.items()
    }


def bytes_each(server: Contender, shape: Shape, scale: float) -> float:
    """Fill a fresh server with one shape; return the growth of its memory per item."""
    (pid,) = server.processes().values()
    count = max(1, int(shape.count * scale) // FILL_DEPTH) * FILL_DEPTH
    before = resident_bytes(pid)
    with Wire(server.address) as wire:
        for first in range(0, count, FILL_DEPTH):
            checked(wire.pipeline([shape.request(first + more) for more in range(FILL_DEPTH)]))
    time.sleep(FOLLOWERS_APPLY_S)
    wait_for_snapshot(server)
    return (resident_bytes(pid) - before) / count


# ------------------------------------------------------------------- the tables


def ratio(turns: dict[str, list[Cost]], theirs: str, metric: str) -> Spread | None:
    """Return our metric divided by theirs, round by round; None if they did not run."""
    if theirs not in turns:
        return None
    pairs = zip(turns[OURS], turns[theirs], strict=True)
    return Spread.of([getattr(left, metric) / getattr(right, metric) for left, right in pairs])


def _median(turns: Sequence[Cost], metric: str, digits: int = 0) -> str:
    return number(statistics.median(getattr(cost, metric) for cost in turns), digits)


def _ratio_table(costs: Costs, titles: dict[str, str]) -> str:
    compared = [(name, metric) for name in titles if name != OURS
                for metric in ("rate", "processor_us")]  # fmt: skip
    columns = [
        f"{'rate' if metric == 'rate' else 'processor time'} beside {titles[name]}"
        for name, metric in compared
    ]
    rows = [
        [work, *(spread.text() if (spread := ratio(turns, *one)) else "-" for one in compared)]
        for work, turns in costs.items()
    ]
    return table(["workload", *columns], rows)


def _figure_table(costs: Costs, titles: dict[str, str]) -> str:
    rows = [
        [work, title, _median(turns[name], "rate"), _median(turns[name], "p50_ms", 2),
         _median(turns[name], "p99_ms", 2), _median(turns[name], "processor_us", 1),
         _median(turns[name], "leader_us", 1) if name in (OURS, OTHER) else "-"]
        for work, turns in costs.items() for name, title in titles.items() if name in turns
    ]  # fmt: skip
    columns = ["workload", "server", "per second", "p50, ms", "p99, ms", "processor, µs"]
    return table([*columns, "on the leader"], rows)


def _resource_table(
    memory: dict[str, dict[str, float]], idle: dict[str, list[float]], titles: dict[str, str]
) -> str:
    rows = [
        [f"bytes of a {shape}", *(number(sizes.get(name), 0) for name in titles)]
        for shape, sizes in memory.items()
    ]
    shares = [", ".join(f"{share:.1%}" for share in idle[name]) for name in titles]
    return table(["", *titles.values()], [*rows, ["share of a core when idle", *shares]])


# ------------------------------------------------------------------ the program


def _parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--out", type=Path, required=True, help="for the data and the results")
    parser.add_argument("--against", help="a commit, or a directory with a raftkv package")
    parser.add_argument("--only", default="", help="parts of the names of workloads and shapes")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--scale", type=float, default=1.0, help="multiplies the request counts")
    parser.add_argument("--quick", action="store_true", help="a smoke test, without etcd")
    options = parser.parse_args()
    if options.quick:
        options.rounds, options.scale = 1, 0.02
    return options


def _sources(against: str | None, directory: Path) -> list[Path | None]:
    if against is None:
        return [None]
    return [None, source_tree(against, directory / "source")]


def _runnable(works: Sequence[Work]) -> list[Work]:
    reasons = {work: work.missing() for work in works}
    for work, reason in reasons.items():
        if reason:
            print(f"{work.name} is left out: {reason}", file=sys.stderr)
    return [work for work in works if not reasons[work]]


def main() -> int:
    options = _parse_options()
    words = options.only.split(",")
    works = _runnable([work for work in WORKS if any(word in work.name for word in words)])
    shapes = [shape for shape in SHAPES if any(word in shape.name for word in words)]
    if not works and not shapes:
        sys.exit(f"no workload or shape has {options.only!r} in its name")
    options.out.mkdir(parents=True, exist_ok=True)
    machine = report.machine(options.out)
    memory: dict[str, dict[str, float]] = {}
    with tempfile.TemporaryDirectory(dir=options.out.resolve()) as name:
        directory = Path(name)
        sources = _sources(options.against, directory)
        wanted: list[Contender] = [*map(Checkout, sources), Redis("always")]
        if any(work.etcd for work in works) and not options.quick:
            wanted.append(Etcd())
        with running(wanted, directory) as (servers, _):
            for server in servers:
                fill(server, int(KEYS * min(1.0, options.scale)))
            costs = measure_rounds(servers, works, options.rounds, options.scale)
        with running(wanted[: len(sources) + 1], directory) as (fresh, _):
            idle = idle_shares(fresh, IDLE_S * options.scale)
        for shape in shapes:
            alone = [*(Checkout(source, 1) for source in sources), Redis("always")]
            with running(alone, directory) as (fresh, _):
                memory[shape.name] = {
                    server.name: bytes_each(server, shape, options.scale) for server in fresh
                }
    known = {OURS: "raftkv", OTHER: options.against, REDIS: "Redis", ETCD: "etcd"}
    titles = {server.name: known[server.name] for server in servers}
    page = "\n".join([
        f"# What work costs\n\n{report.machine_line(machine)} Fifty clients unless stated; "
        f"medians of {options.rounds} rounds, with the range of each ratio.\n",
        _ratio_table(costs, titles),
        _figure_table(costs, titles),
        _resource_table(memory, idle, {name: titles[name] for name in idle}),
    ])  # fmt: skip
    turns = {
        work: {server: list(map(asdict, rounds)) for server, rounds in by_server.items()}
        for work, by_server in costs.items()
    }
    facts = {"machine": machine, "costs": turns, "bytes": memory, "idle": idle}
    report.save(options.out, "costs", facts, page)
    return 0


if __name__ == "__main__":
    sys.exit(main())
