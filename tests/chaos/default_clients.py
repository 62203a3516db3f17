#!/usr/bin/env python3
"""Checks Celery, counters and client-side caches behind `raftkv gateway`.

    python tests/chaos/default_clients.py --faults 10 --seed 5900000

All clients log in as `app` over TLS, and have their default timeouts and retries. The leader is
killed, stopped, frozen and silenced, and the majority is away for 12 seconds. No client may see an
error.

* Celery, with `task_acks_late` and nothing from raftkv, must run each task once and return its
  result. Each fault begins while the workers have a backlog.
* redis-py, node-redis and ioredis must count exactly, also with a cache or after CLIENT ID.
* A cached key is changed at each new leader. A client that has had a reply since must not read
  the old value, and one that only reads its cache must get the new one too.

Needs Celery in PYTHON_OF_APPS, and ioredis and node-redis in NODE_MODULES_OF_TESTS.

Exit code 0: all promises held. 1: one was broken; data and logs are kept.
"""

from __future__ import annotations

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos import network
from tests.support.chaos.application import DefaultClients
from tests.support.chaos.leader_faults import ClusterWithLinks, add_options, schedule, strike
from tests.support.chaos.retries import ask_leader
from tests.support.chaos.script import Script
from tests.support.cluster.production import ProductionCluster

CACHING = ["redis-py-cache", "node-redis-cache"]
COUNTERS = ["redis-py", "redis-py-url", "redis-py-no-hiredis", "redis-py-id", "redis-py-asyncio",
            "node-redis", "ioredis", *CACHING]  # fmt: skip
READERS = ["redis-py-reader", "node-redis-reader"]


class Load:
    """Gives the clients their work, and judges what they have done."""

    def __init__(self, cluster: ProductionCluster, clients: DefaultClients) -> None:
        self._cluster, self._clients = cluster, clients
        self._version = self._tasks = 0

    def _ask(self, *request: object) -> object:
        return ask_leader(self._cluster, [request], at_once=1)[0]

    def start(self) -> None:
        self._write_version()
        self._clients.tell("goal", 0)
        for name in ("first", "second"):
            self._clients.launch("celery_tasks.py", "worker", "--concurrency", 2, "-n", name)
        for program in ("celery_tasks.py", "counters.py", "counters.js"):
            self._clients.launch(program)
        self._clients.wait_for_progress(COUNTERS + READERS)

    def _write_version(self) -> None:
        self._version += 1
        self._ask("SET", "version", self._version)
        self._clients.tell("version", self._version)

    def change_the_cached_key(self) -> None:
        """Write it without the gateway, and wait until every client has gone on."""
        self._write_version()
        clients, newest = self._clients, [str(self._version)]

        def stale() -> list[str]:
            return [name for name in READERS if clients.lines(f"{name}-saw")[-1:] != newest]

        clients.wait_for_progress(COUNTERS)
        clients.wait_for(lambda: len(READERS) - len(stale()), len(READERS))
        assert not stale(), f"the caches of {stale()} stay stale"

    def add_tasks(self, count: int) -> None:
        """Return once the first of them have run."""
        self._wait_for_results()
        self._tasks += count
        self._clients.tell("goal", self._tasks)
        self._clients.wait_for_progress(["tasks"])

    def _wait_for_results(self) -> int:
        return self._clients.wait_for(lambda: len(self._clients.lines("results")), self._tasks)

    def judge(self, script: Script) -> str:
        clients, results = self._clients, self._wait_for_results()
        clients.finish(COUNTERS)
        # Celery would run these again later.
        left = -clients.wait_for(
            lambda: -self._ask("HLEN", "unacked") - self._ask("LLEN", "celery"), 0
        )
        runs, errors = clients.lines("tasks"), clients.lines("errors")
        lost, repeated = self._tasks - len(set(runs)), len(runs) - len(set(runs))
        counts = {name: len(clients.lines(name)) for name in COUNTERS}
        excess = {name: int(self._ask("GET", name)) - count for name, count in counts.items()}
        wrong = {name: count for name, count in excess.items() if count}
        for error in errors[:20]:
            script.say(error)
        summary = (
            f"{len(errors)} errors or stale reads; of {self._tasks} tasks, {lost} never ran, "
            f"{repeated} ran again, {left} unacknowledged, {results} results; "
            f"{sum(counts.values())} increments, miscounted: {wrong or 'none'}; "
            f"{len(clients.lines('hits'))} cached reads"
        )
        assert not any((errors, lost, repeated, left, wrong, results != self._tasks)), summary
        assert set(clients.lines("hits")) == set(CACHING), "a cache was never used"
        return summary


def run(script: Script) -> str:
    options, faults = script.arguments, 0
    with ClusterWithLinks(script.directory, script.profile, size=options.nodes,
                          durable_pubsub=options.durable_pubsub) as cluster:  # fmt: skip
        cluster.start_upgraded()
        with DefaultClients(cluster, options.patience) as clients:
            load = Load(cluster, clients)
            load.start()
            for fault in schedule(script, options.only):
                load.add_tasks(options.backlog)
                done = strike(script, cluster, fault, load.change_the_cached_key)
                faults += 1
                script.say(f"{done}: {len(clients.lines('errors'))} errors")
            script.say(f"gateway: {(counts := cluster.gateway_counts())}")
            summary = load.judge(script)
        cluster.wait_until_converged()
    return f"{counts.get('resumed', 0)} resumptions in {faults} faults, {summary}"


def main() -> int:
    network.enter()
    script = Script(__doc__, default_duration_s=0.0)
    add_options(script, faults=10)
    script.add_number("--backlog", 200, "tasks for each fault")
    return script.main(run, None)


if __name__ == "__main__":
    sys.exit(main())
