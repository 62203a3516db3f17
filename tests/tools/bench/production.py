"""Measures pipelines, failover, restarts and large transfers on the production profile.

    python -m tests.tools.bench.production [--delay-ms 2] [--compiled DIR] [--against TREE ...]

Prints a table with a column for each source tree. Each part gets a new cluster for each tree; the
clients are always those of this tree. Our client finds the leader itself, so --via chooses only the
entry of the other clients; by default, each entry is measured. Each cell but the last ends with its
ratio to the last.

`transfers` runs only if --only names it. It puts a resuming gateway on a machine of its own, 50 ms
from a single node that neither syncs nor takes snapshots. The client uses its Unix socket. Packets
are delayed, so TCP's windows and slow start apply, and the kernel's largest send buffer
(`tcp_wmem`) bounds what one round trip carries. The trees take turns, with a new node each round.
"""

from __future__ import annotations

import argparse
import contextlib
import dataclasses
import os
import random
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from raftkv import Client
from tests.support.chaos import network, rolling
from tests.support.chaos.script import ended_by_sigterm
from tests.support.cluster.gateways import ClusterGateway
from tests.support.cluster.production import (
    VIAS,
    ProductionCluster,
    Profile,
    add_profile_options,
    profile_of,
)
from tests.support.cluster.wire import Wire, url_of
from tests.support.programs import has_node_package, node_path
from tests.tools.bench.harness import report
from tests.tools.bench.harness.trees import add_tree_options, chosen_trees

SETS = [("SET", f"key:{number}", "x" * 100) for number in range(1000)]
PIPELINES = {
    "one `SET`": SETS[:1],
    "1,000 `SET`": SETS,
    "100 `SET` with `PUBLISH`": [one for s in SETS[:100] for one in (s, ("PUBLISH", "news", "x"))],
    "100 `EVAL_RO`": [("EVAL_RO", "return redis.call('GET', KEYS[1])", 1, "key:0")] * 100,
    "100 `MULTI`": [one for s in SETS[:100] for one in (("MULTI",), s, ("EXEC",))],
}
BULK_JOBS = 200
FAR_ROUND_TRIP_MS = 50


class Sample(NamedTuple):
    name: str
    seconds: float
    errors: int = 0


def _timed(name: str, send: Callable[[], list[Any]]) -> Sample:
    begun_s = time.monotonic()
    replies = send()
    seconds = time.monotonic() - begun_s
    return Sample(name, seconds, sum(isinstance(reply, Exception) for reply in replies))


def _add_bulk_s(entry: str) -> float:
    program = Path(report.__file__).with_name("bullmq_bulk.js")
    command = ["node", program, url_of(entry), str(BULK_JOBS)]
    environment = os.environ | node_path()
    return float(subprocess.check_output(command, env=environment, timeout=rolling.PATIENCE_S))


def _vias(cluster: ProductionCluster, options: argparse.Namespace) -> list[str]:
    """Return the chosen entries, without those that the cluster's source tree lacks."""
    command = cluster.profile.source / "raftkv" / "cli" / "commands" / "gateway.py"
    can_resume = command.exists() and "--resume" in command.read_text()
    return [via for via in VIAS if options.via in (None, via) and (can_resume or via != "resume")]


def pipelines(cluster: ProductionCluster, options: argparse.Namespace) -> Iterator[Sample]:
    if not (has_bullmq := has_node_package("bullmq")):
        print("left out: BullMQ is not installed", file=sys.stderr)
    for _ in range(options.rounds):
        for via in _vias(cluster, options):
            with Wire(cluster.entry(via), timeout_s=rolling.PATIENCE_S) as wire:
                for name, requests in PIPELINES.items():
                    yield _timed(f"{name}, {via}", partial(wire.pipeline, requests))
            if has_bullmq:
                yield Sample(f"BullMQ `addBulk({BULK_JOBS})`, {via}", _add_bulk_s(wire.address))
        with Client(cluster.urls) as client, client.pipeline() as pipeline:
            client.set("connected", "1")
            for _, key, value in SETS:
                pipeline.set(key, value)
            yield _timed("1,000 `SET`, our client", partial(pipeline.execute, raise_first=False))
        cluster.wait_until_converged(rolling.PATIENCE_S)


