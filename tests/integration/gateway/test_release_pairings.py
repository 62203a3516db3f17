"""Resuming gateways and nodes of 0.7.0 and of this tree in every pairing, and older ones."""

import contextlib
import signal

import pytest
import redis
from redis.cache import CacheConfig

from raftkv.gateway import handover
from tests.support.cluster.gateways import ClusterGateway
from tests.support.cluster.one_url import user_commands
from tests.support.cluster.processes import RealCluster
from tests.support.cluster.production import ProductionCluster
from tests.support.cluster.wire import Wire, call, encode
from tests.support.programs import require_release
from tests.support.repo import ROOT

pytestmark = pytest.mark.slow

STEADY = ("timing.election_timeout_ms=[1000, 1500]",)
# Which nodes run the earlier release. The first leads until it is killed.
OLD_NODES = {"old": "n1 n2 n3", "new": "", "old to new": "n1", "new to old": "n2 n3"}


class Application:
    """The clients behind one gateway. Those on a `Wire` never reconnect."""

    def __init__(self, gateway, stack):
        self._gateway, self._stack, self._name = gateway, stack, gateway.id
        gateway.wait_until_ready()
        self._default = stack.enter_context(redis.from_url(gateway.app_url))
        self._caching = stack.enter_context(
            redis.from_url(gateway.app_url, protocol=3, cache_config=CacheConfig())
        )
        self._writer, self._worker, self._subscriber = (self._connect() for _ in range(3))
        assert self._subscriber.call("SUBSCRIBE", self._name)[2] == 1
        self._worker.send(encode("BRPOP", f"jobs:{self._name}", 0))
        self._count = 0

    def _connect(self):
        wire = self._stack.enter_context(Wire(self._gateway.address))
        assert wire.call("AUTH", "app", "APP_PASSWORD") == b"OK"
        return wire

    def check(self):
        name = self._name
        self._count += 2
        assert self._writer.call("INCR", name) == self._count - 1
        assert self._default.incr(name) == self._count
        self._gateway.wait_until(lambda: int(self._caching.get(name)) == self._count)
        self._default.publish(name, self._count)
        assert self._subscriber.read()[2] == b"%d" % self._count

    def check_worker(self):
        self._default.lpush(f"jobs:{self._name}", "job")
        assert self._worker.read()[1] == b"job"


@pytest.mark.long_except("old to new")
@pytest.mark.parametrize("nodes", OLD_NODES)
def test_both_gateways_serve_their_clients_through_a_failover(tmp_path, nodes):
    source = require_release("0.7.0", tmp_path / "source")
    with (
        RealCluster(tmp_path / "cluster", overrides=STEADY) as cluster,
        contextlib.ExitStack() as stack,
    ):
        for node in cluster.nodes:
            if node.id in OLD_NODES[nodes]:
                node.environment = {"PYTHONPATH": str(source)}
                node.overrides = ("notifications.durable_pubsub=true",)
        cluster.start()
        leader = cluster["n1"]
        cluster.make_leader(leader)
        for line in user_commands():
            cluster.wait_until(lambda line=line: leader.call(*line.split()) == b"OK", line)
        cluster.wait_until(lambda: b"yes" in leader.call("CONFIG", "GET", "durable-pubsub"), "it")
        gateways = [
            stack.enter_context(ClusterGateway(cluster, name=name, source=tree))
            for name, tree in (("old", source), ("new", None))
        ]
        old, new = (Application(gateway, stack) for gateway in gateways)
        old.check()
        new.check()
        leader.kill()
        for application in (old, new):
            application.check()
            application.check_worker()


@pytest.mark.skipif(not handover.IS_SUPPORTED, reason="systemd is for Linux")
def test_with_tls_0_7_0_and_this_gateway_hand_their_clients_over_to_each_other(tmp_path):
    old, installed = require_release("0.7.0", tmp_path / "old"), tmp_path / "installed"
    installed.symlink_to(old)
    with (
        ProductionCluster(tmp_path, size=1) as cluster,
        contextlib.ExitStack() as stack,
    ):
        cluster.start_upgraded()
        gateway = stack.enter_context(ClusterGateway(cluster, source=installed))
        application = Application(gateway, stack)
        application.check()
        for tree in (ROOT, old):
            installed.unlink()
            installed.symlink_to(tree)
            gateway.restart()
            application.check()
            assert gateway.has_logged("taking over [3-9] clients")
            assert b"trunk=1" in cluster.nodes[0].call("CLIENT", "LIST")
        application.check_worker()


