#!/usr/bin/env python3
"""Mixes all faults for minutes, and checks that every operation is linearizable.

    python tests/chaos/mixed.py --duration 1800 --seed 1 --report chaos-report
    python tests/chaos/mixed.py --duration 60 --plant stale-read        (must fail)

The faults ("nemeses") are partitions, bad links, kills, pauses, power cuts, clock jumps, floods,
long commands, and slow, failing, full, corrupt or wiped disks; sometimes two at once. With
`--via resume`, the gateway is restarted too. Nodes take snapshots continuously. --plant makes the
clients record a few wrong results, to show that the checker detects them.

A run also fails if it exercised too little. In 1800 seconds, every fault must be injected 20 times
with operations in flight, and 200,000 operations must be acknowledged; shorter runs need
proportionally less. In any run, 60 % of the seconds must have an acknowledged write, and five
clients (or all, if there are fewer) must write to each key. All but the last threshold have
options.

Needs root or user namespaces (see tests/support/chaos/network.py).

Exit code 0: all promises held. 1: one was broken, or a planted bug was detected; data, logs,
history and timeline are kept. 2: invalid options, or the namespaces cannot be created.
"""

from __future__ import annotations

import argparse
import math
import random
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos import network
from tests.support.chaos.nemeses import NEMESES
from tests.support.chaos.script import Script
from tests.support.chaos.trial import WRITERS_A_KEY_MIN, Figures, Trial, add_options

# The full thresholds apply to runs of this length or longer.
FULL_DURATION_S = 1800.0
STRIKES_MIN = 20
ACKNOWLEDGED_MIN = 200_000


def in_proportion(count: int, duration_s: float) -> int:
    """Scale a full run's threshold to the duration of this run."""
    return math.floor(count * min(1.0, duration_s / FULL_DURATION_S))


def shortcomings(
    figures: Figures, names: Sequence[str], arguments: argparse.Namespace
) -> list[str]:
    """List the thresholds that a run missed.

    Args:
        figures: The run's statistics.
        names: Names of its nemeses.
        arguments: Parsed options; thresholds that are None are derived from the duration.
    """
    strikes_min, acknowledged_min = (
        in_proportion(count, arguments.duration) if given is None else given
        for given, count in (
            (arguments.strikes_min, STRIKES_MIN),
            (arguments.acknowledged_min, ACKNOWLEDGED_MIN),
        )
    )
    found = []
    if figures.progress < arguments.progress_min:
        found.append(f"progress in less than {100 * arguments.progress_min:.0f} % of seconds")
    writers_min = min(WRITERS_A_KEY_MIN, arguments.clients)
    if figures.writers_a_key < writers_min:
        found.append(f"fewer than {writers_min} writers per key")
    if figures.acknowledged < acknowledged_min:
        found.append(f"fewer than {acknowledged_min} operations acknowledged")
    rare = [name for name in names if figures.strikes_in_flight.get(name, 0) < strikes_min]
    if rare:
        found.append(f"fewer than {strikes_min} times with operations in flight: {', '.join(rare)}")
    return found


def run(script: Script) -> str:
    """Run the trial and check its statistics against the thresholds."""
    arguments = script.arguments
    if arguments.report is None:
        arguments.report = Path(tempfile.gettempdir()) / f"raftkv-chaos-{arguments.seed}"
    script.say(f"report: {arguments.report}")
    names = [name for name in (arguments.only or NEMESES) if name not in arguments.without]
    if arguments.via != "resume":
        names = [name for name in names if name != "gateway-restart"]
    trial = Trial(script, names)
    summary = trial.run()
    problems = shortcomings(trial.figures, names, arguments)
    assert not problems, f"{'; '.join(problems)}: {summary}"
    return summary


def main(arguments: Sequence[str] | None = None) -> int:
    script = Script(__doc__, default_duration_s=1800.0)
    script.parser.set_defaults(nodes=5, seed=random.SystemRandom().getrandbits(32))
    add_options(script, clients=12)
    parser = script.parser
    parser.add_argument("--only", action="append", choices=list(NEMESES), metavar="NAME",
                        help=f"only this fault (repeatable): {', '.join(NEMESES)}")  # fmt: skip
    parser.add_argument("--without", action="append", default=[], choices=list(NEMESES),
                        metavar="NAME", help="omit this fault (repeatable)")  # fmt: skip
    script.add_number("--progress-min", 0.6, "minimum share of seconds with a write", "SHARE")
    parser.add_argument("--strikes-min", type=int, default=None, metavar="N",
                        help="minimum injections of each fault with operations in flight "
                             f"({STRIKES_MIN} in {FULL_DURATION_S:.0f} s)")  # fmt: skip
    parser.add_argument("--acknowledged-min", type=int, default=None, metavar="N",
                        help=f"minimum acknowledged operations ({ACKNOWLEDGED_MIN} in "
                             f"{FULL_DURATION_S:.0f} s)")  # fmt: skip
    return script.main(run, arguments)


if __name__ == "__main__":
    network.enter()
    sys.exit(main())