@contextlib.contextmanager
def _reconnecting_callers(
    entry: str, cluster: ProductionCluster, count: int
) -> Iterator[rolling.Callers]:
    """Yield running callers that each keep a connection, and log in again when it fails."""
    wires: dict[str, Wire] = {}
    counts: dict[str, int] = defaultdict(int)

    def write(key: str) -> bool:
        with contextlib.suppress(OSError):
            if key not in wires:
                wires[key] = Wire(entry)
            return bool(wires[key].call("SET", key, counts[key]) == b"OK")
        if wire := wires.pop(key, None):
            wire.close()
        return False

    def increment(key: str) -> int:
        counts[key] += 1
        cluster.wait_until(partial(write, key), "a write")
        return counts[key]

    try:
        with rolling.Callers(cluster, increment, count) as callers:
            callers.wait_for_all()
            yield callers
    finally:
        for wire in wires.values():
            wire.close()


@contextlib.contextmanager
def _steady_callers(
    entry: str, cluster: ProductionCluster, count: int
) -> Iterator[rolling.Callers]:
    """Yield running callers that each have one connection, and never retry."""
    with contextlib.ExitStack() as stack:
        wires: dict[str, Wire] = defaultdict(lambda: stack.enter_context(Wire(entry)))
        with rolling.Callers(
            cluster, lambda key: int(wires[key].call("INCR", key)), count
        ) as callers:
            callers.wait_for_all()
            yield callers


def failover(cluster: ProductionCluster, options: argparse.Namespace) -> Iterator[Sample]:
    # Of the clients that connect to the leader, only ours would find the next one.
    vias = [via for via in _vias(cluster, options) if via != "leader"]
    for via in [None, *vias] * options.rounds:
        # A node remembers the passwords that it has checked; a successor may have seen none.
        for node in cluster.followers():
            node.kill()
            node.start()
            cluster.wait_until_caught_up(node)
        plain = _steady_callers if via == "resume" else _reconnecting_callers
        load = partial(plain, cluster.entry(via)) if via else rolling.pooled_callers
        with load(cluster, options.connections) as callers:
            leader = cluster.wait_for_leader()
            callers.errors.clear()
            killed_s = time.monotonic()
            leader.kill()
            callers.wait_for_all()
        name = f"`kill -9` of the leader, {via or 'our client'}"
        yield Sample(f"{name}: pause", callers.pause_s(killed_s), len(callers.errors))
        yield Sample(f"{name}: until all have written", callers.all_resumed_s(killed_s))
        yield Sample(f"{name}: slowest request", callers.slowest_s(killed_s))
        cluster.heal()


def restarts(cluster: ProductionCluster, options: argparse.Namespace) -> Iterator[Sample]:
    """Measure once: a restart may shorten the log that the next one would replay."""
    rolling.fill_store(cluster, options.store_mb, random.Random(1))
    rolling.log_unions(cluster, options.unions)
    yield Sample("start after `kill -9`", rolling.recovery_s(cluster.followers()[0]))
    with rolling.pooled_callers(cluster, options.connections) as callers:
        callers.errors.clear()
        begun_s = time.monotonic()
        for restart in rolling.restart_in_turn(cluster):
            yield Sample("rolling restart: stop", restart.stop_s)
            yield Sample("rolling restart: start until ready", restart.start_s)
        callers.wait_for_all()
    yield Sample("rolling restart: pause", callers.pause_s(begun_s), len(callers.errors))
    yield Sample("start from a current snapshot", rolling.snapshot_load_s(cluster.followers()[0]))


def transfers(cluster: ProductionCluster, options: argparse.Namespace) -> Iterator[Sample]:
    links, far, size = cluster.links, 2, options.transfer_mib
    links.use_jumbo_frames()
    links.shape([("n1", "n2"), ("n2", "n1")], delay_ms=FAR_ROUND_TRIP_MS / 2)
    value = random.Random(1).randbytes(size << 20)
    assert cluster.wait_for_leader().call("SET", "large", value) == b"OK"
    requests = {
        f"`GET` of {size} MiB": (("GET", "large"), value),
        f"`MGET` of {2 * size} MiB": (("MGET", "large", "large"), [value, value]),
        f"`SET` of {size} MiB": (("SET", "large", value), b"OK"),
    }
    for name, (request, expected) in requests.items():
        # A connection that the gateway keeps would have a wide window from the previous request.
        with ClusterGateway(
            cluster, inside=links.inside(far), source=cluster.profile.source,
            path=cluster.directory / f"{request[0]}.sock",
        ) as gateway:  # fmt: skip
            gateway.wait_until_ready()
            with Wire(gateway.app_entry, timeout_s=rolling.PATIENCE_S) as wire:
                for turn in ("first", "repeated"):
                    begun_s = time.monotonic()
                    reply = wire.call(*request)
                    seconds = time.monotonic() - begun_s
                    assert reply == expected, f"{name}: {reply!r:.200}"
                    yield Sample(f"{name}, {turn}", seconds)


