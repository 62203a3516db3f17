"""Four applications on redis-py, for tests/chaos/soak.py; each is a user bound to its database.

Each application works through every gateway in GATEWAYS, keeps a bounded amount of data, and knows
what the cluster must answer.
"""

import itertools
import json
import os
import random
import struct
import threading
import time
import weakref

from recording import complain, errors_recorded, record, repeat
from redis import Redis, ResponseError, WatchError
from redis.cache import CacheConfig

GATEWAYS = os.environ["GATEWAYS"].split()
DATABASES = {"catalog": 0, "chat": 2, "bank": 3, "site": 4}
ACCOUNTS = [f"account:{number}" for number in range(10)]
PRODUCTS = 60
DICE = random.Random()
# Larger than a log entry, so that it is replicated in chunks.
UPLOAD_BYTES = 1_500_000
# So that the nodes' buffer of recent messages is full within a quarter of an hour.
MESSAGE_BYTES = 5000
PUBLISH = "return redis.call('PUBLISH', 'chat:room', ARGV[1])"
# For each gateway, the transfers that have been acknowledged.
transfers = [0] * len(GATEWAYS)


def expect(what, found, wanted):
    assert found == wanted, f"{what}: expected {wanted!r:.200}, got {found!r:.200}"


def connect(user, gateway, **options):
    """Return a client that never resends, and that complains if it has to reconnect."""
    connected = weakref.WeakSet()

    def on_connect(connection):
        if connection in connected:
            complain(f"{user}-{gateway}", "reconnected")
        connected.add(connection)
        connection.on_connect()

    url = f"redis://{user}:{user}-password@{GATEWAYS[gateway]}/{DATABASES[user]}"
    return Redis.from_url(url, socket_timeout=60, redis_connect_func=on_connect, **options)


def transfer(gateway):
    client = connect("bank", gateway)

    def attempt():
        accounts = DICE.sample(ACCOUNTS, 2)
        with client.pipeline() as pipeline:
            pipeline.watch(*accounts)
            first, second = (int(one or 0) for one in pipeline.mget(accounts))
            amount = DICE.randint(1, 99)
            pipeline.multi()
            pipeline.set(accounts[0], first - amount).set(accounts[1], second + amount)
            try:
                return pipeline.incr(f"transfers:{gateway}").execute()[-1]
            except WatchError:
                return None

    def step(_number):
        before = transfers[gateway]
        transfers[gateway] = next(filter(None, (attempt() for _ in itertools.count())))
        expect("transfers", transfers[gateway], before + 1)

    return step


def audit(gateway):
    """Read the transfers of another gateway: in a transaction, and through a client-side cache."""
    client, other = connect("bank", gateway, protocol=2), (gateway + 1) % len(GATEWAYS)
    cached = connect("bank", gateway, protocol=3, cache_config=CacheConfig())

    def step(_number):
        acknowledged, pipeline = transfers[other], client.pipeline()
        for key in (f"transfers:{other}", *ACCOUNTS):
            pipeline.get(key)
        count, *balances = (int(one or 0) for one in pipeline.execute())
        expect("sum of the balances", sum(balances), 0)
        assert count >= acknowledged, f"stale read of {count} after {acknowledged}"
        # The invalidation of an acknowledged write must arrive before this reply.
        cached.incr("audits")
        count = int(cached.get(f"transfers:{other}") or 0)
        assert count >= acknowledged, f"stale cached read of {count} after {acknowledged}"

    return step


def visit(gateway):
    """Open a connection for each step, with the user in the password."""
    url = f"redis://:site%3Asite-password@{GATEWAYS[gateway]}/{DATABASES['site']}"
    uploaded = None

    def step(number):
        nonlocal uploaded
        with Redis.from_url(url, socket_timeout=60) as client:
            client.set(f"session:{gateway}:{number}", number, ex=5)
            expect("visits", client.hincrby("visits", gateway), number)
            if number % 200 == 1:
                expect("upload", client.get(f"upload:{gateway}"), uploaded)
                uploaded = DICE.randbytes(UPLOAD_BYTES)
                client.set(f"upload:{gateway}", uploaded, ex=86_400)
            if number % 50 == 1:
                try:
                    client.execute_command("SELECT", DATABASES["bank"])
                except ResponseError:
                    return
                raise AssertionError("a bound user has selected another database")

    return step


