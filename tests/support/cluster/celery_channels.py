"""Uses every kind of Celery's channels, with `tasks.py` of docs/howto/one-url.md and its worker.

The working directory has that module. Any error ends the program.
"""

import os
import sys

from celery import chord, group

WAIT_S = 60.0

if __name__ == "__main__":
    sys.path[0] = os.getcwd()
    from tasks import add, app

    assert add.delay(1, 2).get(timeout=WAIT_S) == 3
    assert chord([add.s([1], [2])], add.s([3])).delay().get(timeout=WAIT_S) == [[1, 2], 3]
    group(add.s(1, 2)).delay().save()
    assert app.control.enable_events(reply=True, limit=1, timeout=WAIT_S)
    with app.connection() as connection:
        # The monitor subscribes as `celery events` does, and may miss the first tasks.
        handlers = {
            "worker-heartbeat": lambda _: add.delay(1, 2),
            "task-succeeded": lambda _: sys.exit(0),
        }
        app.events.Receiver(connection, handlers).capture(timeout=WAIT_S)
    sys.exit("no event of a task")
