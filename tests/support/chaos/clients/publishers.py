"""Publishers of redis-py and Django Channels, for tests/chaos/resumed_subscribers.py.

A message is `publisher:number`. For keyspace events, that is the name of the key.
"""

import asyncio
import os
import time

from channels_redis.pubsub import RedisPubSubChannelLayer
from recording import PAUSE_S, URL, connect, record, repeat, repeat_async
from redis import Redis, RedisError

SCRIPT = "redis.call('INCR', KEYS[1]) return redis.call('PUBLISH', 'news', ARGV[1])"
WAYS = {
    "channel": lambda client, text: client.publish("news", text),
    "pattern": lambda client, text: client.publish(f"room.{text[-1]}", text),
    "shard": lambda client, text: client.spublish("shard", text),
    "multi": lambda client, text: client.pipeline().incr("sent").publish("news", text).execute(),
    "multi-alone": lambda client, text: client.pipeline().publish("news", text).execute(),
    "script": lambda client, text: client.register_script(SCRIPT)(["sent"], [text]),
    "script-alone": lambda client, text: client.eval(
        "return redis.call('PUBLISH', 'news', ARGV[1])", 0, text
    ),
    "keyspace": lambda client, text: client.sadd(text, 1),
    "expired": lambda client, text: client.set(text, 1, px=500),
}


def through_gateway(name, send):
    client = connect()
    repeat(name, lambda number: send(client, f"{name}:{number}"))


def at_node(name, url):
    """Stay with one node, whatever its role, and resend until it acknowledges."""
    client, ways = Redis.from_url(url), ("channel", "pattern", "shard", "multi", "script")

    def send(number):
        while True:
            try:
                # Only an attempt on a working connection may excuse a second copy.
                client.ping()
            except RedisError:
                time.sleep(10 * PAUSE_S)
                continue
            try:
                return WAYS[ways[number % len(ways)]](client, f"{name}:{number}")
            except RedisError as error:
                record("resent", f"{name}:{number}")
                print(f"{name} resends {number}: {error}", flush=True)
                time.sleep(PAUSE_S)

    repeat(name, send)


async def main():
    for name, send in WAYS.items():
        through_gateway(name, send)
    for number, url in enumerate(os.environ["NODE_URLS"].split(), 1):
        at_node(f"n{number}", url)
    layer = RedisPubSubChannelLayer(hosts=[URL])
    await repeat_async("group", lambda one: layer.group_send("chat", {"text": f"group:{one}"}))
    await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main())
