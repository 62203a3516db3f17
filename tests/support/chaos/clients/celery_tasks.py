"""Celery for tests/chaos/default_clients.py. Each task appends its number to the record `tasks`.

With arguments, it is the command `celery`. Without any, it adds tasks up to the number in the file
`goal`, and awaits their results.
"""

import logging
import sys
import time

from celery import Celery, signals
from recording import PAUSE_S, RECORDS, URL, complain, record

url = f"{URL}&ssl_cert_reqs=required" if URL.startswith("rediss:") else URL
app = Celery("celery_tasks", broker=url, backend=url)
app.conf.task_acks_late = True


@app.task
def work(number):
    record("tasks", number)
    time.sleep(0.1)
    return number


class LostConnections(logging.Handler):
    def emit(self, entry):
        text = entry.getMessage().partition("\n")[0]
        if entry.levelno >= logging.ERROR or "connection" in text.lower():
            complain("celery", text)


@signals.after_setup_logger.connect
def watch(logger, **_):
    logger.addHandler(LostConnections(logging.WARNING))


def produce():
    added = 0
    while True:
        goal = int((RECORDS / "goal").read_text())
        for result in [work.delay(number) for number in range(added, goal)]:
            record("results", result.get())
        added = goal
        time.sleep(PAUSE_S)


if __name__ == "__main__":
    if sys.argv[1:]:
        app.start(sys.argv[1:])
    else:
        watch(logging.getLogger())
        produce()