PARTS = {part.__name__: part for part in (pipelines, failover, restarts, transfers)}


def _cluster_for(part: str, directory: Path, profile: Profile) -> ProductionCluster:
    if part == "transfers":
        # Replicating and syncing such a value takes several times as long as its transfer.
        settings = ("durability.sync=never", f"limits.snapshot_log_bytes={1 << 30}")
        unshaped = Profile(source=profile.source)
        return ProductionCluster(directory, unshaped, size=1, overrides=settings, spare_machines=1)
    return ProductionCluster(directory, profile)


def _cell(samples: list[Sample]) -> str:
    if not samples:
        return "-"
    times_ms = [one.seconds * 1000 for one in samples]
    text = f"{statistics.median(times_ms):,.0f}"
    if len(samples) > 1:
        text += f" ({min(times_ms):,.0f} to {max(times_ms):,.0f})"
    errors = sum(one.errors for one in samples)
    return f"{text}, {errors:,} errors" if errors else text


def _cells(columns: list[list[Sample]]) -> list[str]:
    def median_s(samples: list[Sample]) -> float:
        return statistics.median(one.seconds for one in samples) if samples else 0.0

    *others, last = columns
    cells = [
        _cell(one) + (f"; {median_s(one) / median_s(last):.2f}" if one and median_s(last) else "")
        for one in others
    ]
    return [*cells, _cell(last)]


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add_profile_options(parser, delay_ms=2.0)
    add_tree_options(parser)
    add = parser.add_argument
    add("--only", nargs="+", choices=PARTS, default=["pipelines", "failover", "restarts"])
    add("--dir", type=Path, help="parent of the temporary directory, on the disk to measure")
    add("--rounds", type=int, default=3, help="of all parts but restarts (3)")
    add("--connections", type=int, default=200, help="in failover and restarts (200)")
    add("--tls-curve", metavar="NAME", help="for the resuming gateway (OpenSSL's choice)")
    add("--store-mb", type=int, default=20, help="data to write before the restarts (20)")
    add("--transfer-mib", type=int, default=30, help="the size of the value in transfers (30)")
    add("--unions", type=int, default=500, help="slow commands to log before the restarts (500)")
    return parser.parse_args()


def main() -> None:
    options = _options()
    profile = profile_of(options)
    if profile.is_shaped or "transfers" in options.only:
        network.enter()
    found: dict[str, dict[str, list[Sample]]] = defaultdict(lambda: defaultdict(list))
    with tempfile.TemporaryDirectory(dir=options.dir and options.dir.resolve()) as parent:
        print(report.machine_line(report.machine(Path(parent))))
        sources = chosen_trees(options, Path(parent))
        for part in options.only:
            turns = options.rounds if part == "transfers" else 1
            for title, source in [*sources.items()] * turns:
                chosen = dataclasses.replace(profile, via=None, source=source)
                with (
                    tempfile.TemporaryDirectory(dir=parent) as directory,
                    _cluster_for(part, Path(directory), chosen) as cluster,
                ):
                    if options.tls_curve:
                        cluster.resume_options = ("--tls-curve", options.tls_curve)
                    cluster.start()
                    for sample in PARTS[part](cluster, options):
                        print(f"{title}: {sample.name}: {_cell([sample])}", file=sys.stderr)
                        found[sample.name][title].append(sample)
    if options.only != ["transfers"]:
        print(
            f"`{profile}`; {options.connections} connections; restarts with {options.store_mb} MB "
            f"and {options.unions} unions.\n"
        )
    rows = [
        [name, *_cells([columns[title] for title in sources])] for name, columns in found.items()
    ]
    print(report.table(["milliseconds: median (range)", *sources], rows))


if __name__ == "__main__":
    with ended_by_sigterm():
        main()
