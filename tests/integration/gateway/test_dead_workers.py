"""Workers whose machine dies or freezes, together with its gateway, take no more jobs."""

import contextlib
import signal
import subprocess
import sys

import pytest
import redis

from tests.support.cases import long
from tests.support.chaos import network
from tests.support.cluster.gateways import ClusterGateway
from tests.support.cluster.production import ProductionCluster
from tests.support.cluster.wire import Wire
from tests.support.releases import RELEASES, check_out

pytestmark = pytest.mark.slow

WORKERS, JOBS = 8, 30
PROGRAM = f"""
import sys, threading, redis

def work():
    store = redis.from_url(sys.argv[1])
    while True:
        try:
            store.rpush(sys.argv[2], store.brpop("jobs", 0)[1])
        except redis.TimeoutError:
            pass

for _ in range({WORKERS}):
    threading.Thread(target=work).start()
"""


@contextlib.contextmanager
def workers(url, results, inside=()):
    with subprocess.Popen([*inside, sys.executable, "-c", PROGRAM, url, results]) as process:
        try:
            yield process
        finally:
            process.kill()


@contextlib.contextmanager
def frozen(*processes):
    for process in processes:
        process.send_signal(signal.SIGSTOP)
    yield
    for process in processes:
        process.send_signal(signal.SIGCONT)


@pytest.mark.parametrize("case", ["frozen", *long(["dead", "frozen patient", "dead patient"])])
@network.private
def test_later_jobs_reach_living_workers_and_the_machine_may_return(tmp_path, case):
    # Without its default timeout, a worker does not reconnect: the gateway must resume it.
    query = "?socket_timeout=600" if "patient" in case else ""
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(ProductionCluster(tmp_path, size=1, spare_machines=1))
        cluster.start()
        inside = cluster.links.inside(2)
        near = stack.enter_context(ClusterGateway(cluster))
        far = stack.enter_context(ClusterGateway(cluster, name="far", inside=inside))
        near.wait_until_ready()
        far.wait_until_ready()
        store = stack.enter_context(redis.from_url(near.app_url))
        doomed = stack.enter_context(workers(far.app_url + query, "far", inside))

        def blocked():
            return int(cluster.nodes[0].info("clients")["blocked_clients"])

        far.wait_until(lambda: blocked() == WORKERS)
        with frozen(far.process, doomed) if "frozen" in case else cluster.links.silenced("n2"):
            cluster.wait_until(lambda: not blocked(), "the links are dropped", limit_s=10)
            store.lpush("jobs", *range(JOBS))
            with workers(near.app_url, "near"):
                near.wait_until(lambda: store.llen("near") == JOBS)
            near.wait_until(lambda: not blocked())
        if query:
            far.wait_until(lambda: blocked() == WORKERS)
            store.lpush("jobs", *range(JOBS))
            far.wait_until(lambda: store.llen("far") == JOBS)


@pytest.mark.parametrize("silent", ["gateway", "follower", *long(["released gateway"])])
def test_a_job_passes_over_a_frozen_machine_whose_worker_keeps_waiting(tmp_path, silent):
    with contextlib.ExitStack() as stack:
        size = 3 if silent == "follower" else 1
        cluster = stack.enter_context(ProductionCluster(tmp_path, size=size))
        cluster.start()
        leader = cluster.wait_for_leader()
        if silent == "follower":
            machine = cluster.others(leader)[0]
            stopped = stack.enter_context(Wire(cluster.entry(machine)))
        else:
            source = (
                check_out(RELEASES["0.7.0"].commit, tmp_path / "old")
                if "released" in silent
                else None
            )
            machine = stack.enter_context(ClusterGateway(cluster, source=source))
            machine.wait_until_ready()
            stopped = stack.enter_context(Wire(machine.app_entry))
        healthy = stack.enter_context(Wire(cluster.entry(leader)))
        for count, worker in enumerate((stopped, healthy), 1):
            worker.send(b"BRPOP jobs 0\r\n")
            cluster.wait_until(
                lambda n=count: int(leader.info("clients")["blocked_clients"]) == n, "it waits"
            )
        with frozen(machine.process):
            # The jobs arrive before the leader would close any link.
            assert leader.call("BLPOP", "none", "1.4" if silent == "follower" else "2") is None
            leader.call("LPUSH", "jobs", "first", "second")
            assert healthy.read() == [b"jobs", b"first"]
            assert leader.call("LLEN", "jobs") == 1
        if silent != "follower":
            assert stopped.read() == [b"jobs", b"second"]


@pytest.mark.long
def test_a_living_gateway_keeps_its_links_through_a_pause_and_a_frozen_node(tmp_path):
    with ProductionCluster(tmp_path, size=1) as cluster:
        cluster.start()
        (node,) = cluster.nodes
        with Wire(cluster.entry("resume")) as worker:
            worker.send(b"BRPOP jobs 15\r\n")
            node.call("CLIENT", "PAUSE", 6000, "ALL")
            node.call("PING")
            with frozen(node.process):
                assert node.status(timeout_s=6) is None
            assert worker.read() is None
        assert "gateway_silent" not in node.log_text()
