"""Counters, lists, sessions, locks and a consumer group in redis-py, for tests/chaos/live_move.py.

    python move_redis_py.py STREAM GROUP SESSION_TTL_S

`Redis(...)` resends a request after a lost connection, which can apply it twice without an error.
`Redis.from_url` raises instead. The workloads whose names end in `-url` use the second kind.
"""

import sys
import threading
import time

from move_recording import request
from recording import PAUSE_S, URL, connect, errors_recorded, repeat
from redis import Redis

STREAM, GROUP, SESSION_TTL_S = sys.argv[1:]
SESSIONS = 50
LOCK_TTL_S = 10
BLOCK_MS = 1000


def count(name, client):
    repeat(name, lambda _: request(name, "write", name, client.incr, name))


def push(name, client):
    repeat(name, lambda number: request(name, "write", number, client.rpush, name, number))


def only_read(name, client, key):
    """Never write, so that a server that only refuses writes cannot end this connection."""
    repeat(name, lambda _: request(name, "read", key, client.get, key))


def keep_sessions(writer, reader):
    def read(number):
        key = f"session:{number % SESSIONS}"
        request("sessions", "read", key, reader.get, key)

    def step(number):
        key = f"session:{number % SESSIONS}"
        request("sessions", "write", [key, number], writer.set, key, number, ex=int(SESSION_TTL_S))
        read(number)
        # This session was written a while ago, perhaps before a switch.
        read(number + SESSIONS // 2)

    repeat("sessions", step)


def count_under_lock(name, client):
    def step(_number):
        lock = client.lock("lock", timeout=LOCK_TTL_S)
        request("locks", "acquire", name, lock.acquire)
        try:
            value = int(request("locks", "read", name, client.get, "guarded") or 0) + 1
            request("locks", "write", value, client.set, "guarded", value)
        finally:
            request("locks", "release", name, lock.release)
        time.sleep(2 * PAUSE_S)

    repeat(name, step)


def produce(client):
    repeat("stream", lambda n: request("stream", "write", n, client.xadd, STREAM, {"live": n}))


def consume(name, client):
    """Read new entries. After an error or an idle wait, also read those that are still pending."""

    def fetch(start):
        reply = client.xreadgroup(GROUP, name, {STREAM: start}, count=10, block=BLOCK_MS)
        return [entry_id for _, entries in reply for entry_id, _ in entries]

    def handle(operation, start):
        if ids := request("consumers", operation, name, fetch, start):
            request("consumers", "ack", ids, client.xack, STREAM, GROUP, *ids)
        return ids

    def run():
        while True:
            with errors_recorded(name):
                handle("pending", "0")
                while handle("new", ">"):
                    pass
            time.sleep(PAUSE_S)

    threading.Thread(target=run).start()


def resending(db=0):
    return connect(db=db, decode_responses=True)


def raising(db=0):
    return Redis.from_url(URL, db=db, decode_responses=True)


if __name__ == "__main__":
    for suffix, client in (("", resending), ("-url", raising)):
        count(f"incr{suffix}", client(1))
        push(f"rpush{suffix}", client(1))
        consume(f"consumer{suffix}", client())
    only_read("reader", resending(1), "incr")
    keep_sessions(raising(2), resending(2))
    for holder in ("locks-a", "locks-b"):
        count_under_lock(holder, resending())
    produce(resending())
    threading.Event().wait()
