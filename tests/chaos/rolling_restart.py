#!/usr/bin/env python3
"""Restarts a cluster as docs/runbooks/restart.md says, while our Python client writes as `app`.

    python tests/chaos/rolling_restart.py --delay-ms 2 --store-mb 1000
    python tests/chaos/rolling_restart.py --delay-ms 2 --unions 1440

It always runs on the production profile, and does not send the optional SAVE. It prints the longest
pause in writes, each node's restart time, and the time of a start from a current snapshot.

Exit code 0: the client raised no error, and no write was lost or repeated. 1: otherwise.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Sequence
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos import rolling
from tests.support.chaos.retries import ask_leader
from tests.support.chaos.script import FINDS_THE_LEADER, Script
from tests.support.cluster.writers import read_all


def run(script: Script) -> str:
    arguments = script.arguments
    with script.cluster(*arguments.overrides) as cluster:
        cluster.start_upgraded()
        rolling.fill_store(cluster, arguments.store_mb, script.random)
        rolling.log_unions(cluster, arguments.unions)
        (keys,) = ask_leader(cluster, [("DBSIZE",)])
        script.say(f"wrote {keys:,} keys and {arguments.unions:,} unions")
        restarts: list[rolling.Restart] = []
        with rolling.pooled_callers(cluster, arguments.clients) as callers:
            begun_s = time.monotonic()
            while not restarts or not script.is_over:
                for restart in rolling.restart_in_turn(cluster):
                    script.say(str(restart))
                    restarts.append(restart)
            callers.wait_for_all()
        pause = f"longest pause {callers.pause_s(begun_s):.2f} s"
        assert not callers.errors, f"{pause}; {len(callers.errors)} errors: {callers.errors[:3]}"
        status = cluster.wait_until_converged(rolling.PATIENCE_S)
        expected = {key: b"%d" % count for key, count in callers.counts.items()}
        for node in cluster.nodes:
            assert read_all(node.client, list(expected)) == expected, f"wrong counts on {node.id}"
        assert ask_leader(cluster, [("DBSIZE",)]) == [keys + len(expected)], "keys were lost"
        load_s = rolling.snapshot_load_s(cluster.followers()[0])
    return (
        f"{sum(callers.counts.values()):,} writes without an error, {pause}; slowest of "
        f"{len(restarts)} restarts: {max(restarts, key=lambda one: one.stop_s + one.start_s)}; "
        f"a start from a snapshot takes {load_s:.1f} s; equal state hash at index "
        f"{status['applied_index']}"
    )


def main(arguments: Sequence[str] | None = None) -> int:
    script = Script(__doc__, default_duration_s=0.0, no_via=FINDS_THE_LEADER)
    parser = script.parser
    parser.set_defaults(production=True)
    script.add_number("--clients", 20, "threads that share the client")
    script.add_number("--store-mb", 4, "data to write first, in values of 1 kB", "MB")
    script.add_number("--unions", 0, "ZUNIONSTOREs of two sets of 5,000 to log first")
    parser.add_argument("--set", dest="overrides", action="append", default=[],
                        metavar="SECTION.KEY=VALUE", help="setting for all nodes")  # fmt: skip
    return script.main(run, arguments)


if __name__ == "__main__":
    sys.exit(main())
