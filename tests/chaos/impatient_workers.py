#!/usr/bin/env python3
"""Checks that Sidekiq loses no job when its workers time out behind `raftkv gateway`.

    python tests/chaos/impatient_workers.py --outages 10 --seed 1

The workers have a network timeout of one second, to which Sidekiq adds the two seconds of its
BRPOP. In the middle of each backlog, the followers freeze for three seconds. So the leader logs
pops that commit only after their workers have given up.

A relay in front of the gateway records every reply. A job may be lost only if the gateway has sent
it, and no job may be sent or run twice. With `--released gateway n1 n2 n3`, the run should fail.

Needs `sidekiq` on PATH.

Exit code 0: all promises held. 1: one was broken; data and logs are kept.
"""

from __future__ import annotations

import re
import sys
import time
from collections import Counter
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.chaos.job_queues import LIBRARIES
from tests.support.chaos.application import Application
from tests.support.chaos.reply_tap import ReplyTap
from tests.support.chaos.retries import ask_leader
from tests.support.chaos.script import Script
from tests.support.cluster.gateways import ClusterGateway
from tests.support.cluster.processes import ClusterNode, RealCluster

_SIDEKIQ = LIBRARIES["sidekiq"]
_BACKLOG = 1000
_OUTAGE_S = 3.0
_JOB = re.compile(rb'"args":\[(\d+)\]')


def stop_followers(cluster: RealCluster, followers: list[ClusterNode]) -> None:
    for node in followers:
        node.pause()
    try:
        time.sleep(_OUTAGE_S)
    finally:
        for node in followers:
            node.resume()
    cluster.wait_for_leader()


def work_through_outages(script: Script, cluster: RealCluster, gateway: ClusterGateway) -> str:
    patience_s, outages = script.arguments.patience, script.arguments.outages
    with (
        ReplyTap(gateway.address) as tap,
        Application(cluster, patience_s, url=gateway.app_url) as application,
    ):

        def count_runs() -> int:
            return len(application.runs())

        def count_abandoned() -> int:
            return sum(b"brpop" in request.lower() for request in tap.unanswered)

        url = gateway.app_url.replace(gateway.address, tap.address)
        worker = application.start(
            "env", f"REDIS_URL={url}", "NETWORK_TIMEOUT=1", "JOB_MS=20", *_SIDEKIQ.workers[0]
        )
        total = fruitful = 0
        while fruitful < outages:
            assert total < 3 * outages * _BACKLOG, f"workers timed out in only {fruitful} outages"
            followers, before = cluster.followers(), count_abandoned()
            producer = application.start(*_SIDEKIQ.producer, total, total + _BACKLOG)
            assert producer.wait(patience_s) == 0, "the producer failed"
            application.wait_for(count_runs, total + _BACKLOG * script.random.uniform(0.1, 0.3))
            total += _BACKLOG
            stop_followers(cluster, followers)
            application.wait_for(count_runs, count_runs() + _SIDEKIQ.at_once)
            fruitful += count_abandoned() > before
            script.say(f"outage {total // _BACKLOG}: {count_abandoned() - before} pops abandoned")
        application.wait_for(count_runs, total)
        runs = application.runs()
        sent = Counter(one.decode() for data in tap.replies for one in _JOB.findall(bytes(data)))
        (left,) = ask_leader(cluster, [("LLEN", "queue:default")], at_once=1)
        lost = {str(number) for number in range(total)} - set(runs)
        unsent = len(lost - set(sent))
        repeated = (runs | sent).total() - len(runs | sent)
        figures = (
            f"{total // _BACKLOG} outages, {total} jobs, {count_abandoned()} pops abandoned, "
            f"{unsent} jobs lost unsent, {len(lost) - unsent} lost on the way, "
            f"{repeated} repeated, {left} left in the queue"
        )
        assert worker.poll() is None, f"Sidekiq exited; {figures}"
        assert not any((unsent, repeated, left)), figures
        returned = int(gateway.metric("returned_total"))
        assert returned, f"no abandoned pop has taken a job; {figures}"
        return f"{figures}, {returned} returned"


def run(script: Script) -> str:
    with script.cluster() as cluster:
        cluster.start()
        source = cluster.directory / "released" if "gateway" in script.arguments.released else None
        with ClusterGateway(cluster, source=source) as gateway:
            gateway.wait_until_ready()
            return work_through_outages(script, cluster, gateway)


def main(arguments: list[str] | None = None) -> int:
    script = Script(__doc__, default_duration_s=0.0, no_via="it starts a gateway of its own")
    script.parser.set_defaults(production=True)
    script.add_number("--outages", 10, "in which workers must time out")
    script.add_number("--patience", 20.0, "give up after this time without progress", "SECONDS")
    return script.main(run, arguments)


if __name__ == "__main__":
    sys.exit(main())
