"""What monitoring tools ask of a Redis, and the cache of redis-py, on real processes."""

from __future__ import annotations

import datetime
from typing import Any

import pytest
import redis
from redis.cache import CacheConfig
from redis.connection import CacheProxyConnection, DefaultParser

from tests.support.cluster.fixtures import shared_cluster
from tests.support.cluster.processes import PATIENT, ClusterNode, RealCluster
from tests.support.cluster.wire import Wire

pytestmark = pytest.mark.slow

PROXY = (*PATIENT, "writes.on_follower=proxy")

running = shared_cluster(*PROXY)


def client_of(node: ClusterNode, **options: Any) -> redis.Redis:
    host, port = node.client.split(":")
    return redis.Redis(host, int(port), **options)


def test_redis_py_understands_the_answers(cluster: RealCluster) -> None:
    with client_of(cluster.wait_until_settled()) as client:
        client.config_set("slowlog-log-slower-than", 0)
        client.set("a", "x")
        client.config_set("slowlog-log-slower-than", 10_000)
        commands = [entry["command"] for entry in client.slowlog_get()]
        assert b"SET a x" in commands
        assert client.slowlog_reset()
        assert b"write" in client.execute_command("LATENCY", "HISTOGRAM")
        assert client.latency_latest() == []
        assert client.memory_stats()["keys.count"] >= 1
        assert client.memory_purge()
        before = client.lastsave()
        assert isinstance(before, datetime.datetime)
        assert client.bgsave()
        cluster.wait_until(lambda: client.lastsave() > before, "a snapshot")
        assert client.save()
        assert [one[b"name"] for one in client.module_list()] == [b"ReJSON", b"search"]
        assert client.info()["modules"][0]["ver"] == 80000
        assert int(client.client_list()[0]["tot-mem"]) >= 0
        assert client.client_tracking_off()
        with client.monitor() as monitor:
            assert client.get("a") == b"x"
            lines = monitor.listen()
            assert any(next(lines)["command"] == "GET a" for _ in range(20))


@pytest.mark.skipif(
    not hasattr(DefaultParser, "set_invalidation_push_handler"),
    reason="this version of redis-py cannot cache where hiredis is installed",
)
def test_the_cache_of_redis_py_follows_changes(
    cluster: RealCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    # It wants a server that calls itself 7.4; what it uses is that of 6.0.
    monkeypatch.setattr(CacheProxyConnection, "MIN_ALLOWED_VERSION", "7.0.0")
    leader = cluster.wait_until_settled()
    for node in cluster.nodes:
        with (
            client_of(node, protocol=3, cache_config=CacheConfig()) as client,
            client_of(leader) as writer,
        ):
            writer.set("cached", "old")
            assert client.get("cached") == b"old"
            assert client.get("cached") == b"old"
            assert client.get_cache().size == 1
            writer.set("cached", "new")
            cluster.wait_until(lambda client=client: client.get("cached") == b"new", "the change")


class Tracked(Wire):
    """A connection with tracking on."""

    def __init__(self, node: ClusterNode) -> None:
        super().__init__(node.client)
        self.call("HELLO", 3)
        assert self.call("CLIENT", "TRACKING", "ON") == b"OK"

    def told(self, seconds: float) -> Any:
        """Return what it is told within a time, or None."""
        self.socket.settimeout(seconds)
        try:
            return self.read()
        except TimeoutError:
            return None


def test_no_invalidation_is_sent_until_the_key_changes(cluster: RealCluster) -> None:
    leader = cluster.wait_until_settled()
    for node in cluster.nodes:
        with Tracked(node) as client:
            key = f"quiet:{node.id}"
            client.call("GET", key)
            assert client.told(1.0) is None
            leader.call("SET", key, "no more")
            assert client.told(10) == [b"invalidate", [key.encode()]]


def test_an_isolated_node_invalidates_all_tracked_keys(cluster: RealCluster) -> None:
    leader = cluster.wait_until_settled()
    alone, *others = cluster.followers()
    with Tracked(alone) as client:
        client.call("GET", "far")
        for node in (leader, *others):
            node.pause()
        try:
            assert client.told(30) == [b"invalidate", None]
        finally:
            for node in (leader, *others):
                node.resume()
