"""redis-py's writes to one JSON document, for tests/support/chaos/shared_document.py."""

import threading

from recording import URL, connect, record, repeat
from redis import Redis


def write(name, client):
    def add(_number):
        (total,) = client.json().numincrby("document", "$.count", 1)
        record("totals", total)

    def append(number):
        (length,) = client.json().arrappend("document", "$.items", f"{name}:{number}")
        record("lengths", f"{length} {name}:{number}")

    repeat(f"{name}-add", add)
    repeat(f"{name}-append", append)


if __name__ == "__main__":
    write("redis-py", connect())
    write("redis-py-url", Redis.from_url(URL))
    threading.Event().wait()
