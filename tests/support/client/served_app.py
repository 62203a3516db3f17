"""An application that makes and uses its client at import, for uWSGI, gunicorn and Celery.

`STORE_URLS` names the nodes. With `PATCH_FIRST`, gevent patches before the other imports. Like
`process_models`, it runs under `PYTHON_OF_APPS`.
"""

import os

if os.environ.get("PATCH_FIRST"):
    from gevent import monkey

    monkey.patch_all()

import json
import time

import raftkv
from raftkv.contrib.redis import Redis

client = raftkv.Client(os.environ["STORE_URLS"], deadline_s=30, decode=True)
client.incr("imports")
settings = client.dict("settings").mirror(bound_s=float("inf"))
startup = client.lock("startup", ttl_s=60)
if startup.acquire(wait_s=0):
    client.set("startup holder", os.getpid())
plain = Redis.from_url(os.environ["GATEWAY_URL"], decode_responses=True)
# redis-py keeps its TLS context, which is of no use once gevent has patched.
if not os.environ.get("PATCH_LATER"):
    plain.ping()


def handle(action, user):
    """Return the id of this process, and the result."""
    match action:
        case "append":
            result = client.rpush("appended", user) > 0
        case "read":
            result = client.get(f"user:{user}")
        case "plain":
            result = plain.get(f"user:{user}")
        case "modify":
            result = client.dict("totals").modify(user[-1], lambda count: count + 1, 0) > 0
        case "lock":
            with client.lock(f"lock:{user[-2:]}", ttl_s=60):
                key = f"guarded:{user[-2:]}"
                result = client.set(key, int(client.get(key) or 0) + 1)
        case "watch":
            with client.watch(f"watched:{user}") as watch:
                client.set(f"watched:{user}", f"value of {user}")
                result = watch.next_change(timeout_s=30).events[0].value
        case "mirror":
            result = settings.get("version")
        case "holds":
            result = startup.is_held
    return os.getpid(), result


def application(environ, start_response):
    body = json.dumps(handle(*environ["PATH_INFO"].split("/")[1:])).encode()
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]


if os.environ.get("WITH_CELERY"):
    from celery import Celery

    url = os.environ["GATEWAY_URL"] + "&ssl_cert_reqs=required"
    celery = Celery(broker=url, backend=f"raftkv.contrib.celery:Backend+{url}")
    celery.conf.update(broker_transport="raftkv.contrib.celery:Transport")

    @celery.task(name="handle")
    def task(action, user):
        if action == "mirror":
            time.sleep(0.1)  # Celery gives quick tasks to the same few processes.
        return handle(action, user)

    if __name__ == "__main__":
        # Reads requests as a line of JSON, and answers with their results.
        while True:
            sent = [task.delay(*request) for request in json.loads(input())]
            print(json.dumps([one.get(timeout=60) for one in sent]), flush=True)
