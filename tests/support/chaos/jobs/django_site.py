"""A Django site for tests/chaos/cache_flood.py, with the manual's modules in its directory.

    python django_site.py flood NAME COUNT BYTES | serve

`flood` caches pages. `serve` starts jobs, sessions and locks until the file `stop` exists, and then
checks them. Each event is a line in a file: `cached`, `queued`, `runs`, `kept`, `gone` or `errors`.
"""

import contextlib
import itertools
import os
import sys
import time
from pathlib import Path

sys.path.insert(0, os.getcwd())
os.environ["DJANGO_SETTINGS_MODULE"] = "settings"

from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import cache
from django_redis.cache import RedisCache
from jobs import enqueue, queue
from rq_jobs import record
from tasks import app

BATCH = 50
HOUR_S = 3600


def note(file, text):
    with Path(file).open("a") as lines:
        lines.write(f"{text}\n")


task = app.task(record, name="record")


@contextlib.contextmanager
def noting_errors():
    try:
        yield
    except Exception as error:
        note("errors", f"{type(error).__name__}: {str(error)[-120:]!r}")


def flood(name, count, size):
    for first in range(0, int(count), BATCH):
        pages = {f"page:{name}:{first + n}": os.urandom(int(size)) for n in range(BATCH)}
        # `set_many` is a transaction, and `set` a single command.
        with noting_errors():
            cache.set(*pages.popitem(), timeout=HOUR_S)
        with noting_errors():
            cache.set_many(pages, timeout=HOUR_S)
        with noting_errors():
            cache.get_or_set("page:home", "welcome", timeout=HOUR_S)
        note("cached", BATCH * int(size))


def start_job(name, send):
    job = send(name)
    note("queued", name)
    return job


def start_celery_job(name):
    result = start_job(name, task.delay)
    return lambda: not Path("finished").exists() or result.get(timeout=60) is None


def start_rq_job(name):
    job = start_job(name, lambda name: enqueue("rq_jobs.record", name))
    return lambda: queue.connection.exists(job.key)


def start_session(name, store=None):
    def session_of(key):
        session = SessionStore(key)
        # As with another SESSION_CACHE_ALIAS.
        session._cache = store or session._cache
        return session

    session = session_of(None)
    session["user"] = name
    session.save()
    return lambda: session_of(session.session_key).get("user") == name


def take_lock(name, store):
    lock = store.lock(f"lock:{name}", timeout=HOUR_S)
    assert lock.acquire(blocking=False), name
    return lock.owned


def serve():
    django_redis = RedisCache(os.environ["REDIS_URL"] + "&db=1&socket_timeout=60", {})
    # Each returns a check that what it stored is still there.
    kinds = {
        "celery": start_celery_job,
        "rq": start_rq_job,
        "session": start_session,
        "session-in-cache": lambda name: start_session(name, cache),
        "lock": lambda name: take_lock(name, queue.connection),
        "lock-in-cache": lambda name: take_lock(name, django_redis),
    }
    checks = {}
    for number in itertools.takewhile(lambda _: not Path("stop").exists(), itertools.count()):
        for kind, start in kinds.items():
            with noting_errors():
                checks[f"{kind}:{number}"] = start(f"{kind}:{number}")
        time.sleep(0.5)
    note("stopped", "")
    while not (Path("finished").exists() or Path("stuck").exists()):
        time.sleep(0.05)
    for name, check in checks.items():
        note("kept" if check() else "gone", name)


if __name__ == "__main__":
    {"flood": flood, "serve": serve}[sys.argv[1]](*sys.argv[2:])
