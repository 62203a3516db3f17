"""Runs RQ jobs or Celery tasks one at a time, with producer and worker in one process.

    python -m tests.tools.bench.harness.python_jobs rq|celery URL COUNT

Runs one job to warm up, prints `ready` and waits for a line. Then it runs COUNT jobs, prints their
latencies in seconds as a JSON list, and exits without a shutdown, whose commands would be counted.
"""

from __future__ import annotations

import json
import os
import sys
import threading
import time
import uuid
from collections.abc import Callable
from typing import Any, NoReturn

JOB_TIMEOUT_S = 60


def measure(run_job: Callable[[], None], count: int) -> NoReturn:
    try:
        run_job()
        print("ready", flush=True)
        sys.stdin.readline()
        latencies = []
        for _ in range(count):
            started = time.perf_counter()
            run_job()
            latencies.append(time.perf_counter() - started)
        print(json.dumps(latencies), flush=True)
    except Exception as error:  # the worker would keep the process alive
        print(repr(error), file=sys.stderr, flush=True)
        os._exit(1)
    os._exit(0)


def run_rq(url: str, count: int) -> None:
    import redis
    import rq

    finished = threading.Semaphore(0)

    class Worker(rq.SimpleWorker):
        def execute_job(self, *arguments: Any) -> None:
            super().execute_job(*arguments)
            finished.release()

    def run_job() -> None:
        job = queue.enqueue("operator.add", 1, 2)
        if not finished.acquire(timeout=JOB_TIMEOUT_S) or job.return_value() != 3:
            raise RuntimeError(f"job {job.id} is {job.get_status()}")

    queue = rq.Queue(uuid.uuid4().hex, connection=redis.Redis.from_url(url))
    threading.Thread(target=measure, args=(run_job, count)).start()
    # The worker installs signal handlers, so it needs the main thread.
    Worker([queue], connection=redis.Redis.from_url(url)).work(logging_level="ERROR")


def run_celery(url: str, count: int) -> None:
    from celery import Celery
    from celery.contrib.testing.worker import start_worker

    app = Celery("bench", broker=url, backend=url)
    app.conf.task_default_queue = uuid.uuid4().hex

    @app.task(name="add")
    def add(left: int, right: int) -> int:
        return left + right

    def run_job() -> None:
        result = add.delay(1, 2).get(timeout=JOB_TIMEOUT_S, disable_sync_subtasks=False)
        if result != 3:
            raise RuntimeError(f"the task returned {result!r}")

    with start_worker(app, pool="solo", perform_ping_check=False, logfile=os.devnull):
        measure(run_job, count)


if __name__ == "__main__":
    library, url, jobs = sys.argv[1:]
    {"rq": run_rq, "celery": run_celery}[library](url, int(jobs))