@pytest.mark.long_except("gateway")
@pytest.mark.parametrize("older", ["gateway", "node"])
def test_administration_works_beside_release_0_7_0(tmp_path, older):
    source = require_release("0.7.0", tmp_path / "source")
    with RealCluster(tmp_path / "cluster", size=1) as cluster:
        (node,) = cluster.nodes
        if older == "node":
            node.environment = {"PYTHONPATH": str(source)}
        cluster.start()
        cluster.wait_for_leader().call("ACL", "SETUSER", "gateway", "on", "nopass", "+raft")
        with ClusterGateway(cluster, source=source if older == "gateway" else None) as gateway:
            gateway.wait_until_ready()
            with Wire(gateway.address) as wire:
                requests = ["CONFIG SET tcp-keepalive 20", "ACL SETUSER other", "INCR n"]
                assert wire.pipeline([one.split() for one in requests]) == [b"OK", b"OK", 1]
                node.kill()
                node.start()
                if older == "gateway":
                    assert wire.call("INCR", "n") == 2
                else:
                    assert wire.read_to_end() == b""
            assert "Traceback" not in gateway.log.read_text()


@contextlib.contextmanager
def one_node(tmp_path, source):
    with RealCluster(tmp_path / "cluster", size=1) as cluster:
        cluster.nodes[0].environment = {"PYTHONPATH": str(source)}
        cluster.start()
        leader, rules = cluster.wait_for_leader(), ("gateway", "on", "nopass", "+raft")
        cluster.wait_until(lambda: leader.call("ACL", "SETUSER", *rules) == b"OK", "the user")
        yield cluster


@pytest.mark.long_except("0.6.0")
@pytest.mark.parametrize("release", ["0.4.0", "0.5.0", "0.6.0"])
def test_an_older_gateway_tells_its_clients_to_upgrade_it(tmp_path, release):
    source = require_release(release, tmp_path / "source")
    with one_node(tmp_path, ROOT) as cluster, ClusterGateway(cluster, source=source) as gateway:
        gateway.wait_until(lambda: gateway.has_logged("the leader is"))
        assert "upgrade it to 0.7.0" in str(call(gateway.address, "INCR", "n"))
        assert cluster.nodes[0].call("GET", "n") is None


@pytest.mark.long_except("0.6.0")
@pytest.mark.parametrize("release", ["0.3.0", "0.4.0", "0.5.0", "0.6.0"])
def test_before_older_nodes_the_gateway_tells_its_clients_to_upgrade_them(tmp_path, release):
    source = require_release(release, tmp_path / "source")
    with one_node(tmp_path, source) as cluster, ClusterGateway(cluster) as gateway:
        gateway.wait_until_unready("upgrade", "upgrade every node to 0.7.0")
        assert "upgrade every node to 0.7.0" in str(call(gateway.address, "INCR", "n"))
        assert cluster.nodes[0].call("GET", "n") is None


@pytest.mark.long
@pytest.mark.parametrize("running", ["0.6.0", "today"])
def test_a_gateway_keeps_its_clients_if_its_successor_could_not_serve_them(tmp_path, running):
    trees = [require_release("0.6.0", tmp_path / "source"), ROOT]
    first, second = trees if running == "0.6.0" else reversed(trees)
    (installed := tmp_path / "installed").symlink_to(first)
    with one_node(tmp_path, first) as cluster, ClusterGateway(cluster, source=installed) as gateway:
        gateway.wait_until_ready()
        with Wire(gateway.address) as wire:
            installed.unlink()
            installed.symlink_to(second)
            gateway.signal(signal.SIGUSR2)
            gateway.wait_until(lambda: gateway.has_logged("not restarting.*too old.*0.7.0"))
            assert wire.call("INCR", "n") == 1
