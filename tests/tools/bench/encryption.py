"""Measures the cost of encryption at rest for SET.

    python -m tests.tools.bench.encryption [--rounds 40] [--requests 2000] [--clients 50]

Two clusters run side by side, one encrypted and one not. Each round runs redis-benchmark against
both, in alternating order, so that noise affects both alike. On a busy machine, use the SETs per
CPU second of all nodes instead of the rate.

It then measures the same without sockets and syncs, as `tests.tools.bench.turns` does.
"""

from __future__ import annotations

import argparse
import contextlib
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import TypeVar

from raftkv.storage.encryption_keys import add_data_key, load_data_keys
from tests.support.cluster.processes import Cluster
from tests.tools.bench.harness.usage import processor_s
from tests.tools.bench.turns import ATTEMPTS, Group, load

T = TypeVar("T")
Found = TypeVar("Found")

# Avoids elections on a busy machine.
PATIENT = ("timing.election_timeout_ms=[3000,6000]",)
KEYS = 100_000
# Few enough that the other group's idle leader does not time out.
BATCHES = 40


def rates_of(cluster: Cluster, options: argparse.Namespace) -> tuple[float, float]:
    """Return SETs per second of wall time, and per CPU second of all nodes."""
    host, _, port = cluster.wait_for_leader().client.rpartition(":")
    before_s = sum(processor_s(node.pid) for node in cluster.nodes)
    result = subprocess.run(
        ["redis-benchmark", "-h", host, "-p", port, "-t", "set", "--csv",
         "-c", str(options.clients), "-P", str(options.pipeline), "-d", str(options.value_size),
         "-n", str(options.requests), "-r", str(KEYS)],
        capture_output=True, text=True, check=True, timeout=300,
    )  # fmt: skip
    used_s = sum(processor_s(node.pid) for node in cluster.nodes) - before_s
    rate = float(result.stdout.splitlines()[-1].split(",")[1].strip('"'))
    return rate, options.requests / used_s


def tell(name: str, pairs: Sequence[tuple[float, float]]) -> None:
    """Print the medians, and the median and interquartile range of the ratios."""
    ratios = sorted(encrypted / plain for plain, encrypted in pairs)
    quarter = len(ratios) // 4
    plain, encrypted = (statistics.median(pair[place] for pair in pairs) for place in (0, 1))
    print(
        f"{name}: plain {plain:.0f}, encrypted {encrypted:.0f}, ratio "
        f"{statistics.median(ratios):.3f} ({ratios[quarter]:.3f} to {ratios[-1 - quarter]:.3f})",
        flush=True,
    )


def by_turns(
    plain: T, encrypted: T, measure: Callable[[T], Found], rounds: int
) -> list[tuple[Found, Found]]:
    """Measure both variants in each round, in alternating order."""
    found = []
    for number in range(rounds):
        if number % 2:
            before = measure(plain)
            found.append((before, measure(encrypted)))
        else:
            after = measure(encrypted)
            found.append((measure(plain), after))
        if sys.stderr.isatty():
            sys.stderr.write(f"\r{number + 1} of {rounds} rounds ")
    return found


def compare_rates(directory: Path, options: argparse.Namespace) -> None:
    """Compare real clusters."""
    sealed = (*PATIENT, f"security.data_key_file={directory / 'data.keys'}")
    with (
        Cluster(directory / "plain", overrides=PATIENT) as plain,
        Cluster(directory / "encrypted", overrides=sealed) as encrypted,
    ):
        for cluster in (plain, encrypted):
            cluster.start()
            cluster.wait_until_settled()
            rates_of(cluster, options)
        measure = partial(rates_of, options=options)
        pairs = by_turns(plain, encrypted, measure, options.rounds)
    for place, name in enumerate(("SETs a second", "SETs for a second of processor time")):
        tell(name, [(before[place], after[place]) for before, after in pairs])


def compare_batches(directory: Path, rounds: int) -> None:
    """Compare in-process replicas."""
    keys = load_data_keys(str(directory / "data.keys"))
    plain = Group(directory / "plain turns", overrides=PATIENT)
    encrypted = Group(directory / "encrypted turns", keys=keys, overrides=PATIENT)
    for commands in (1, 25):

        def measure(group: Group, commands: int = commands) -> float:
            for _ in range(ATTEMPTS):
                # A stall of several seconds makes the leader step down.
                with contextlib.suppress(AssertionError):
                    return load(group, group.leader(), commands, reads=False, batches=BATCHES)
            raise AssertionError("no leader stays in office here")

        by_turns(plain, encrypted, measure, 3)
        pairs = by_turns(plain, encrypted, measure, 2 * rounds)
        tell(f"us of processor time for a batch of {commands}", pairs)


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=40, metavar="N")
    parser.add_argument("--requests", type=int, default=2000, metavar="N",
                        help="in each turn; 0 to measure processor time only")  # fmt: skip
    parser.add_argument("--clients", type=int, default=50, metavar="N")
    parser.add_argument("--pipeline", type=int, default=1, metavar="N")
    parser.add_argument("--value-size", type=int, default=100, metavar="BYTES")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        add_data_key(str(directory / "data.keys"))
        if options.requests:
            compare_rates(directory, options)
        compare_batches(directory, options.rounds)
    return 0


if __name__ == "__main__":
    sys.exit(main())
