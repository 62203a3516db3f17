"""Runs the workers of `plain_load` during a chaos script, and judges what they saw."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from functools import partial

from tests.support.chaos import verdict
from tests.support.chaos.plain_clients import TIMEOUT_S, IoRedis, RedisPy, running_ioredis
from tests.support.chaos.plain_load import SHARING, WORKS, Ledger, Worker
from tests.support.chaos.script import Script
from tests.support.cluster.production import ProductionCluster
from tests.support.threads import Threads

CHECK_S_MAX = 120.0


@contextlib.contextmanager
def working(script: Script, url: str, ledger: Ledger) -> Iterator[list[Worker]]:
    """Run each work in four threads: two for each library."""
    threads, workers = Threads(limit_s=TIMEOUT_S + 10), []
    with running_ioredis(url) as path:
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
                workers[-1].work = work
                threads.works.append(partial(workers[-1].repeat, threads.ended))
        with threads:
            yield workers


def wait_for_all(cluster: ProductionCluster, workers: list[Worker]) -> None:
    """Wait until each worker has completed a round that it began after now."""
    for worker, goal in [(worker, worker.rounds + 2) for worker in workers]:
        cluster.wait_until(
            lambda worker=worker, goal=goal: worker.rounds >= goal,
            f"{worker.name} works",
            TIMEOUT_S + 10,
        )


def judge(script: Script, ledger: Ledger, faults: int) -> str:
    verdict.history_of(script, ledger).save(verdict.report_directory(script) / "history.jsonl")
    result, _ = verdict.judge(script, ledger, CHECK_S_MAX)
    lost, repeated = ledger.lost, ledger.repeated
    slowest_s = max(one.returned_us - one.called_us for one in ledger.operations) / 1e6
    summary = (
        f"{faults} faults, {len(ledger.problems)} errors; of {len(ledger.produced)} elements and "
        f"counts, {lost.total()} lost and {repeated.total()} repeated; slowest request "
        f"{slowest_s:.1f} s; history {result}"
    )
    has_failed = ledger.problems or lost or repeated or not result.is_ok
    assert not has_failed, f"{summary}\nlost: {dict(lost)}, repeated: {dict(repeated)}"
    return summary
