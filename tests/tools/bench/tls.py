"""Measures the cost of TLS.

    python -m tests.tools.bench.tls [--rounds 7] [--share 1.0]

Two clusters run side by side, one with TLS between its nodes. Each round runs every workload in
rotating order without TLS, with TLS for clients, and with TLS for clients and nodes. It prints the
median and range of the per-round ratios, which cancel noise.

There are two ratios: requests per second, which suits a machine with idle cores, and requests per
CPU second of the nodes and the load generator together, which suits a busy one. The load
generator's share of TLS is included. Connection setup is measured separately.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from raftkv.cli.benchmark.load import Load, Requests, run_load
from raftkv.client.protocol import Login
from raftkv.client.tls import Tls
from tests.support.cluster.processes import Cluster
from tests.support.cluster.tls import address_of, client_context, encrypt, make_certificates
from tests.support.cluster.wire import Wire

# Avoids elections on a busy machine.
PATIENT = ("timing.election_timeout_ms=[3000,6000]",)
KEYS = 10_000
CONNECTIONS = 50
VARIANTS = ("without", "clients", "clients and nodes")
# Request counts that take about two seconds on an idle machine.
WORKLOADS = {
    "SET, 50 clients": Load(requests=20_000),
    "SET, 50 clients, pipeline 16": Load(requests=100_000, pipeline=16),
    "GET, 50 clients": Load(requests=60_000, read_share=1.0),
    "GET, 50 clients, pipeline 16": Load(requests=400_000, read_share=1.0, pipeline=16),
}
LONGEST_S = 120.0


class Rate(NamedTuple):
    """The throughput of one run."""

    a_second: float
    a_processor_second: float


def processor_s(cluster: Cluster) -> float:
    """Return the CPU time that the nodes have used so far."""
    tasks = (task for node in cluster.nodes for task in Path(f"/proc/{node.pid}/task").iterdir())
    return sum(int((task / "schedstat").read_text().split()[0]) for task in tasks) / 1e9


def rate_of(
    cluster: Cluster,
    load: Load,
    address: str,
    *,
    tls: Tls | None = None,
    login: Login | None = None,
) -> Rate:
    """Call `run_load` with these arguments and return the throughput."""
    requests = Requests(load)
    before_s: list[float] = []

    def make(count: int) -> bytes:
        # The first call comes once all connections are open.
        if not before_s:
            before_s.append(processor_s(cluster))
        return requests.make(count)

    result = run_load(load, [address], make, tls=tls, login=login)
    used_s = processor_s(cluster) - before_s[0] + result.processor_s
    assert not result.samples.errors, result.samples.errors
    answered = sum(sum(window.values()) for window in result.samples.windows)
    return Rate(answered / result.seconds, answered / used_s)


class Bench:
    """Both clusters, and how each variant reaches its leader."""

    def __init__(self, plain: Cluster, encrypted: Cluster, certificates: Path) -> None:
        self._certificates = certificates
        self._clusters = {"without": plain, "clients": plain, "clients and nodes": encrypted}
        self._leaders = {
            variant: cluster.wait_for_leader() for variant, cluster in self._clusters.items()
        }

    def _nodes_s(self, variant: str) -> float:
        return processor_s(self._clusters[variant])

    def rate(self, variant: str, load: Load) -> Rate:
        """Return the throughput of one run of a load."""
        cluster, leader = self._clusters[variant], self._leaders[variant]
        if variant == "without":
            return rate_of(cluster, load, leader.client)
        return rate_of(cluster, load, address_of(leader), tls=Tls(f"{self._certificates}/ca.pem"))

    def connections(self, variant: str) -> Rate:
        """Return the rate at which one client opens connections, each for one PING."""
        leader, context = self._leaders[variant], client_context(self._certificates)
        before_s = self._nodes_s(variant) + time.process_time()
        start_s = time.perf_counter()
        for _ in range(CONNECTIONS):
            if variant == "without":
                wire = Wire(leader.client)
            else:
                wire = Wire(address_of(leader), context)
            with wire:
                assert wire.call("PING") == b"PONG"
        seconds = time.perf_counter() - start_s
        used_s = self._nodes_s(variant) + time.process_time() - before_s
        return Rate(CONNECTIONS / seconds, CONNECTIONS / used_s)


def in_turns(rounds: int, measure: Callable[[str], Rate]) -> dict[str, list[Rate]]:
    """Return each variant's rates, round by round."""
    rates: dict[str, list[Rate]] = {variant: [] for variant in VARIANTS}
    for number in range(rounds):
        for place in range(len(VARIANTS)):
            variant = VARIANTS[(number + place) % len(VARIANTS)]
            rates[variant].append(measure(variant))
    return rates


def row(name: str, rates: dict[str, list[Rate]]) -> str:
    cells = [f"{statistics.median(one.a_second for one in rates['without']):,.0f}/s"]
    for variant in VARIANTS[1:]:
        for kind in range(len(Rate._fields)):
            pairs = zip(rates[variant], rates["without"], strict=True)
            ratios = [one[kind] / base[kind] for one, base in pairs]
            range_ = f"{min(ratios):.2f} to {max(ratios):.2f}"
            cells.append(f"{statistics.median(ratios):.2f} ({range_})")
    return f"| {name} | {' | '.join(cells)} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--share", type=float, default=1.0, help="of the requests of a workload")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        home = Path(directory)
        certificates = make_certificates(home / "certificates")
        for name in ("plain", "encrypted"):
            (home / name).mkdir()
        with (
            Cluster(home / "plain", overrides=PATIENT) as plain,
            Cluster(home / "encrypted", overrides=PATIENT) as encrypted,
        ):
            encrypt(plain, certificates)
            encrypt(encrypted, certificates, "tls.peers=required")
            for cluster in (plain, encrypted):
                cluster.start()
            bench = Bench(plain, encrypted, certificates)
            sys.stdout.write(
                "| workload | without TLS | clients: rate | processor "
                "| and nodes: rate | processor |\n"
                "|---|---|---|---|---|---|\n"
            )
            for name, load in WORKLOADS.items():
                count = int((load.requests or 0) * arguments.share)
                load = replace(load, keys=KEYS, requests=count, duration_s=LONGEST_S)
                rates = in_turns(arguments.rounds, lambda one, load=load: bench.rate(one, load))
                sys.stdout.write(row(name, rates) + "\n")
                sys.stdout.flush()
            rates = in_turns(arguments.rounds, bench.connections)
            sys.stdout.write(row("new connections, one client", rates) + "\n")


if __name__ == "__main__":
    main()
