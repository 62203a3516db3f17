#!/usr/bin/env python3
"""Checks that Redis clients behind `raftkv gateway` do not notice failovers.

    python tests/chaos/resumed_clients.py --faults 30 --seed 1

redis-py and ioredis log in as `app` over TLS, with a timeout of 60 seconds and without retries or
reconnects. They run counters, scripts, blocking pops, stream groups, WATCH with MULTI, and mixed
pipelines. The leader is killed, stopped, frozen, cut off from the other nodes, and silenced for the
gateway too. No client may see an error, nothing may be lost or repeated, and the history must be
linearizable. With `--via gateway`, which does not resume, the run must fail.

Further redis-py clients, with default settings, send JSON.NUMINCRBY and JSON.ARRAPPEND to one
document, unless a node runs the latest release. It must match their replies exactly.

Exit code 0: all promises held. 1: one was broken; data and logs are kept.
"""

from __future__ import annotations

import contextlib
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos import network
from tests.support.chaos.application import DefaultClients
from tests.support.chaos.leader_faults import ClusterWithLinks, schedule, strike
from tests.support.chaos.plain_clients import TIMEOUT_S, RedisPy
from tests.support.chaos.plain_load import WORKS, Ledger, Worker
from tests.support.chaos.plain_run import judge, wait_for_all, working
from tests.support.chaos.script import Script
from tests.support.chaos.shared_document import SharedDocument
from tests.support.chaos.verdict import add_report_option

FAULTS = ("kill", "stop", "freeze", "cut", "silence")
# Restarted nodes then get the sessions from snapshots too.
SETTINGS = ("limits.snapshot_log_bytes=1048576",)


def run(script: Script) -> str:
    ledger, faults = Ledger(), 0
    with (
        ClusterWithLinks(
            script.directory, script.profile, size=script.arguments.nodes, overrides=SETTINGS
        ) as cluster,
        contextlib.ExitStack() as stack,
    ):
        cluster.start()
        document = None
        if set(script.profile.released) <= {"gateway"}:
            clients = stack.enter_context(DefaultClients(cluster, TIMEOUT_S))
            document = SharedDocument(cluster, clients)
        url = cluster.urls[0]
        with contextlib.closing(RedisPy(url, "first", 2)) as client:
            Worker(client.name, client, ledger, 0).prepare()
        try:
            with working(script, url, ledger) as workers:

                def wait_for_clients() -> None:
                    wait_for_all(cluster, workers)
                    if document:
                        document.wait_for_progress()

                wait_for_clients()
                for fault in schedule(script, script.arguments.only):
                    strike(script, cluster, fault, wait_for_clients)
                    faults += 1
                    errors = len(ledger.problems)
                    script.say(f"{fault}: {len(ledger.operations)} operations, {errors} errors")
        finally:
            for error in ledger.problems[:20]:
                script.say(error)
        is_exact, counted = document.finish() if document else (True, "no JSON")
        script.say(counted)
        with contextlib.closing(RedisPy(url, "last", 2)) as client:
            Worker(client.name, client, ledger, 0).finish()
        cluster.wait_until_converged()
        counts = cluster.gateway_counts()
    script.say(f"gateway: {counts}")
    summary = judge(script, ledger, faults)
    assert is_exact, counted
    resumed = counts.get("resumed", 0)
    assert resumed >= faults * len(WORKS), f"the faults hit only {resumed} connections"
    return f"{resumed} resumptions in {summary}"


def main() -> int:
    network.enter()
    script = Script(__doc__, default_duration_s=0.0)
    add_report_option(script.parser)
    script.parser.set_defaults(via="resume")
    script.add_number("--faults", 30, f"minimum number; every {len(FAULTS)} include each kind")
    add = script.parser.add_argument
    add("--only", nargs="+", choices=FAULTS, default=FAULTS, help="the kinds of faults")
    return script.main(run, None)


if __name__ == "__main__":
    sys.exit(main())
