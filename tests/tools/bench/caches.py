"""Measures caches on three nodes: the hit rate against exact LRU, and what eviction adds to a SET.

    python -m tests.tools.bench.caches [--only hits|writes] [--keys N] [--rounds N] [--seconds N]

The cache has room for a tenth of the keys. For the hit rate, a client reads a Zipf trace and writes
each key that it misses. For the cost, loads inside and outside the cache take turns in database 0.
Every SET into the cache creates a key, and so needs a victim. An ordinary SET overwrites one of as
many keys as the cache holds.

Exits with 1 if a hit rate without an election is more than two points below that of exact LRU.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import json
import random
import sys
import tempfile
from collections import OrderedDict
from collections.abc import Iterator, Sequence
from pathlib import Path

from raftkv.kv.state.memory.memory_accounting import bytes_of
from tests.support.cluster.processes import PATIENT, WAIT_S, ClusterNode, RealCluster
from tests.support.cluster.wire import Wire
from tests.tools.bench.harness.loads import VALUE_BYTES, bench_command, run_program
from tests.tools.bench.harness.report import Spread, machine, machine_line, table

ZIPF_EXPONENT = 0.99
POINTS_MAX = 2.0
READS_AT_ONCE = 50
VALUE = bytes(VALUE_BYTES)
LEADER, FOLLOWERS, ELECTION = "on the leader", "on followers", "after the leader is killed"
LOADS = {
    "1 client": "--clients 1",
    "50 clients": "--clients 50",
    "50 clients, pipelines of 16": "--clients 50 --pipeline 16",
}

Trace = Sequence[Sequence[bytes]]


def key_of(number: int) -> bytes:
    return b"cache:0000:%012d" % number


@contextlib.contextmanager
def cluster_with_cache(room: int) -> Iterator[RealCluster]:
    """Start a cluster with a cache for `room` keys."""
    settings = (*PATIENT, "writes.on_follower=proxy")
    with (
        tempfile.TemporaryDirectory() as directory,
        RealCluster(Path(directory), overrides=settings) as cluster,
    ):
        cluster.start_upgraded()
        size = room * bytes_of(key_of(0), VALUE, 0)
        assert cluster.wait_until_settled().call("RAFT", "CACHE", "ADD", 0, "cache:", size) == b"OK"
        yield cluster


def cache_status(node: ClusterNode) -> dict[bytes, int]:
    (fields,) = node.call("RAFT", "CACHES")
    return dict(zip(fields[::2], fields[1::2], strict=True))


# ------------------------------------------------------------------ hit rate


def zipf_trace(keys: int, reads: int, seed: int) -> Trace:
    """Return pipelines of keys to read."""
    weights = [rank**-ZIPF_EXPONENT for rank in range(1, keys + 1)]
    names = [*map(key_of, random.Random(seed).choices(range(keys), weights, k=reads))]
    return [names[first : first + READS_AT_ONCE] for first in range(0, reads, READS_AT_ONCE)]


def exact_hits(order: OrderedDict[bytes, None], room: int, trace: Trace) -> int:
    """Play a trace against exact LRU, in the order in which `real_hits` sends its requests."""
    hits = 0
    for keys in trace:
        found = [key for key in keys if key in order]
        hits += len(found)
        for key in found + [key for key in keys if key not in order]:
            order[key] = None
            order.move_to_end(key)
        while len(order) > room:
            order.popitem(last=False)
    return hits


def real_hits(nodes: Sequence[ClusterNode], trace: Trace) -> int:
    """Play a trace against these nodes in turn."""
    hits = 0
    with contextlib.ExitStack() as stack:
        wires = [stack.enter_context(Wire(node.client, timeout_s=WAIT_S)) for node in nodes]
        for keys, wire in zip(trace, itertools.cycle(wires)):
            values = wire.pipeline([("GET", key) for key in keys])
            assert set(values) <= {None, VALUE}, values
            hits += values.count(VALUE)
            missed = [key for key, value in zip(keys, values, strict=True) if value is None]
            assert wire.pipeline([("SET", key, VALUE) for key in missed]) == [b"OK"] * len(missed)
    return hits


def hit_rates(case: str, keys: int) -> tuple[float, float, int]:
    """Return a warm cache's hit rate in percent, that of exact LRU, and the keys left in it."""
    room, order = keys // 10, OrderedDict[bytes, None]()
    # A longer trace would hide what an election costs: this one replaces the cache about once.
    reads = 4 * room if case == ELECTION else keys
    warm_up, trace = zipf_trace(keys, keys // 2, 1), zipf_trace(keys, reads, 2)
    exact_hits(order, room, warm_up)
    with cluster_with_cache(room) as cluster:
        leader = cluster.wait_for_leader()
        nodes = cluster.others(leader) if case == FOLLOWERS else [leader]
        real_hits(nodes, warm_up)
        # A follower that has just started forwards its reads, until it knows how stale it is.
        forwarded_before = cache_status(leader)[b"hits"]
        if case == ELECTION:
            leader.kill()
            nodes = [cluster.wait_for_leader(other_than=leader)]
        hits, held = real_hits(nodes, trace), nodes[0].call("DBSIZE")
        cluster.wait_until(lambda: nodes[0].call("DBSIZE") <= room, "the cache is within its size")
        if case == FOLLOWERS:
            # A follower may forward a read that it cannot serve.
            forwarded = cache_status(leader)[b"hits"] - forwarded_before
            assert forwarded < hits / 100, f"the leader has served {forwarded} reads"
    return 100 * hits / reads, 100 * exact_hits(order, room, trace) / reads, held


def report_hits(keys: int) -> bool:
    """Print the hit rates; return whether they are close enough to exact LRU."""
    rates = {case: hit_rates(case, keys) for case in (LEADER, FOLLOWERS, ELECTION)}
    rows = [
        [case, f"{real:.2f}", f"{exact:.2f}", f"{held:,}"]
        for case, (real, exact, held) in rates.items()
    ]
    print(table(["reads", "hits, %", "exact LRU, %", "keys at the end"], rows), flush=True)
    return all(rates[case][1] - rates[case][0] <= POINTS_MAX for case in (LEADER, FOLLOWERS))


# ------------------------------------------------------------------ cost of a SET


def set_rate(cluster: RealCluster, prefix: str, keys: int, options: str) -> float:
    """Return the SETs per second of one load."""
    address = cluster.wait_for_leader().client
    command = bench_command("set", address, keys, f"--prefix {prefix} --in-order {options}")
    report = json.loads(run_program(command))
    assert not report["errors"], report
    cluster.wait_until_converged()
    return report["rate"]


def report_writes(room: int, rounds: int, seconds: float) -> None:
    rows = []
    unused = (f"cache:{number:04}:" for number in itertools.count())
    with cluster_with_cache(room) as cluster:
        for prefix in ("other:0000:", next(unused)):
            set_rate(cluster, prefix, room, f"--pipeline 16 --requests {2 * room}")
        for name, load in LOADS.items():
            ordinary, cached = [], []
            for number in range(rounds):
                turns = [(ordinary, "other:0000:", room), (cached, next(unused), 10**8)]
                for rates, prefix, keys in reversed(turns) if number % 2 else turns:
                    rates.append(set_rate(cluster, prefix, keys, f"{load} --duration {seconds}"))
            ratios = [one / other for one, other in zip(ordinary, cached, strict=True)]
            texts = [Spread.of(rates).text(0) for rates in (ordinary, cached)]
            rows.append([name, *texts, Spread.of(ratios).text()])
        assert cache_status(cluster.wait_for_leader())[b"evicted_keys"]
    print(table(["load", "ordinary SET/s", "SET/s into a full cache", "ratio"], rows))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--only", choices=("hits", "writes"))
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--rounds", type=int, default=6)
    parser.add_argument("--seconds", type=float, default=2.0, help="of one load in one round")
    options = parser.parse_args()
    print(machine_line(machine(Path(tempfile.gettempdir()))), end="\n\n")
    is_close = options.only == "writes" or report_hits(options.keys)
    if options.only != "hits":
        report_writes(options.keys // 10, options.rounds, options.seconds)
    return 0 if is_close else 1


if __name__ == "__main__":
    sys.exit(main())
