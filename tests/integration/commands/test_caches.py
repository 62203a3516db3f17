"""Cache rules on real nodes: permissions, config files, and what clients see of an eviction."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.cluster.processes import RealCluster
from tests.support.cluster.proxied import proxied
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(tmp_path):
    overrides = ("limits.maxmemory=8mb", 'caches=[{db = 0, prefix = "c:", size = "1gb"}]')
    with RealCluster(tmp_path, overrides=overrides) as cluster:
        cluster.start()
        wait_until(lambda: all(node.call("RAFT", "CACHES") for node in cluster.nodes))
        yield cluster


def test_writes_through_all_nodes_evict_only_the_cache(cluster):
    def write(number):
        with proxied(cluster.nodes[number % 3]) as wire:
            return wire.call("SET", f"c:{number}", bytes(900_000))

    follower = cluster.followers()[0]
    with proxied(follower) as wire, proxied(follower) as events, ThreadPoolExecutor(3) as pool:
        wire.call("CONFIG", "SET", "notify-keyspace-events", "Ee")
        events.call("SUBSCRIBE", "__keyevent@0__:evicted")
        wire.call("MSET", "job", 1, "c:first", 1)
        assert {*pool.map(write, range(18))} == {b"OK"}
        assert events.read()[2] == b"c:first"
        assert wire.call("MGET", "job", "c:first") == [b"1", None]
    cluster.wait_until_converged()


def test_only_an_administrator_changes_rules_and_files_never_do(cluster):
    keep = ("RAFT", "CACHE", "ADD", 0, "c:lock", "KEEP")
    with proxied(cluster.followers()[0]) as wire:
        assert wire.call(*keep) == b"OK"
        assert "EXECABORT" in str(wire.pipeline([("MULTI",), keep, ("EXEC",)])[-1])
        assert "not allowed" in str(wire.call("EVAL", "return redis.call(unpack(ARGV))", 0, *keep))
        wire.call("ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all", "-@admin")
        wire.call("AUTH", "app", "secret")
        assert "NOPERM" in str(wire.call(*keep))
    for node in cluster.nodes:
        node.kill()
    cluster.start()
    cluster.wait_until_converged()
    for node in cluster.nodes:
        assert len(node.call("RAFT", "CACHES")) == 2
        assert "lack db 0 prefix 'c:lock' (keep)" in node.status()["settings_warning"]
