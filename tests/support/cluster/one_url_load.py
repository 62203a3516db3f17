"""Uses the applications of docs/howto/one-url.md, whose modules are in the working directory.

    python one_url_load.py django|fastapi|celery|rq resuming|contrib

Prints a line for each call, until a file named `stop` exists; then checks that nothing was lost.
Start workers after the first line.
Any error ends it.
It needs the application's libraries, but no dependency of raftkv.
With `contrib`, it also loses replies, and has the jobs recovered; otherwise none may need that.
"""

import asyncio
import itertools
import operator
import os
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

WAIT_S = 60.0
# Jobs are skipped while this many wait, because a busy machine may take seconds for each.
BACKLOG_MAX = 5
# More calls at once than redis-py's default pool has connections.
BURST = 110
LOSES_REPLIES = sys.argv[-1] == "contrib"


def numbers():
    for number in itertools.takewhile(lambda _: not os.path.exists("stop"), itertools.count()):
        yield number
        print("called", number, flush=True)
        time.sleep(0.2)


def wait_for(unfinished, recover):
    end_s = time.monotonic() + WAIT_S
    while left := unfinished():
        assert time.monotonic() < end_s, f"lost: {left}"
        if LOSES_REPLIES:
            recover()
        time.sleep(0.2)


def use_django():
    os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
    from django.contrib.sessions.backends.cache import SessionStore
    from django.core.cache import cache

    session = SessionStore()
    session["user"] = 7
    session.save()
    written = {}
    for number in numbers():
        cache.set(f"k{number}", [number])
        written[f"k{number}"] = [number]
        assert cache.get(f"k{number}") == [number]
    assert cache.get_many(written) == written
    cache.clear()
    assert cache.get("k0") is None
    assert SessionStore(session.session_key)["user"] == 7


def use_fastapi():
    from fastapi.testclient import TestClient
    from web import app

    async def burst(store):
        return await asyncio.gather(*(store.exists("nothing") for _ in range(BURST)))

    with TestClient(app) as client:
        assert client.portal.call(burst, client.app_state["store"]) == [0] * BURST
        for number in numbers():
            assert client.put(f"/notes/{number}?text=t{number}").json() == f"t{number}"


def use_celery():
    from tasks import add, app

    store = app.backend.client

    def pass_the_visibility_timeout():
        if store.llen("celery"):
            return  # The worker is still busy.
        for tag in store.zrange("unacked_index", 0, -1):
            store.zadd("unacked_index", {tag: 1}, xx=True)
        store.delete("unacked_mutex")
        with app.connection_for_write() as connection:
            connection.default_channel.qos.restore_visible(interval=1)

    results = {-1: add.delay(-1, 1)}
    if LOSES_REPLIES:
        # A result whose announcement is lost, after the wait for it has begun.
        awaited = app.AsyncResult("unannounced")
        stored = app.backend.encode({"task_id": awaited.id, "status": "SUCCESS", "result": 7})
        key = app.backend.get_key_for_task(awaited.id)
        threading.Timer(0.5, store.set, (key, stored)).start()
        assert awaited.get(timeout=WAIT_S) == 7

        # Two pops whose replies are lost, as happens if a node dies at the wrong moment.
        assert store.rpop("celery")
        pass_the_visibility_timeout()
        assert store.rpop("celery")
    results |= {
        number: add.delay(number, 1) for number in numbers() if store.llen("celery") < BACKLOG_MAX
    }
    wait_for(
        lambda: [n for n, one in results.items() if not one.ready()], pass_the_visibility_timeout
    )
    assert {n: one.result for n, one in results.items()} == {n: n + 1 for n in results}


def use_rq():
    from jobs import enqueue, queue

    store = queue.connection
    if not LOSES_REPLIES:
        with ThreadPoolExecutor(BURST) as threads:
            assert not any(threads.map(store.blpop, ["nothing"] * BURST, [1] * BURST))
    jobs = {-1: enqueue(operator.add, -1, 1)}
    if LOSES_REPLIES:
        # A pop whose reply is lost, as for Celery.
        assert store.lmove(queue.key, queue.intermediate_queue_key)
    jobs |= {
        number: enqueue(operator.add, number, 1) for number in numbers() if len(queue) < BACKLOG_MAX
    }

    def pass_the_maintenance_interval():
        for key in store.scan_iter(f"{queue.intermediate_queue_key}:first_seen:*", count=10_000):
            store.set(key, 1)
        # A lock stays until it expires if the reply to taking it was lost.
        store.delete(queue.registry_cleaning_key)
        # A worker does maintenance when it starts.
        environment = os.environ | {"RQ_REDIS_URL": os.environ["REDIS_URL"]}
        command = "rq worker --burst --quiet --connection-class raftkv.contrib.redis.Redis"
        subprocess.run(command.split(), env=environment, check=True)

    wait_for(
        lambda: [n for n, job in jobs.items() if job.return_value(refresh=True) != n + 1],
        pass_the_maintenance_interval,
    )


if __name__ == "__main__":
    sys.path[0] = os.getcwd()
    globals()[f"use_{sys.argv[1]}"]()
    assert ("raftkv" in sys.modules) == LOSES_REPLIES
