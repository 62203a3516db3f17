"""Celery with its default settings, for tests/chaos/live_move.py.

With arguments, it is the command `celery`. Without any, it adds tasks: one producer does not wait
for their results, and the other one does.
"""

import logging
import sys
import threading
import time

from celery import Celery, signals
from move_recording import request
from recording import URL, complain, record, repeat

RESULT_WAIT_S = 20

app = Celery("move_celery", broker=URL, backend=URL)


@app.task(name="work")
def work(job):
    record("runs-celery", f"{job} {time.monotonic()}")
    return job


class Warnings(logging.Handler):
    def emit(self, entry):
        if text := entry.getMessage().strip():
            complain(self.name, text.partition("\n")[0])


def watch(name, logger):
    handler = Warnings(logging.WARNING)
    handler.name = name
    logger.addHandler(handler)


@signals.after_setup_logger.connect
def watch_worker(logger, **_):
    watch("celery-worker", logger)


def add(number):
    job = f"plain-{number}"
    request("celery", "add", job, work.apply_async, (job,), ignore_result=True)
    time.sleep(0.05)


def add_and_wait(number):
    job = f"awaited-{number}"
    request("celery", "add", job, work.delay, job).get(timeout=RESULT_WAIT_S)
    time.sleep(0.2)


if __name__ == "__main__":
    if sys.argv[1:]:
        app.start(sys.argv[1:])
    else:
        watch("celery", logging.getLogger())
        repeat("celery", add)
        repeat("celery-results", add_and_wait)
        threading.Event().wait()
