"""With default settings and little memory, writes get OOM, and the nodes keep running."""

import contextlib
import itertools
import resource
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from raftkv.deploy.cluster_files import RoleCounts
from raftkv.kv.catalog.opcodes import OUT_OF_MEMORY
from tests.support.cluster.processes import PATIENT, RealCluster, run_raftkv
from tests.support.cluster.production import ProductionCluster
from tests.support.cluster.wire import Wire
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="other systems ignore the limit"),
]

MIB = 1 << 20
JOB = b"j" * 50_000


@contextlib.contextmanager
def limited(directory, count=3, kind="ADDRESS_BYTES", limit_bytes=400 * MIB, **options):
    """Run a cluster whose first `count` nodes have the limit."""
    with RealCluster(
        directory, overrides=(*PATIENT, "writes.on_follower=proxy"), **options
    ) as cluster:
        for node in cluster.nodes[:count]:
            node.module = "tests.support.cluster.node_with_limits"
            node.environment = {kind: str(limit_bytes)}
        cluster.start_upgraded()
        yield cluster


def flood(address, request=lambda _: ("RPUSH", "q", JOB), depth=50, clients=2, count=10**7):
    """Send pipelines until five of each client were refused; return the number of writes."""
    numbers = itertools.count()

    def produce(_):
        written = refused = 0
        with Wire(address, timeout_s=60) as wire:
            while refused < 5 and written < count // clients:
                replies = wire.pipeline([request(next(numbers)) for _ in range(depth)])
                errors = [str(one) for one in replies if isinstance(one, Exception)]
                assert {*errors} <= {OUT_OF_MEMORY}, {*errors}
                written += depth - len(errors)
                refused += bool(errors)
        return written

    with ThreadPoolExecutor(clients) as pool:
        return sum(pool.map(produce, range(clients)))


