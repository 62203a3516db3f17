"""What clients do only with a server that reports Redis 7.4, and idle times on a quiet cluster."""

from __future__ import annotations

import contextlib

import pytest
import redis
from redis.cache import CacheConfig

from raftkv import Client
from tests.support.cluster.fixtures import shared_cluster
from tests.support.cluster.wire import split_address

pytestmark = pytest.mark.slow

running = shared_cluster(upgraded=True)


def connect(node, **options):
    """Return a redis-py client that reads the node's own copy, whichever node leads."""

    def on_connect(connection):
        connection.on_connect()
        connection.send_command("READONLY")
        connection.read_response()

    return redis.Redis(*split_address(node.client), redis_connect_func=on_connect, **options)


def test_redis_py_caches_reads_until_they_are_invalidated(cluster):
    node = cluster.followers()[0]

    def reads():
        return node.info("commandstats").get("cmdstat_get")

    def is_cached():
        before = reads()
        return reader.get("cached") == b"old" and reads() == before

    with (
        Client(cluster.addresses, deadline_s=30) as writer,
        connect(node, protocol=3, cache_config=CacheConfig()) as reader,
    ):
        assert reader.info("server")["redis_version"] == "7.4.0"
        writer.set("cached", "old")
        cluster.wait_until(is_cached, "a read that the cache answers")
        writer.set("cached", "new")
        cluster.wait_until(lambda: reader.get("cached") == b"new", "the invalidation")


def test_entries_grow_idle_on_every_node_while_nothing_is_written(cluster):
    with Client(cluster.addresses, deadline_s=30) as client:
        client.execute("XADD", "jobs", "1", "f", "v")
        client.execute("XGROUP", "CREATE", "jobs", "g", "0")
        client.execute("XREADGROUP", "GROUP", "g", "dead", "STREAMS", "jobs", ">")
    cluster.wait_until_converged()
    with contextlib.ExitStack() as stack:
        readers = [stack.enter_context(connect(node)) for node in cluster.nodes]
        idle_ms = max(one.xinfo_consumers("jobs", "g")[0]["idle"] for one in readers) + 500
        cluster.wait_until(
            lambda: all(
                one.xpending_range("jobs", "g", "-", "+", 9, idle=idle_ms) for one in readers
            ),
            "an entry that has been idle for another 500 ms",
        )
        assert all(one.xinfo_consumers("jobs", "g")[0]["inactive"] >= idle_ms for one in readers)