def publish(gateway):
    client = connect("chat", gateway)
    ways = (
        lambda text: client.publish("chat:room", text),
        lambda text: client.pipeline().incr("sent").publish("chat:room", text).execute(),
        lambda text: client.eval(PUBLISH, 0, text),
    )
    return lambda number: ways[number % len(ways)](
        f"publish-{gateway}:{number}".ljust(MESSAGE_BYTES)
    )


def subscribe(gateway, protocol, subscribed):
    name = f"subscriber-{gateway}-resp{protocol}"
    with errors_recorded(name), connect("chat", gateway, protocol=protocol).pubsub() as pubsub:
        pubsub.subscribe("chat:room")
        for message in pubsub.listen():
            if message["type"] == "subscribe":
                subscribed.release()
            else:
                record(name, message["data"].decode().rstrip())


class Shop:
    """Changes JSON documents, and compares searches through an alias with its own copy."""

    def __init__(self, gateway):
        self._call = connect("catalog", gateway, protocol=2, decode_responses=True).execute_command
        self._name, self._products = f"shop{gateway}", {}
        self._own = f"@shop:{{{self._name}}}"

    def step(self, number):
        self._change(DICE.randrange(PRODUCTS), number)
        (self._search_prices, self._search_nearest, self._aggregate)[number % 3]()

    def _change(self, place, number):
        key = f"product:{self._name}:{place}"
        product = self._products.get(key)
        if product is None:
            product = {"shop": self._name, "price": number % 100, "place": [place, 0], "sales": []}
            self._call("JSON.SET", key, "$", json.dumps(product))
            self._products[key] = product
        elif len(product["sales"]) > 5:
            expect(key, json.loads(self._call("JSON.GET", key)), product)
            self._call("DEL", key)
            del self._products[key]
        else:
            product["price"] += 7
            product["sales"].append(number)
            prices = json.loads(self._call("JSON.NUMINCRBY", key, "$.price", 7))
            lengths = self._call("JSON.ARRAPPEND", key, "$.sales", number)
            expect(key, prices + lengths, [product["price"], len(product["sales"])])

    def _search_prices(self):
        low = DICE.randrange(100)
        query = f"{self._own} @price:[{low} {low + 40}]"
        _, *keys = self._call("FT.SEARCH", "products", query, "NOCONTENT", "LIMIT", 0, PRODUCTS)
        wanted = [key for key, one in self._products.items() if low <= one["price"] <= low + 40]
        expect(query, sorted(keys), sorted(wanted))

    def _search_nearest(self):
        # A quarter off, so that no two products are equally near.
        place = DICE.randrange(PRODUCTS) + 0.25
        _, *keys = self._call(
            "FT.SEARCH", "products", f"({self._own})=>[KNN 3 @place $here AS distance]", "PARAMS",
            2, "here", struct.pack("2f", place, 0), "SORTBY", "distance", "NOCONTENT", "DIALECT", 2,
        )  # fmt: skip
        wanted = sorted(
            self._products, key=lambda key: abs(self._products[key]["place"][0] - place)
        )
        expect(f"nearest to {place}", keys, wanted[:3])

    def _aggregate(self):
        steps = ("GROUPBY", 0, "REDUCE", "SUM", 1, "@price", "AS", "total")
        _, (_, total) = self._call("FT.AGGREGATE", "products", self._own, *steps)
        expect("total", float(total), sum(one["price"] for one in self._products.values()))


def shop(gateway):
    return Shop(gateway).step


def probe(gateway):
    """Record when each write began, and how many milliseconds it took."""
    client = connect("site", gateway)

    def step(number):
        began_s = time.monotonic()
        expect("probe", client.incr(f"probe:{gateway}"), number)
        record("waits", f"{began_s:.1f} {(time.monotonic() - began_s) * 1000:.2f}")

    return step


def main():
    call, subscribed = connect("catalog", 0).execute_command, threading.Semaphore(0)
    schema = "$.shop AS shop TAG $.price AS price NUMERIC $.place AS place VECTOR FLAT 6"
    vector = "TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2"
    call(*f"FT.CREATE products-1 ON JSON PREFIX 1 product: SCHEMA {schema} {vector}".split())
    call("FT.ALIASADD", "products", "products-1")
    for gateway, protocol in itertools.product(range(len(GATEWAYS)), (2, 3)):
        threading.Thread(target=subscribe, args=(gateway, protocol, subscribed)).start()
        subscribed.acquire()
    for gateway in range(len(GATEWAYS)):
        for work in (transfer, audit, visit, publish, shop, probe):
            repeat(f"{work.__name__}-{gateway}", work(gateway))
    threading.Event().wait()


if __name__ == "__main__":
    main()
