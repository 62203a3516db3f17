"""Through the resuming gateway, redis-py's searches pause instead of failing. Nodes use TLS."""

import contextlib
import random
import struct
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from raftkv.search.steps import chunks
from tests.support.cluster.gateways import ClusterGateway
from tests.support.cluster.production import ProductionCluster

DIMENSIONS = 384
SCHEMA = f"SCHEMA t TEXT v VECTOR FLAT 6 TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC COSINE"
pack = struct.Struct(f"<{DIMENSIONS}f").pack
NEAREST = (
    "*=>[KNN 10 @v $v]",
    "NOCONTENT",
    "DIALECT",
    2,
    "PARAMS",
    2,
    "v",
    pack(*range(DIMENSIONS)),
)


def create(client, name):
    client.execute_command("FT.CREATE", name, "PREFIX", 1, "d:", *SCHEMA.split())


def load(client, count):
    draw = random.Random(1)
    words = ["".join(draw.choices("aeioubcdlmnrst", k=7)) + "ing" for _ in range(50_000)]
    numbers = [draw.gauss(0, 1) for _ in range(count + DIMENSIONS)]
    for some in chunks(range(count), 200):
        pipeline = client.pipeline(transaction=False)
        for n in some:
            text = " ".join(words[int(len(words) ** draw.random()) - 1] for _ in range(120))
            pipeline.hset(f"d:{n}", mapping={"t": text, "v": pack(*numbers[n : n + DIMENSIONS])})
        pipeline.execute()


def is_built(client, name):
    return not int(client.ft(name).info()["indexing"])


def total(reply):
    return reply[b"total_results"] if isinstance(reply, dict) else reply[0]


@contextlib.contextmanager
def searching(url, title, clients=1):
    """Search by the alias without a pause during the block; raise any client's error."""
    has_ended = threading.Event()

    def search():
        waits_s = []
        # Its own retries would hide an error.
        with redis.from_url(url, retry=redis.retry.Retry(redis.backoff.NoBackoff(), 0)) as client:
            while not (has_ended.is_set() and waits_s):
                begun_s = time.monotonic()
                assert total(client.execute_command("FT.SEARCH", "books", *NEAREST)) == 10
                waits_s.append(time.monotonic() - begun_s)
        return waits_s

    with ThreadPoolExecutor(clients) as pool:
        searchers = [pool.submit(search) for _ in range(clients)]
        try:
            yield
        finally:
            has_ended.set()
    waits_s = [one for searcher in searchers for one in searcher.result()]
    print(f"{title}: {len(waits_s)} searches, the longest took {max(waits_s):.1f} s")


@contextlib.contextmanager
def busy_process():
    spin = "import time\nend = time.monotonic() + 900\nwhile time.monotonic() < end: pass"
    with subprocess.Popen([sys.executable, "-c", spin]) as process:
        try:
            yield
        finally:
            process.kill()


@pytest.mark.slow
def test_a_search_waits_for_a_build_and_for_a_restarting_gateway(tmp_path):
    with ProductionCluster(tmp_path, size=1) as cluster:
        cluster.start_upgraded()
        with ClusterGateway(cluster) as gateway, redis.from_url(gateway.app_url) as client:
            gateway.wait_until_ready()
            load(client, 6000)
            create(client, "i")
            transaction = client.pipeline().execute_command("FT.SEARCH", "i", "*").exists("d:1")
            with ThreadPoolExecutor() as pool:
                search = pool.submit(client.execute_command, "FT.SEARCH", "i", "*")
                replies = pool.submit(transaction.execute)
                gateway.restart()
            found, exists = replies.result()
            assert (total(search.result()), total(found), exists) == (6000, 6000, 1)


@pytest.mark.long
def test_searches_do_not_fail_in_a_bulk_load_a_crowd_a_change_of_schema_or_a_restart(tmp_path):
    with ProductionCluster(tmp_path) as cluster, contextlib.ExitStack() as stack:
        cluster.start_upgraded()
        gateway = stack.enter_context(ClusterGateway(cluster))
        gateway.wait_until_ready()
        client = stack.enter_context(redis.from_url(gateway.app_url))
        create(client, "first")
        client.execute_command("FT.ALIASADD", "books", "first")
        load(client, 10)
        # The leader slows down writers only for an index that is built.
        cluster.wait_until(lambda: is_built(client, "first"), "the empty index is built")
        with busy_process(), busy_process(), searching(gateway.app_url, "bulk load"):
            load(client, 30_000)
        with searching(gateway.app_url, "64 searchers", clients=64):
            time.sleep(15)
        with searching(gateway.app_url, "change of schema"):
            create(client, "second")
            # Three builds on one machine can outlast the gateway's deadline.
            cluster.wait_until(lambda: is_built(client, "second"), "the new index is built", 300)
            assert total(client.execute_command("FT.SEARCH", "second", "*")) == 30_000
            client.execute_command("FT.ALIASUPDATE", "books", "second")
            client.execute_command("FT.DROPINDEX", "first")
            time.sleep(2)
        patient = stack.enter_context(ClusterGateway(cluster, "--deadline", 120, name="patient"))
        patient.wait_until_ready()
        with searching(patient.app_url, "restart of all nodes"):
            time.sleep(1)
            for node in cluster.nodes:
                node.kill()
            cluster.start()
