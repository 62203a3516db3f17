"""redis-py's counters and caches, for tests/chaos/default_clients.py.

Each client increments the key of its name. Those with a cache also read `version`.
"""

import asyncio

import redis.asyncio
from recording import RECORDS, URL, complain, connect, record, repeat, repeat_async
from redis import Redis
from redis._parsers import _RESP3Parser
from redis.cache import CacheConfig


def count(name, client):
    repeat(name, lambda _: client.incr(name))


def count_and_read(name):
    client = connect(protocol=3, cache_config=CacheConfig())

    def step(_number):
        written = int((RECORDS / "version").read_text())
        # The invalidation of an acknowledged write must arrive before this reply.
        client.incr(name)
        if client.get_cache().size:
            record("hits", name)
        if (read := int(client.get("version"))) < written:
            complain(name, f"stale read of version {read} after {written}")

    repeat(name, step)


def only_read(name):
    """Send nothing while the cache has the key, so that no request causes the resumption."""
    client = connect(protocol=3, cache_config=CacheConfig())
    repeat(name, lambda _: record(f"{name}-saw", int(client.get("version"))))


async def main():
    count("redis-py", connect())
    count("redis-py-url", Redis.from_url(URL))
    count("redis-py-no-hiredis", Redis.from_url(URL, parser_class=_RESP3Parser))
    identified = connect()
    identified.client_id()
    count("redis-py-id", identified)
    count_and_read("redis-py-cache")
    only_read("redis-py-reader")
    client = connect(redis.asyncio.Redis)
    await repeat_async("redis-py-asyncio", lambda _: client.incr("redis-py-asyncio"))
    await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main())