def drain(node, count):
    with Wire(node.client, timeout_s=60) as wire:
        for _ in range(count // 20):
            assert wire.pipeline([("LPOP", "q")] * 20) == [JOB] * 20


def save(node):
    """Send SAVE, which may wait for two throttled snapshots: the one in progress and its own."""
    with Wire(node.client, timeout_s=60) as wire:
        assert wire.call("SAVE") == b"OK"


def wait_until_writable(node):
    wait_until(lambda: node.call("SET", "k", "v") == b"OK", "writes resume")


def check_all_agree(cluster):
    cluster.wait_until_converged(60)
    cluster.check_hashes()
    assert all(node.is_running for node in cluster.nodes)


def test_a_queue_without_a_consumer_gets_oom_until_it_is_drained(tmp_path):
    with limited(tmp_path) as cluster:
        node = cluster.wait_for_leader()
        jobs = flood(node.client)
        assert node.call("LLEN", "q") == jobs > 1500
        save(node)
        drain(node, 1200)
        wait_until_writable(node)
        assert flood(node.client) > 300
        check_all_agree(cluster)


def limit_to(node, share):
    """Lower a running node's `ulimit -v`, so that it uses `share` of it; 0 lifts the limit."""
    mapped = int(Path(f"/proc/{node.pid}/statm").read_text().split()[0]) * resource.getpagesize()
    limit = int(mapped / share) if share else resource.RLIM_INFINITY
    resource.prlimit(node.pid, resource.RLIMIT_AS, (limit, resource.RLIM_INFINITY))


def make_full(cluster):
    assert cluster.wait_for_leader().call("SETRANGE", "ballast", 6 * MIB, "x") > 0
    cluster.wait_until_converged()
    for node in cluster.nodes:
        limit_to(node, 0.9)
    wait_until(lambda: all(node.status(30)["dataset_full"] for node in cluster.nodes))


def test_a_lowered_limit_refuses_growth_on_every_route_and_lets_consumers_work(tmp_path):
    take = "local job = redis.call('lpop', 'q') redis.call('sadd', 'active', job) return job"
    growing = [
        ("SET", "k", "v"),
        ("SET", "chunked", bytes(2 * MIB)),
        ("EVAL", "return redis.call('rpush', 'q', 'x')", 0),
        ("KV", "TXN", 0, 1, 3, "SET", "k", "v", 0),
    ]
    overrides = (*PATIENT, "writes.on_follower=proxy")
    with ProductionCluster(tmp_path, overrides=overrides) as cluster:
        cluster.start_upgraded()
        with Wire(cluster.entry("leader")) as wire:
            wire.pipeline([("SELECT", 3), ("RPUSH", "q", *["job"] * 12)])
        make_full(cluster)
        for via in ("leader", "follower", "resume"):
            with Wire(cluster.entry(via)) as wire:
                wire.call("SELECT", 3)
                for request in growing:
                    assert OUT_OF_MEMORY in str(wire.call(*request)), (via, request[0])
                replies = wire.pipeline([("MULTI",), growing[0], ("EXEC",)])
                assert str(replies[-1]).startswith("EXECABORT")
                assert wire.call("EVAL", take, 0) == wire.call("LINDEX", "q", 0) == b"job"
                assert wire.call("BLPOP", "q", 1) == [b"q", b"job"]
                assert wire.pipeline([("MULTI",), ("LPOP", "q"), ("EXEC",)])[-1] == [b"job"]
                assert wire.call("DEL", "active", "k", "chunked") == 1
        for node in cluster.nodes:
            limit_to(node, 0)
        wait_until_writable(cluster.nodes[0])
        check_all_agree(cluster)


def test_a_full_node_says_so_and_answers_a_resent_write_with_its_result(tmp_path):
    with limited(tmp_path, count=0, size=1) as cluster:
        node = cluster["n1"]
        session = node.call("KV", "SESSION", "OPEN")
        assert node.call("KV", "ONCE", session, 1, 1, "INCR", "n") == 1
        make_full(cluster)
        assert node.call("KV", "ONCE", session, 1, 1, "INCR", "n") == 1
        assert str(node.call("KV", "ONCE", session, 2, 1, "INCR", "n")) == OUT_OF_MEMORY
        index = node.status(30)["last_index"]
        assert {str(node.call("INCR", "n")) for _ in range(100)} == {OUT_OF_MEMORY}
        assert node.status(30)["last_index"] < index + 50
        info = node.info("memory")
        assert 0 == int(info["maxmemory"]) < int(info["memory_capacity"]) < 6 * MIB
        assert "\nraftkv_dataset_full 1.0" in node.http("/metrics")[1]
        health = run_raftkv("health", "--nodes", node.client, directory=tmp_path)
        text = " ".join((health.stdout + health.stderr).split())
        assert health.returncode
        assert "give more memory to this node (ulimit -v)" in text
        assert "maxmemory" not in text
        wait_until(lambda: "WARNING memory_full" in node.log_text())
        assert node.call("DEL", "ballast") == 1
        assert node.call("INCR", "n") == 2


# An empty node takes about 90 MiB. This leaves room for the keys that the test starts with.
SMALL_NODE_BYTES = 165 * MIB
CALL = "return redis.call(unpack(ARGV))"
ENTRIES, GROUPS = 5000, 40


def send_until_refused(wire, requests, depth, refusals_max):
    """Send pipelines, in turn plain, in MULTI and in scripts; count those with a refusal."""
    refused = 0
    for turn, first in enumerate(range(0, len(requests), depth)):
        part = requests[first : first + depth]
        forms = part, [("MULTI",), *part, ("EXEC",)], [("EVAL", CALL, 0, *one) for one in part]
        errors = [str(one) for one in wire.pipeline(forms[turn % 3]) if isinstance(one, Exception)]
        assert all(OUT_OF_MEMORY in error for error in errors), {*errors}
        refused += bool(errors)
        if refused == refusals_max:
            break
    return refused


def growth_of(kind, count):
    """Return requests that add data, although `maxmemory` would not refuse them, and a depth."""
    if kind == "EXPIRE":
        return [("EXPIRE", n, 9000) for n in range(count)], 500
    if kind == "HEXPIRE":
        hundreds = [range(first, first + 100) for first in range(0, count, 100)]
        return [("HEXPIRE", "hash", 9000, "FIELDS", 100, *fields) for fields in hundreds], 5
    if kind == "RENAME":
        return [("RENAME", n, b"%60000d" % n) for n in range(850)], 10
    reads = [
        ("XREADGROUP", "GROUP", group, "lazy", "COUNT", 100, "STREAMS", "jobs", ">")
        for group in range(GROUPS)
    ]
    return [read for read in reads for _ in range(ENTRIES // 100)], 10


@pytest.mark.long  # repeats tests/unit/kv/apply/test_growth.py
@pytest.mark.parametrize(
    ("via", "count", "refusals_max", "kinds"),
    [
        ("resume", 2000, 3, "EXPIRE HEXPIRE XREADGROUP RENAME"),
        ("resume", 10_000, None, "EXPIRE HEXPIRE XREADGROUP RENAME"),
        ("leader", 10_000, None, "RENAME XREADGROUP HEXPIRE EXPIRE"),
        ("follower", 10_000, None, "XREADGROUP RENAME"),
        ("leader", 20_000, None, "HEXPIRE EXPIRE XREADGROUP"),
    ],
)
def test_nothing_that_is_accepted_after_oom_fills_a_node(tmp_path, via, count, refusals_max, kinds):
    with ProductionCluster(tmp_path, overrides=(*PATIENT, "writes.on_follower=proxy")) as cluster:
        for node in cluster.nodes:
            node.module = "tests.support.cluster.node_with_limits"
            node.environment = {"CGROUP_BYTES": str(SMALL_NODE_BYTES)}
        cluster.start_upgraded()
        with Wire(cluster.entry(via), timeout_s=60) as wire:
            wire.call("SELECT", 3)
            for first in range(0, ENTRIES, 500):
                wire.pipeline([("XADD", "jobs", f"1-{first + n}", "f", "v") for n in range(500)])
            for group in (*range(GROUPS), "workers"):
                assert wire.call("XGROUP", "CREATE", "jobs", group, 0) == b"OK"
            for first in range(0, count, 500):
                pairs = [word for n in range(first, first + 500) for word in (n, "v")]
                wire.pipeline([("MSET", *pairs), ("HSET", "hash", *pairs)])
            assert wire.call("RPUSH", "q", JOB) == 1, "the nodes are full too early"
            while str(wire.pipeline([("RPUSH", "q", JOB)] * 10)[0]) != OUT_OF_MEMORY:
                pass
            refused = [
                send_until_refused(wire, *growth_of(kind, count), refusals_max)
                for kind in kinds.split()
            ]
            assert max(node.memory_peak_bytes() for node in cluster.nodes) < SMALL_NODE_BYTES
            assert refused[-1]
            read = ("XREADGROUP", "GROUP", "workers", "w", "COUNT", 500, "STREAMS", "jobs", ">")
            for _ in range(ENTRIES // 500):
                ((_, entries),) = wire.call(*read)
                assert wire.call("XACK", "jobs", "workers", *(one[0] for one in entries)) == 500
            assert wire.call(*read) is None
            check_all_agree(cluster)
            assert wire.call("DEL", "q", "jobs", "hash") == 3
            wait_until(lambda: wire.call("SET", "k", "v") == b"OK", "writes resume")


@pytest.mark.long
def test_a_full_cluster_survives_a_failover_and_a_restart(tmp_path):
    with limited(tmp_path) as cluster:
        first = cluster.wait_for_leader()
        jobs = flood(cluster.others(first)[0].client)
        first.kill()
        jobs += flood(cluster.wait_for_leader(other_than=first).client)
        first.start()
        check_all_agree(cluster)
        for node in cluster.nodes:
            node.kill()
        cluster.start()
        check_all_agree(cluster)
        jobs += flood(first.client)
        assert first.call("LLEN", "q") == jobs
        drain(first, jobs)
        wait_until_writable(first)
        check_all_agree(cluster)


@pytest.mark.long
@pytest.mark.parametrize("kind", ["ADDRESS_BYTES", "DATA_BYTES", "CGROUP_BYTES"])
def test_values_of_changing_sizes_stay_within_each_kind_of_limit(tmp_path, kind):
    with limited(tmp_path, kind=kind, size=1) as cluster:
        node = cluster["n1"]
        for size, depth in ((200, 1000), (4 * MIB, 2), (20_000, 200), (200, 1000)):
            value = bytes(size)
            assert flood(node.client, lambda n, value=value: ("SET", n, value), depth) > 1
            save(node)
            assert node.call("FLUSHALL") == b"OK"
            wait_until(lambda: int(node.info("memory")["memory_capacity"]) > 30 * MIB)
        assert node.memory_peak_bytes() < 400 * MIB


@pytest.mark.long
def test_a_leader_that_alone_is_limited_hands_over_and_no_write_is_refused(tmp_path):
    with limited(tmp_path, count=1) as cluster:
        cluster.make_leader(cluster["n1"])
        with Wire(cluster["n2"].client, timeout_s=60) as wire:
            for _ in range(64):
                assert {*map(type, wire.pipeline([("RPUSH", "q", JOB)] * 50))} == {int}
        assert cluster.wait_for_leader().id != "n1"
        assert "nearly full (ulimit -v)" in str(cluster["n1"].status(30)["memory_warning"])


@pytest.mark.long
@pytest.mark.parametrize("witnesses", [0, 1])
def test_two_limited_nodes_of_three_keep_running(tmp_path, witnesses):
    with limited(tmp_path, count=2, roles=RoleCounts(witnesses=witnesses)) as cluster:
        assert flood(cluster["n3"].client) > 1500
        check_all_agree(cluster)


def test_an_index_that_does_not_fit_is_given_up_until_it_does(tmp_path):
    def wait_for(state):
        wait_until(lambda: f"state={state}" in node.info("search").get("search_index0", ""), state)

    # The limit leaves about 160 MiB: enough for the libraries of search, but not for the index.
    with limited(tmp_path, limit_bytes=480 * MIB, size=1) as cluster:
        node = cluster.wait_for_leader()
        for number in range(50):
            node.call("HSET", number, "v", b"abcd" * 32768)
        # Each field has its own copy of the vectors: 200 MiB in all.
        vector = "VECTOR FLAT 6 TYPE FLOAT32 DIM 32768 DISTANCE_METRIC L2"
        fields = " ".join(f"v AS v{number} {vector}" for number in range(32)).split()
        assert node.call("FT.CREATE", "idx", "SCHEMA", *fields) == b"OK"
        wait_for("unavailable")
        assert "numpy" in Path(f"/proc/{node.pid}/maps").read_text(), "the build never began"
        assert "too little memory (ulimit -v)" in str(node.call("FT.SEARCH", "idx", "*"))
        assert node.call("SET", "k", "v") == b"OK"
        assert node.call("DEL", *range(1, 50)) == 49
        wait_for("ready")
