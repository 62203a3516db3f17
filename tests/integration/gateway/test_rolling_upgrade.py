"""An application behind a gateway stays exact through an upgrade from 0.7.0, and the way back."""

import concurrent.futures
import contextlib
import threading

import pytest

from raftkv.gateway import handover
from raftkv.kv.catalog.cluster_version import NEWEST, OLDEST_SERVED
from tests.support.cluster.gateways import ClusterGateway
from tests.support.cluster.processes import SMALL_LOG, RealCluster
from tests.support.cluster.wire import Wire
from tests.support.programs import require_release
from tests.support.repo import ROOT

pytestmark = [
    pytest.mark.long,  # test_release_pairings.py has each pairing
    pytest.mark.skipif(not handover.IS_SUPPORTED, reason="the handover is for Linux"),
]

STEP = "return redis.call('INCR', KEYS[1])"
WRITERS = {
    "plain": lambda wire, key: wire.call("INCR", key),
    "script": lambda wire, key: wire.call("EVAL", STEP, 1, key),
    "transaction": lambda wire, key: wire.pipeline([["MULTI"], ["INCR", key], ["EXEC"]])[-1][0],
}


class Counters:
    """Clients that never reconnect, and check every reply."""

    def __init__(self, gateway, stack):
        self._gateway, self._stop = gateway, threading.Event()
        self.counts = dict.fromkeys(WRITERS, 0)
        pool = stack.enter_context(concurrent.futures.ThreadPoolExecutor(len(WRITERS)))
        stack.callback(self._stop.set)
        self._clients = [pool.submit(self._count, key) for key in WRITERS]

    def _count(self, key):
        with Wire(self._gateway.address) as wire:
            while not self._stop.is_set():
                assert WRITERS[key](wire, key) == self.counts[key] + 1
                self.counts[key] += 1

    def wait_for_writes(self):
        before = dict(self.counts)

        def have_grown():
            for client in self._clients:
                assert not client.done() or client.result()
            return all(self.counts[key] > count + 50 for key, count in before.items())

        self._gateway.wait_until(have_grown)

    def end(self):
        self._stop.set()
        for client in self._clients:
            client.result()


@pytest.mark.parametrize("first", ["nodes", "gateway"])
def test_an_upgrade_under_load_loses_nothing_and_can_be_undone_until_the_switch(tmp_path, first):
    old, installed = require_release("0.7.0", tmp_path / "old"), tmp_path / "installed"
    installed.symlink_to(old)
    with (
        RealCluster(tmp_path / "cluster", overrides=SMALL_LOG) as cluster,
        contextlib.ExitStack() as stack,
    ):
        for node in cluster.nodes:
            node.environment = {"PYTHONPATH": str(old)}
        cluster.start()
        leader, rules = cluster.wait_for_leader(), ("gateway", "on", "nopass", "+raft")
        cluster.wait_until(lambda: leader.call("ACL", "SETUSER", *rules) == b"OK", "the user")
        gateway = stack.enter_context(ClusterGateway(cluster, source=installed))
        gateway.wait_until_ready()
        counters = Counters(gateway, stack)
        counters.wait_for_writes()

        def run_gateway(tree):
            installed.unlink()
            installed.symlink_to(tree)
            gateway.restart()
            counters.wait_for_writes()

        def run_nodes(tree, nodes):
            """Install a release on each node in turn. The node leads, and is then killed."""
            for node in nodes:
                assert node.stop() == 0
                node.environment = {"PYTHONPATH": str(tree)}
                node.start()
                cluster.wait_until_caught_up(node)
                cluster.make_leader(node)
                counters.wait_for_writes()
                node.kill()
                counters.wait_for_writes()
                node.start()
                cluster.wait_until_caught_up(node)

        def versions():
            return {node.status()["level"] for node in cluster.nodes}

        if first == "gateway":
            run_gateway(ROOT)
        run_nodes(ROOT, cluster.nodes[:2])
        assert versions() == {OLDEST_SERVED}
        run_nodes(old, cluster.nodes[:2])
        if first == "gateway":
            run_gateway(old)
            run_gateway(ROOT)
        run_nodes(ROOT, cluster.nodes)
        cluster.wait_until(lambda: versions() == {NEWEST}, "the switch")
        counters.wait_for_writes()
        if first == "nodes":
            run_gateway(ROOT)
        counters.end()
        cluster.wait_until_converged()
        stored = cluster.wait_for_leader().call("MGET", *WRITERS)
        assert [*map(int, stored)] == [*counters.counts.values()]
