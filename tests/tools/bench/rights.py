"""Measures the cost of ACL checks: a user with rules against an unrestricted user.

    python -m tests.tools.bench.rights [--rounds 7] [--share 1.0]

Both send the same load to one cluster, in turns. The ratios are those of `tests.tools.bench.tls`.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import tempfile
from dataclasses import replace
from pathlib import Path

from raftkv.cli.benchmark.load import Load
from raftkv.client.protocol import Login
from tests.support.cluster.processes import Cluster
from tests.support.cluster.wire import Wire
from tests.tools.bench.tls import KEYS, LONGEST_S, PATIENT, WORKLOADS, Rate, rate_of

USER = Login(b"app", b"a-long-password")


def row(name: str, pairs: list[tuple[Rate, Rate]]) -> str:
    """Return a table row; each pair is (with rules, without rules)."""
    cells = []
    for kind in range(len(Rate._fields)):
        ratios = [ruled[kind] / free[kind] for ruled, free in pairs]
        cells.append(f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")
    return f"| {name} | {' | '.join(cells)} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--share", type=float, default=1.0, help="of the requests of a workload")
    arguments = parser.parse_args()
    with (
        tempfile.TemporaryDirectory() as directory,
        Cluster(Path(directory), overrides=PATIENT) as cluster,
    ):
        cluster.start()
        leader = cluster.wait_until_settled()
        rules = ("~{prefix}*", "%R~shared:*", "+@read", "+@write", "-@dangerous")
        with Wire(leader.client) as wire:
            prefix = Load().prefix.decode()
            rules = tuple(rule.format(prefix=prefix) for rule in rules)
            password = ">" + USER.password.decode()
            assert wire.call("ACL", "SETUSER", USER.user, "on", password, *rules) == b"OK"
        sys.stdout.write("| workload | rate | processor |\n|---|---|---|\n")
        for name, load in WORKLOADS.items():
            count = int((load.requests or 0) * arguments.share)
            load = replace(load, keys=KEYS, requests=count, duration_s=LONGEST_S)
            pairs = []
            for number in range(arguments.rounds):
                # Alternate the order between rounds.
                logins = (USER, None) if number % 2 else (None, USER)
                rates = {
                    login: rate_of(cluster, load, leader.client, login=login) for login in logins
                }
                pairs.append((rates[USER], rates[None]))
            sys.stdout.write(row(name, pairs) + "\n")
            sys.stdout.flush()


if __name__ == "__main__":
    main()
