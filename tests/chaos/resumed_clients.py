#!/usr/bin/env python3
"""Checks that Redis clients behind `raftkv gateway --resume` do not notice failovers.

    python tests/chaos/resumed_clients.py --faults 30 --seed 1

redis-py and ioredis log in as `app` over TLS, with a timeout of 60 seconds and without retries or
reconnects. They run counters, scripts, blocking pops, stream groups, WATCH with MULTI, and mixed
pipelines. The leader is killed, stopped, frozen, cut off from the other nodes, and silenced for the
gateway too. No client may see an error, nothing may be lost or repeated, and the history must be
linearizable. With `--via gateway`, which does not resume, the run must fail.

Exit code 0: all promises held. 1: one was broken; data and logs are kept.
"""

from __future__ import annotations

import contextlib
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos import network
from tests.support.chaos.leader_faults import ClusterWithLinks, schedule, strike
from tests.support.chaos.plain_clients import TIMEOUT_S, IoRedis, RedisPy, running_ioredis
from tests.support.chaos.plain_load import SHARING, WORKS, Ledger, Worker
from tests.support.chaos.script import Script
from tests.support.cluster.production import ProductionCluster
from tests.support.linearizability import timeline
from tests.support.linearizability.checker import check
from tests.support.linearizability.history import History

FAULTS = ("kill", "stop", "freeze", "cut", "silence")
# Restarted nodes then get the sessions from snapshots too.
SETTINGS = ("limits.snapshot_log_bytes=1048576",)
CHECK_S_MAX = 120.0


@contextlib.contextmanager
def working(script: Script, url: str, ledger: Ledger) -> Iterator[list[Worker]]:
    """Run each work in four threads: two for each library."""
    ended, workers = threading.Event(), []
    with running_ioredis(url) as path, contextlib.ExitStack() as threads:
        try:
            for work in WORKS:
                name = work.__name__
                clients = [
                    RedisPy(url, f"redis-py-resp2-{name}", 2),
                    RedisPy(url, f"redis-py-resp3-{name}", 3),
                    IoRedis(path, f"ioredis-{name}"),
                    IoRedis(path, "ioredis-shared" if work in SHARING else f"ioredis-other-{name}"),
                ]
                for client in clients:
                    seed = script.random.getrandbits(64)
                    workers.append(Worker(f"{client.name}-{len(workers)}", client, ledger, seed))
                    thread = threading.Thread(target=workers[-1].repeat, args=(work, ended))
                    thread.start()
                    threads.callback(thread.join)
            yield workers
        finally:
            ended.set()


def wait_for_all(cluster: ProductionCluster, workers: list[Worker]) -> None:
    """Wait until each worker has completed a round that it began after now."""
    for worker, goal in [(worker, worker.rounds + 2) for worker in workers]:
        cluster.wait_until(
            lambda worker=worker, goal=goal: worker.rounds >= goal,
            f"{worker.name} works",
            TIMEOUT_S + 10,
        )


def judge(script: Script, ledger: Ledger, faults: int) -> str:
    history = History(operations=tuple(ledger.operations), comment=script.title)
    history.save(script.directory / "history.jsonl")
    result = check(history, seconds_a_part=CHECK_S_MAX)
    if result.failing:
        timeline.write(script.directory / "timeline.html", [result.failing], comment=script.title)
    lost, repeated = ledger.lost, ledger.repeated
    slowest_s = max(one.returned_us - one.called_us for one in ledger.operations) / 1e6
    summary = (
        f"{faults} faults, {len(ledger.errors)} errors; of {len(ledger.produced)} elements and "
        f"counts, {lost.total()} lost and {repeated.total()} repeated; slowest request "
        f"{slowest_s:.1f} s; history {result}"
    )
    has_failed = ledger.errors or lost or repeated or not result.is_ok
    assert not has_failed, f"{summary}\nlost: {dict(lost)}, repeated: {dict(repeated)}"
    return summary


def run(script: Script) -> str:
    ledger, faults = Ledger(), 0
    with ClusterWithLinks(
        script.directory, script.profile, size=script.arguments.nodes, overrides=SETTINGS
    ) as cluster:
        cluster.start()
        url = cluster.urls[0]
        with contextlib.closing(RedisPy(url, "first", 2)) as client:
            Worker(client.name, client, ledger, 0).prepare()
        try:
            with working(script, url, ledger) as workers:
                wait_for_all(cluster, workers)
                for fault in schedule(script, FAULTS):
                    strike(script, cluster, fault, lambda: wait_for_all(cluster, workers))
                    faults += 1
                    script.say(
                        f"{fault}: {len(ledger.operations)} operations, {len(ledger.errors)} errors"
                    )
        finally:
            for error in ledger.errors[:20]:
                script.say(error)
        with contextlib.closing(RedisPy(url, "last", 2)) as client:
            Worker(client.name, client, ledger, 0).finish()
        cluster.wait_until_converged()
        counts = cluster.gateway_counts()
    script.say(f"gateway: {counts}")
    summary = judge(script, ledger, faults)
    resumed = counts.get("resumed", 0)
    assert resumed >= faults * len(WORKS), f"the faults hit only {resumed} connections"
    return f"{resumed} resumptions in {summary}"


def main() -> int:
    network.enter()
    script = Script(__doc__, default_duration_s=0.0)
    script.parser.set_defaults(via="resume")
    script.add_number("--faults", 30, f"minimum number; every {len(FAULTS)} include each kind")
    return script.main(run, None)


if __name__ == "__main__":
    sys.exit(main())
