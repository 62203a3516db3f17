"""Measures what the work of applications costs: rate, latency, processor time and memory.

    python -m tests.tools.bench.costs --out DIR [--compiled DIR] [--against TREE ...]
        [--parts PART ...] [--variants NAME ...] [--only WORD,...]

The parts `cloud`, `bench` and `features` compare the compiled build, or else this checkout, with
the other trees and with a Redis that syncs every write. raftkv's clients use its resuming gateway.
The first two also have a Valkey whose writers wait for one of two replicas. `cloud` adds a round
trip between machines, and time to each sync. These parts need a C compiler, and take their servers
from `REDIS_8_OF_TESTS` and `VALKEY_OF_TESTS`. A turn lasts `--scale` seconds, after a warm-up.

In `workloads`, each workload runs in turn on three nodes of each source tree, through its resuming
gateway and directly; on each variant; on one Redis with `appendfsync always`; and on three etcd
members if etcd has the operation. The `main` workloads also run through five gateways, with a fifth
of the clients each. Variants use the compiled tree, if there is one. Other servers are idle.

Ratios are taken within a round, and the tables have the medians of all rounds. Processor time is
that of the servers alone; the leader's share limits a cluster whose nodes have a machine each.
`deployed` runs single clients, the `main` workloads and the jobs on the production profile, beside
Redis. The gateway uses TLS towards the nodes, and its clients use none. Workloads whose clients
speak TLS also go directly to the leader. Of the variants, this part knows only `lease`.
`transactions` compares 800 reads in `MULTI` with the same pipeline, which take turns on one
connection to that profile.
`memory` is the growth of one fresh node's resident set, and `heap` what each further item takes in
a store of this checkout. `harness.durations` describes the other parts.

To compare two compiled trees: `--compiled NEW --against OLD --without-pure`.

Writes costs.json and costs.md to DIR. A round of the workloads takes about three minutes for
each tree.
"""

from __future__ import annotations

import argparse
import re
import statistics
import sys
import tempfile
import time
import tracemalloc
from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import cached_property, partial
from itertools import pairwise, product
from pathlib import Path
from typing import Any

from raftkv.config.schema import Limits
from raftkv.kv.apply.registry import PARSERS
from raftkv.kv.catalog.opcodes import Command, ErrorReply, Opcode
from tests.support.cluster.wire import Wire, encode
from tests.support.kv.driver import apply, store_at
from tests.tools.bench.harness import comparison, durations, report
from tests.tools.bench.harness.contenders import (
    Contender,
    Deployed,
    DeployedGateway,
    Etcd,
    RaftKv,
    Redis,
    ResumingGateways,
    running,
    through_gateways,
)
from tests.tools.bench.harness.cost_workloads import (
    CORE,
    DEPLOYED,
    GROUPS,
    SHAPES,
    WORKS,
    Request,
    Shape,
    Timing,
    Work,
    checked,
)
from tests.tools.bench.harness.latencies import Latencies, Programs
from tests.tools.bench.harness.loads import KEYS
from tests.tools.bench.harness.measuring import (
    FOLLOWERS_APPLY_S,
    Cost,
    Costs,
    charged,
    median,
    processor_used,
    ratio,
    wait_for_snapshot,
)
from tests.tools.bench.harness.report import Spread, number, table
from tests.tools.bench.harness.rivals import Cluster, ReplicatedValkey, Rival, SyncingRedis
from tests.tools.bench.harness.timed_loads import COMMON, FEATURES, Load
from tests.tools.bench.harness.trees import COMPILED, PURE, add_tree_options, chosen_trees
from tests.tools.bench.harness.usage import processor_s, resident_bytes
from tests.tools.bench.harness.variants import LEASE, LEASE_SETTINGS, SETTINGS, all_variants

RESTART_KEYS = (100_000, 1_000_000)
KILLS = 20
ETCD_TURN_S = 1.5
IDLE_S = 10.0
READS = 800
READ_TURNS = 200


def _load_etcd(server: Etcd, work: Work) -> tuple[Timing, int]:
    said = server.load(work.etcd, KEYS, "-clients", str(work.clients), "-seconds", str(ETCD_TURN_S))
    latency = said["latency_ms"]
    return Timing(said["rate"], latency["p50"], latency["p99"]), said["succeeded"]


