"""RQ for tests/chaos/job_queues.py. Each job appends its number to the file `runs`.

With the arguments FIRST and END it adds jobs; without any it works.
"""

import os
import sys
import time
from pathlib import Path

from redis import Redis
from rq import Queue, Worker


def record(number: int) -> None:
    with Path("runs").open("a") as runs:
        runs.write(f"{number}\n")
    time.sleep(int(os.environ.get("JOB_MS", "0")) / 1000)


if __name__ == "__main__":
    redis = Redis.from_url(os.environ["REDIS_URL"], socket_timeout=60, socket_connect_timeout=60)
    queue = Queue(connection=redis, default_timeout=60)
    if sys.argv[1:]:
        numbers = range(*map(int, sys.argv[1:]))
        jobs = [Queue.prepare_data("rq_jobs.record", [one], result_ttl=-1) for one in numbers]
        queue.enqueue_many(jobs)
    else:
        Worker([queue], connection=redis, worker_ttl=60).work()
