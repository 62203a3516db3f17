"""Subscribers of redis-py and Django Channels, for tests/chaos/resumed_subscribers.py."""

import asyncio
import threading

import redis.asyncio
from channels_redis.pubsub import RedisPubSubChannelLayer
from recording import URL, complain, connect, errors_recorded, record


class Subscriber:
    """Records messages, and the reconnections that redis-py hides."""

    def __init__(self, name):
        self.name = name

    def watch(self, pubsub):
        pubsub.connection.register_connect_callback(self._reconnected)
        record("subscribed", self.name)

    def _reconnected(self, _connection):
        complain(self.name, "reconnected")

    def receive(self, message):
        if message["type"].endswith("message"):
            record(self.name, message["data"].decode())


def subscribe(pubsub, handler=None):
    """Return the results of the calls, which asyncio must await."""
    return [
        pubsub.subscribe(**dict.fromkeys(("news", "__keyevent@0__:expired"), handler)),
        pubsub.psubscribe(**dict.fromkeys(("room.*", "__keyevent@*__:sadd"), handler)),
        pubsub.ssubscribe(shard=handler),
    ]


def listen(protocol):
    subscriber, client = Subscriber(f"listen-resp{protocol}"), connect(protocol=protocol)
    with errors_recorded(subscriber.name), client.pubsub() as pubsub:
        subscribe(pubsub)
        subscriber.watch(pubsub)
        for message in pubsub.listen():
            subscriber.receive(message)


def run_in_thread(protocol):
    subscriber, client = Subscriber(f"thread-resp{protocol}"), connect(protocol=protocol)
    with errors_recorded(subscriber.name), client.pubsub() as pubsub:
        subscribe(pubsub, subscriber.receive)
        subscriber.watch(pubsub)
        pubsub.run_in_thread(sleep_time=1).join()
        complain(subscriber.name, "its thread ended")


async def listen_async(protocol):
    subscriber = Subscriber(f"asyncio-resp{protocol}")
    client = connect(redis.asyncio.Redis, protocol=protocol)
    pubsub = client.pubsub()
    with errors_recorded(subscriber.name):
        for call in subscribe(pubsub):
            await call
        subscriber.watch(pubsub)
        async for message in pubsub.listen():
            subscriber.receive(message)


async def join_group():
    subscriber, layer = Subscriber("channels"), RedisPubSubChannelLayer(hosts=[URL])
    channel = await layer.new_channel()
    await layer.group_add("chat", channel)
    subscriber.watch(layer._shards[0]._pubsub)
    while True:
        record(subscriber.name, (await layer.receive(channel))["text"])


async def main():
    for target in (listen, run_in_thread):
        for protocol in (2, 3):
            threading.Thread(target=target, args=(protocol,), daemon=True).start()
    await asyncio.gather(listen_async(2), listen_async(3), join_group())


if __name__ == "__main__":
    asyncio.run(main())