def measure(server: Contender, work: Work, scale: float) -> Cost:
    """Run one workload once on one server."""
    if isinstance(server, Etcd):
        return charged(server, lambda: _load_etcd(server, work))
    count = max(1, int(work.count * scale) // work.clients) * work.clients
    with work.prepared(server.address_for(work), count) as run:
        server.settle()
        cost = charged(server, lambda: (run(), count))
    wait_for_snapshot(server)  # or it would slow down the next server's turn
    return cost


def measure_rounds(
    servers: Sequence[Contender], works: Sequence[Work], rounds: int, scale: float
) -> Costs:
    """Measure every workload on every server that supports it, in alternating order."""
    costs: Costs = {work.name: {} for work in works}
    for done in range(rounds):
        for work in works:
            for server in servers[:: -1 if done % 2 else 1]:
                if adapted := server.adapt(work):
                    cost = measure(server, adapted, scale)
                    costs[work.name].setdefault(server.name, []).append(cost)
        print(f"round {done + 1} of {rounds}", file=sys.stderr, flush=True)
    return costs


def read_costs(address: str, pids: Sequence[int], turns: int) -> dict[str, list[float]]:
    """Return the microseconds of each turn of `READS` reads, pipelined and in a transaction."""
    keys = [f"token:{number:012}" for number in range(READS)]
    reads = b"".join(encode("HGET", key, "spam") for key in keys)
    ways = {
        "pipeline": (reads, READS),
        "MULTI": (encode("MULTI") + reads + encode("EXEC"), READS + 2),
    }
    samples: dict[str, list[float]] = defaultdict(list)
    with Wire(address) as wire:
        checked(wire.pipeline([("HSET", key, "spam", 1) for key in keys[::2]]))
        for way, (data, count) in [*ways.items()] * turns:
            before, started = [processor_s(pid) for pid in pids], time.perf_counter()
            wire.send(data)
            checked([wire.read() for _ in range(count)])
            samples[f"{way}: latency"].append((time.perf_counter() - started) * 1e6)
            # A process that is still running has not been charged its latest slice.
            time.sleep(0.002)
            leader_s, *others_s = processor_used(pids, before)
            samples[f"{way}: leader"].append(leader_s * 1e6)
            samples[f"{way}: all processes"].append((leader_s + sum(others_s)) * 1e6)
    return samples


def idle_shares(servers: Sequence[Contender], seconds: float) -> dict[str, list[float]]:
    """Return the share of a core that each process uses without clients."""
    pids = {server.name: server.pids() for server in servers}
    before = {name: [processor_s(pid) for pid in own] for name, own in pids.items()}
    time.sleep(seconds)
    return {
        name: [used / seconds for used in processor_used(own, before[name])]
        for name, own in pids.items()
    }


def bytes_each(server: Contender, shape: Shape, count: int) -> float:
    """Fill a fresh server with one shape; return the growth of its memory per item."""
    (pid,) = server.pids()
    before = resident_bytes(pid)
    with Wire(server.address) as wire:
        for requests in shape.batches(count):
            checked(wire.pipeline(requests))
    time.sleep(FOLLOWERS_APPLY_S)
    wait_for_snapshot(server)
    return (resident_bytes(pid) - before) / count


def _parsed(request: Request) -> Command:
    words = [word if isinstance(word, bytes) else str(word).encode() for word in request]
    return PARSERS[words[0]](words, Limits())


def heap_bytes_each(shape: Shape, count: int) -> float:
    """Fill a store that keeps no history; return the heap's growth per item of the second half."""
    store, half, sizes = store_at(), max(1, count // 2), []
    tracemalloc.start()
    try:
        for first in (0, half):
            for requests in shape.batches(half, first):
                results = apply(store, [*map(_parsed, requests)], at_ms=1)
                assert ErrorReply not in map(type, results), results
                apply(store, [(int(Opcode.COMPACT), store.revision, 0, 0)], at_ms=1)
            while store.free_slice():
                pass
            sizes.append(tracemalloc.get_traced_memory()[0])
    finally:
        tracemalloc.stop()
    return (sizes[1] - sizes[0]) / half


# ------------------------------------------------------------------- the tables


def core_mean(costs: Costs, upper: str, lower: str, metric: str) -> float | None:
    """Return the geometric mean of the core workloads' median ratios; None unless all ran."""
    spreads = [ratio(costs.get(work, {}), upper, lower, metric) for work in CORE]
    return statistics.geometric_mean(one.median for one in spreads) if all(spreads) else None


def _ratio_table(costs: Costs, upper: str, lower: str) -> str:
    metrics = {"rate": "rate", "p50_ms": "p50", "processor_us": "processor time"}
    if lower != Etcd.name:  # whose first process need not be its leader
        metrics["leader_us"] = "leader"
    for metric, title in (("follower_us", "follower"), ("gateway_us", "gateway")):
        if any(ratio(turns, upper, lower, metric) for turns in costs.values()):
            metrics[metric] = title
    rows = []
    for work, turns in costs.items():
        spreads = [ratio(turns, upper, lower, one) for one in metrics]
        if all(spreads):
            rows.append([work, *(spread.text() for spread in spreads)])
    if all(means := [core_mean(costs, upper, lower, one) for one in metrics]):
        rows.append([f"geometric mean of the {len(CORE)} core workloads", *map(number, means)])
    return table([f"{upper} beside {lower}", *metrics.values()], rows) if rows else ""


def _figure_table(costs: Costs) -> str:
    rows = [
        [work, name, median(turns, "rate"), median(turns, "p50_ms", 2),
         median(turns, "p99_ms", 2), median(turns, "processor_us", 1),
         "-" if name in (Redis.name, Etcd.name) else median(turns, "leader_us", 1),
         median(turns, "follower_us", 1), median(turns, "gateway_us", 1)]
        for work, by_server in costs.items() for name, turns in by_server.items()
    ]  # fmt: skip
    columns = ["workload", "server", "per second", "p50, ms", "p99, ms", "processor, µs"]
    return table([*columns, "leader", "each follower", "gateways"], rows)


def _spread_table(costs: Costs) -> str:
    digits = {"rate": 0, "p50_ms": 3, "leader_us": 0, "gateway_us": 0}

    def cell(turns: list[Cost], metric: str) -> str:
        spread = Spread.of([getattr(cost, metric) for cost in turns])
        return spread.text(digits[metric]) if spread.most else "-"

    rows = [
        [work, name, *(cell(turns, metric) for metric in digits)]
        for work, by_server in costs.items() for name, turns in by_server.items()
    ]  # fmt: skip
    return table(
        ["workload", "as deployed", "per second", "p50, ms", "leader, µs", "gateway"], rows
    )


# -------------------------------------------------------------------- the parts

PARTS = (
    "workloads",
    "memory",
    "heap",
    "deployed",
    "transactions",
    "idle",
    "failover",
    "restart",
    "cli",
    "cloud",
    "bench",
    "features",
)
# The measurements of a part by row and server, and their tables.
Result = tuple[dict[str, dict[str, Any]], str]


def _result(title: str, found: dict[str, dict[str, Any]], cell: Callable[[Any], str]) -> Result:
    rows = [[name, *map(cell, by_server.values())] for name, by_server in found.items()]
    return found, table([title, *next(iter(found.values()), ())], rows)


def _durations(samples: Sequence[tuple[str, str, float]]) -> Result:
    found: dict[str, dict[str, list[float]]] = {}
    for server, name, seconds in samples:
        found.setdefault(name, {}).setdefault(server, []).append(seconds * 1000)
    return _result("milliseconds", found, lambda times: Spread.of(times).text(0))


def _selected(items: Sequence[Any], only: str) -> list[Any]:
    words = re.split(r",(?! |000)", only)  # Names have commas too.
    return [
        item
        for item in items
        if any(word in item.name or item.name in GROUPS.get(word, ()) for word in words)
    ]


def _runnable[One: (Work, Load)](works: Sequence[One], only: str) -> list[One]:
    found = []
    for work in _selected(works, only):
        if reason := work.missing():
            print(f"{work.name} is left out: {reason}", file=sys.stderr)
        else:
            found.append(work)
    return found


class Benchmark:
    """Has a method for each of `PARTS`, which starts its own servers."""

    def __init__(self, options: argparse.Namespace, directory: Path) -> None:
        self._options = options
        self._directory = directory
        self._sources = chosen_trees(options, directory)

    def _trees(self, nodes: int = 3, settings: Sequence[str] = SETTINGS) -> list[RaftKv]:
        return [RaftKv(nodes, settings).of_tree(*tree) for tree in self._sources.items()]

    def _scaled(self, count: int) -> int:
        return max(1, int(count * self._options.scale))

    @cached_property
    def _programs(self) -> Programs:
        return Programs(self._directory)

    def cloud(self) -> Result:
        latencies = Latencies(self._programs, self._options.round_trip_ms, self._options.sync_ms)
        return self._beside("cloud", COMMON, latencies, ReplicatedValkey, SyncingRedis)

    def bench(self) -> Result:
        latencies = Latencies(self._programs)
        return self._beside("bench", COMMON, latencies, ReplicatedValkey, SyncingRedis)

    def features(self) -> Result:
        return self._beside("features", FEATURES, Latencies(self._programs), SyncingRedis)

    def _beside(
        self, title: str, loads: Sequence[Load], latencies: Latencies, *rivals: type[SyncingRedis]
    ) -> Result:
        options = self._options
        if not (loads := _runnable(loads, options.only)):
            return {}, ""
        cluster = partial(
            Cluster,
            latencies,
            is_remote=options.direct,
            has_frozen_follower=options.frozen_follower,
        )
        trees = sorted(self._sources.items(), key=lambda tree: tree[0] != COMPILED)
        wanted: list[Rival] = [cluster().of_tree(*tree) for tree in trees]
        if not options.without_rivals:
            wanted += [rival(latencies) for rival in rivals]
        with running(wanted, self._directory) as servers:
            costs = comparison.compare(
                servers, loads, options.rounds, options.scale, self._directory
            )
        return costs, comparison.tables(title, costs, servers)

    def workloads(self) -> Result:
        options = self._options
        if not (works := _runnable(WORKS, options.only)):
            return {}, ""
        builds = [name for name in (COMPILED, PURE) if name in self._sources]
        variants = [
            one.of_tree(one.name, self._sources[builds[0]])
            for one in all_variants()
            if one.name in options.variants
        ]
        wanted: list[Contender] = []
        for tree in self._trees():
            wanted += [tree, *(ResumingGateways(tree, count) for count in options.gateways)]
        wanted += variants
        if not options.without_rivals:
            wanted.append(Redis())
            if any(work.etcd for work in works) and not options.quick:
                wanted.append(Etcd())
        with running(wanted, self._directory) as servers:
            for server in servers:
                server.fill(min(KEYS, self._scaled(KEYS)))
            costs = measure_rounds(servers, works, options.rounds, options.scale)
        ratios = [_ratio_table(costs, *pair) for pair in self._compared(builds)]
        return costs, "\n".join([_figure_table(costs), *filter(None, ratios)])

    def deployed(self) -> Result:
        options, wanted = self._options, []
        builds = [name for name in (COMPILED, PURE) if name in self._sources]
        trees = [Deployed(3, SETTINGS).of_tree(*tree) for tree in self._sources.items()]
        if LEASE in options.variants:
            trees.append(Deployed(3, LEASE_SETTINGS).of_tree(LEASE, self._sources[builds[0]]))
        for tree in trees:
            wanted += [tree, DeployedGateway(tree, 1)]
        with running([*wanted, Redis()], self._directory) as servers:
            for server in servers:
                server.fill(min(KEYS, self._scaled(KEYS)))
            works = _runnable(DEPLOYED, options.only)
            costs = measure_rounds(servers, works, options.rounds, options.scale)
        pairs = [*self._compared(builds), (through_gateways(LEASE), through_gateways(builds[0]))]
        ratios = [_ratio_table(costs, *pair) for pair in pairs]
        return costs, "\n".join([_spread_table(costs), *filter(None, ratios)])

    def transactions(self) -> Result:
        found, rows = {}, []
        trees = [Deployed(3, SETTINGS).of_tree(*tree) for tree in self._sources.items()]
        gateways = [DeployedGateway(tree, 1) for tree in trees]
        with running([*trees, *gateways], self._directory):
            for tree, gateway in zip(trees, gateways, strict=True):
                entries = {
                    f"{tree.name}, administrator": (tree.address, tree.pids()),
                    f"{tree.name}, `app`": (tree.cluster.entry("leader"), tree.pids()),
                    f"{gateway.name}, `app`": (gateway.gateways[0], gateway.pids()),
                }
                for name, (address, pids) in entries.items():
                    found[name] = read_costs(address, pids, self._scaled(READ_TURNS))
        for (name, samples), what in product(found.items(), ("leader", "all processes", "latency")):
            pipelined, queued = samples[f"pipeline: {what}"], samples[f"MULTI: {what}"]
            medians = [number(statistics.median(one), 0) for one in (pipelined, queued)]
            ratios = [upper / lower for upper, lower in zip(queued, pipelined, strict=True)]
            rows.append([name, what, *medians, number(statistics.median(ratios))])
        return found, table([f"{READS} `HGET`", "µs", "pipeline", "`MULTI`", "ratio"], rows)

    def _compared(self, builds: list[str]) -> list[tuple[str, str]]:
        """Return the pairs of servers that get a table of ratios, if both ran."""
        options, trees = self._options, self._sources
        of_trees = [
            *pairwise(builds),
            *product(builds, [one for one in trees if one not in builds]),
        ]
        return [
            *(
                (through_gateways(tree, count), tree)
                for tree in trees
                for count in options.gateways
            ),
            *((through_gateways(upper), through_gateways(lower)) for upper, lower in of_trees),
            *of_trees,
            *product([*map(through_gateways, builds), *builds], (Redis.name, Etcd.name)),
            *product(options.variants, (builds[0], Redis.name)),
            (through_gateways(builds[0]), "gateway"),
        ]

    def memory(self) -> Result:
        sizes = {}
        for shape in _selected(SHAPES, self._options.only):
            with running([*self._trees(1), Redis()], self._directory) as servers:
                sizes[shape.name] = {
                    server.name: bytes_each(server, shape, self._scaled(shape.count))
                    for server in servers
                    if server.can_run(shape.name)
                }
        if sizes:
            with running([*self._trees(1), Redis()], self._directory) as servers:
                sizes["empty node"] = {one.name: resident_bytes(*one.pids()) for one in servers}
        return _result("bytes", sizes, lambda size: number(size, 0))

    def heap(self) -> Result:
        sizes = {
            shape.name: {PURE: heap_bytes_each(shape, self._scaled(shape.count))}
            for shape in _selected(SHAPES, self._options.only)
        }
        return _result("bytes on the heap for each further", sizes, lambda size: number(size, 0))

    def idle(self) -> Result:
        with running([*self._trees(), Redis()], self._directory) as servers:
            found = {"share of a core": idle_shares(servers, IDLE_S * self._options.scale)}
        return _result("idle", found, lambda shares: ", ".join(f"{one:.1%}" for one in shares))

    def failover(self) -> Result:
        samples = []
        for name, source in self._sources.items():
            kills = durations.failovers(self._scaled(KILLS), self._directory, source)
            samples += [(name, *sample) for sample in kills]
        return _durations(samples)

    def restart(self) -> Result:
        samples = []
        with running(trees := self._trees(settings=()), self._directory):
            for keys in map(self._scaled, RESTART_KEYS):
                for tree in trees:
                    tree.fill(keys)
                for tree in trees * self._options.rounds:
                    samples += [(tree.name, *sample) for sample in durations.restart(tree, keys)]
        return _durations(samples)

    def cli(self) -> Result:
        samples = []
        with running(trees := self._trees(settings=()), self._directory):
            for tree in trees:
                list(durations.commands(tree))  # warms the caches
            for tree in trees * self._options.rounds:
                samples += [(tree.name, *sample) for sample in durations.commands(tree)]
        return _durations(samples)


def _parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    add = parser.add_argument
    add("--out", type=Path, required=True, help="for the data and the results")
    add_tree_options(parser)
    add("--parts", nargs="+", choices=PARTS, help="default: all; with --only, the first three")
    add("--variants", nargs="+", choices=[one.name for one in all_variants()], default=[])
    add("--only", default="", help="main, core, jobs, or parts of the names of rows, with commas")
    add("--gateways", nargs="*", type=int, choices=(1, 5), default=(1, 5),
        help="numbers of resuming gateways; give none for a tree before 0.4.0")  # fmt: skip
    add("--round-trip-ms", type=float, default=1.0, help="between the machines of `cloud`")
    add("--sync-ms", type=float, default=1.5, help="what `cloud` adds to each sync")
    add(
        "--without-rivals",
        action="store_true",
        help="in `workloads` and the last three: only raftkv",
    )
    add("--direct", action="store_true", help="in the last three parts: no gateway")
    add("--frozen-follower", action="store_true", help="in the last three parts: stop a follower")
    add("--rounds", type=int, default=5)
    add("--scale", type=float, default=1.0, help="multiplies the requests, keys and kills")
    add("--quick", action="store_true", help="a smoke test, without etcd")
    options = parser.parse_args()
    if not _selected([*WORKS, *DEPLOYED, *SHAPES, *COMMON, *FEATURES], options.only):
        parser.error(f"no workload or shape has {options.only!r} in its name")
    options.parts = options.parts or (PARTS[:3] if options.only else PARTS)
    if options.quick:
        options.rounds, options.scale = 1, 0.02
    return options


def main() -> None:
    options = _parse_options()
    options.out.mkdir(parents=True, exist_ok=True)
    facts = {"machine": report.machine(options.out), "against": options.against}
    page = (
        f"# What work costs\n\n{report.machine_line(facts['machine'])} Medians of "
        f"{options.rounds} rounds, with their range.\n"
    )
    with tempfile.TemporaryDirectory(dir=options.out.resolve()) as name:
        durations.keep_bytecode(Path(name))
        benchmark = Benchmark(options, Path(name))
        try:
            for part in options.parts:
                facts[part], tables = getattr(benchmark, part)()
                page += f"\n{tables}" if facts[part] else ""
        finally:
            report.save(options.out, "costs", facts, page)


if __name__ == "__main__":
    main()
