"""A cache in redis-py that redirected tracking keeps, for tests/chaos/redirected_caches.py.

    python redirected_caches.py NAME TARGET_URL READER_URL

As in Frappe, one connection subscribes to the invalidations and to a channel of the application,
and each connection of a pool redirects to it when it connects. No client retries anything.
"""

import itertools
import sys
import threading
import time

import redis
from recording import complain, errors_recorded, record, repeat

NAME, TARGET_URL, READER_URL = sys.argv[1:]
KEYS = [f"{NAME}:{number}".encode() for number in range(4)]
# Longer than any failover of the script.
STALE_S = 30


def client_of(url, **options):
    return redis.Redis.from_url(url, protocol=2, socket_timeout=STALE_S, **options)


class Cache:
    """Keeps each value until it is invalidated."""

    def __init__(self):
        self._values, self._lock = {}, threading.Lock()
        # Collecting it would close the connection of the subscriber.
        self._listener = listener = client_of(TARGET_URL)
        self._target_id = listener.client_id()
        pubsub = listener.pubsub()
        pubsub.subscribe(**{"__redis__:invalidate": self._invalidate, "application": print})
        assert [pubsub.get_message(timeout=STALE_S)["type"] for _ in range(2)] == ["subscribe"] * 2
        pubsub.connection.register_connect_callback(self._reconnected)
        pubsub.run_in_thread(sleep_time=1, daemon=True, exception_handler=self._give_up)
        self._readers = self.new_readers()

    def new_readers(self):
        return client_of(READER_URL, redis_connect_func=self._track)

    def _track(self, connection):
        connection.on_connect()
        connection.send_command("CLIENT", "TRACKING", "ON", "REDIRECT", self._target_id, "NOLOOP")
        connection.read_response()
        if getattr(connection, "has_tracked", False):
            self._reconnected(connection)
        connection.has_tracked = True

    def _reconnected(self, _connection):
        complain(NAME, "reconnected")

    def _give_up(self, error, _pubsub, thread):
        complain(NAME, f"the subscriber got {error!r}")
        thread.stop()

    def _invalidate(self, message):
        with self._lock:
            if message["data"] is None:
                self._values.clear()
                record("emptied", NAME)
            for key in message["data"] or ():
                self._values.pop(key, None)

    def get(self, key):
        # An invalidation that overtakes the reply removes the placeholder.
        placeholder = object()
        with self._lock:
            if isinstance(value := self._values.get(key), int):
                return value
            self._values[key] = placeholder
        value = int(self._readers.get(key) or 0)
        with self._lock:
            if self._values.get(key) is placeholder:
                self._values[key] = value
        return value


def main():
    cache, writer, keys = Cache(), client_of(READER_URL), itertools.cycle(KEYS)

    def change_a_key(_number):
        key = next(keys)
        value, until_s = writer.incr(key), time.monotonic() + STALE_S
        while (cached := cache.get(key)) != value:
            assert time.monotonic() < until_s, f"stale: {key} is {value}, but cached as {cached}"
            time.sleep(0.002)

    def connect_a_reader(_number):
        with cache.new_readers() as readers:
            readers.ping()
        time.sleep(0.1)

    repeat(NAME, change_a_key)
    repeat(f"{NAME}-newcomers", connect_a_reader)
    while True:
        with errors_recorded(NAME):
            for key in KEYS:
                cache.get(key)
        time.sleep(0.005)


if __name__ == "__main__":
    main()
