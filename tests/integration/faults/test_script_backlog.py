"""One script promotes a backlog of due jobs, on nodes with default settings."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.cluster.production import ProductionCluster
from tests.support.cluster.wire import Wire
from tests.support.due_jobs import DELAYED, KEYS, READY, WAKEUPS, job, promotion

pytestmark = pytest.mark.slow

JOB_BYTES = 10_000
GROUP = 100
PATIENCE_S = 120


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    with ProductionCluster(tmp_path_factory.mktemp("backlog")) as cluster:
        cluster.start_upgraded()
        yield cluster


def connect(cluster, via):
    return Wire(cluster.entry(via), timeout_s=PATIENCE_S)


def delay_jobs(cluster, count):
    jobs = [job(number, JOB_BYTES) for number in range(count)]
    with connect(cluster, "resume") as wire:
        wire.call("DEL", *KEYS)
        for first in range(0, count, GROUP):
            pairs = [word for at in range(first, first + GROUP) for word in (at, jobs[at])]
            assert wire.call("ZADD", DELAYED, *pairs) == GROUP
    cluster.wait_until_converged()
    return jobs


def check_promoted_once(cluster, jobs):
    with connect(cluster, "resume") as wire:
        counts = wire.pipeline([("ZCARD", DELAYED), ("LLEN", READY), ("LLEN", WAKEUPS)])
        assert counts == [0, len(jobs), len(jobs)]
        for first in range(0, len(jobs), 1000):
            is_same = wire.call("LRANGE", READY, first, first + 999) == jobs[first : first + 1000]
            assert is_same, first
    cluster.wait_until_converged()


def check_reply(reply, jobs):
    assert isinstance(reply, list), reply
    is_same = reply == jobs
    assert is_same


def longest_write_s(cluster, via, promoting):
    """Write until the script has ended; every write must succeed."""
    longest_s = 0.0
    with connect(cluster, via) as wire:
        while not promoting.done():
            begun_s = time.monotonic()
            assert wire.call("SET", "other", 1) == b"OK"
            longest_s = max(longest_s, time.monotonic() - begun_s)
    return longest_s


@pytest.mark.parametrize(
    ("count", "via"),
    [
        (4500, "resume"),
        *(
            pytest.param(20_000, via, marks=pytest.mark.long)
            for via in ("leader", "follower", "resume")
        ),
    ],
)
def test_all_due_jobs_are_promoted_without_an_election(cluster, count, via):
    jobs = delay_jobs(cluster, count)
    leader = cluster.wait_for_leader()
    term = leader.status(10)["term"]
    for node in cluster.nodes:
        node.forget_memory_peak()
    before = [node.memory_bytes() >> 20 for node in cluster.nodes]
    with connect(cluster, via) as wire, ThreadPoolExecutor() as pool:
        promoting = pool.submit(wire.call, *promotion(count))
        others = [
            pool.submit(longest_write_s, cluster, one, promoting)
            for one in ("leader", "follower", "resume")
        ]
        check_reply(promoting.result(), jobs)
        waits = [round(one.result(), 1) for one in others]
    peaks = [node.memory_peak_bytes() >> 20 for node in cluster.nodes]
    print(f"{leader.id} leads; MiB before {before}, at the peak {peaks}; writes waited {waits} s")
    check_promoted_once(cluster, jobs)
    assert [node.status(10)["term"] for node in cluster.nodes] == [term] * 3
