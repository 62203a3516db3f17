#!/usr/bin/env python3
"""Checks that LangGraph behind `raftkv gateway` does not notice failovers.

    python tests/chaos/agents.py --faults 10 --seed 1

Three agents use LangGraph's Redis saver and store, which get only a URL, and log in as `app` over
TLS. In each turn an agent replaces, adds and deletes items. It then checks what searches by
namespace and by vector return, its state, and its checkpoints. The leader is killed or frozen.
With `--via gateway`, which does not resume, the run should fail.

Needs langgraph and langgraph-checkpoint-redis in PYTHON_OF_SEARCH_APPS.

Exit code 0: no error and no wrong answer. 1: there was one; data and logs are kept.
"""

from __future__ import annotations

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos.application import DefaultClients
from tests.support.chaos.leader_faults import schedule, strike
from tests.support.chaos.script import Script
from tests.support.programs import NO_TRACING, PYTHON_OF_SEARCH_APPS

FAULTS = ("kill", "freeze")
USERS = ("ada", "grace", "edsger")


def run(script: Script) -> str:
    faults = 0
    with script.cluster() as cluster:
        cluster.start()
        cluster.wait_until_upgraded()
        with DefaultClients(cluster, script.arguments.patience) as clients:
            # Without a pause, most faults hit a request in flight.
            clients.environment |= NO_TRACING | {"PAUSE_MS": "0"}
            clients.launch("langgraph_agents.py", *USERS, python=PYTHON_OF_SEARCH_APPS)
            clients.wait_for_progress(USERS)
            for fault in schedule(script, script.arguments.only):
                script.say(strike(script, cluster, fault, lambda: clients.wait_for_progress(USERS)))
                faults += 1
            clients.finish(USERS)
        cluster.wait_until_converged()
        resumed = cluster.gateway_counts().get("resumed", 0)
    turns, errors = sum(len(clients.lines(user)) for user in USERS), clients.lines("errors")
    summary = f"{faults} faults, {turns} turns, {len(errors)} errors or wrong answers"
    assert not errors, f"{summary}: {errors[:3]}"
    assert resumed >= faults, f"the faults hit only {resumed} connections"
    return f"{summary}, {resumed} resumptions"


def main(arguments: list[str] | None = None) -> int:
    script = Script(__doc__, default_duration_s=0.0)
    script.parser.set_defaults(via="resume")
    script.add_number("--faults", 10, f"minimum number; every {len(FAULTS)} include each kind")
    script.add_number("--patience", 60.0, "give up after this time without progress", "SECONDS")
    add = script.parser.add_argument
    add("--only", nargs="+", choices=FAULTS, default=FAULTS, help="the kinds of faults")
    return script.main(run, arguments)


if __name__ == "__main__":
    sys.exit(main())
