"""Resuming gateways and nodes of earlier releases and of this tree, in every pairing."""

import contextlib
import re

import pytest
import redis
from redis.cache import CacheConfig

from raftkv.deploy.cluster_files import RoleCounts
from raftkv.gateway import handover
from tests.support.cluster.gateways import ClusterGateway
from tests.support.cluster.one_url import PAGE
from tests.support.cluster.processes import RealCluster
from tests.support.cluster.production import ProductionCluster
from tests.support.cluster.wire import Wire, encode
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
        self._writer, self._worker = self._connect(), self._connect()
        self._subscriber = self._subscribe()
        self._worker.send(encode("BRPOP", f"jobs:{self._name}", 0))
        self._count = 0

    def _connect(self):
        wire = self._stack.enter_context(Wire(self._gateway.address))
        assert wire.call("AUTH", "app", "APP_PASSWORD") == b"OK"
        return wire

    def _subscribe(self):
        wire = self._connect()
        assert wire.call("SUBSCRIBE", self._name)[2] == 1
        return wire

    def _cached(self, may_close):
        with contextlib.suppress(*[redis.ConnectionError] * may_close):
            return int(self._caching.get(self._name))

    def check(self, *, are_pushes_cut=False):
        name = self._name
        self._count += 2
        assert self._writer.call("INCR", name) == self._count - 1
        assert self._default.incr(name) == self._count
        self._gateway.wait_until(lambda: self._cached(are_pushes_cut) == self._count)
        if are_pushes_cut:
            assert self._subscriber.read_to_end() == b""
            self._subscriber = self._subscribe()
        self._default.publish(name, self._count)
        assert self._subscriber.read()[2] == b"%d" % self._count

    def check_worker(self):
        self._default.lpush(f"jobs:{self._name}", "job")
        assert self._worker.read()[1] == b"job"


@pytest.mark.long_except("0.6.0-old", "0.6.0-new")
@pytest.mark.parametrize("nodes", OLD_NODES)
@pytest.mark.parametrize("release", ["0.4.0", "0.5.0", "0.6.0"])
def test_both_gateways_serve_their_clients_through_a_failover(tmp_path, release, nodes):
    source, has_pushes = require_release(release, tmp_path / "source"), release != "0.4.0"
    is_durable = has_pushes or nodes == "new"
    with (
        RealCluster(tmp_path / "cluster", overrides=STEADY) as cluster,
        contextlib.ExitStack() as stack,
    ):
        for node in cluster.nodes:
            if node.id in OLD_NODES[nodes]:
                node.environment = {"PYTHONPATH": str(source)}
                if has_pushes:
                    node.overrides = ("notifications.durable_pubsub=true",)
        cluster.start()
        leader = cluster["n1"]
        cluster.make_leader(leader)
        for line in re.findall(r"^ACL SETUSER .*", PAGE.read_text(), re.MULTILINE):
            cluster.wait_until(lambda line=line: leader.call(*line.split()) == b"OK", line)
        if is_durable:
            cluster.wait_until(
                lambda: b"yes" in leader.call("CONFIG", "GET", "durable-pubsub"), "the setting"
            )
        gateways = [
            stack.enter_context(ClusterGateway(cluster, name=name, source=tree))
            for name, tree in (("old", source), ("new", None))
        ]
        old, new = (Application(gateway, stack) for gateway in gateways)
        old.check()
        new.check()
        leader.kill()
        new.check(are_pushes_cut=not is_durable)
        old.check(are_pushes_cut=not has_pushes)
        for application in (old, new):
            application.check()
            application.check_worker()


@pytest.mark.skipif(not handover.IS_SUPPORTED, reason="systemd is for Linux")
def test_a_gateway_of_0_6_0_and_this_one_hand_their_clients_over_to_each_other(tmp_path):
    old, installed = require_release("0.6.0", tmp_path / "old"), tmp_path / "installed"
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
            assert (b"trunk=1" in cluster.nodes[0].call("CLIENT", "LIST")) == (tree == ROOT)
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


@pytest.mark.long  # the node decides what is a write, as the default tests of `batching` show
def test_a_gateway_older_than_json_does_not_repeat_a_json_write(tmp_path):
    source = require_release("0.5.0", tmp_path / "source")
    with RealCluster(tmp_path / "cluster", overrides=STEADY) as cluster:
        cluster.start_upgraded()
        leader = cluster.wait_until_settled()
        for line in re.findall(r"^ACL SETUSER .*", PAGE.read_text(), re.MULTILINE):
            assert leader.call(*line.split()) == b"OK"
        with ClusterGateway(cluster, source=source) as gateway:
            gateway.wait_until_ready()
            with Wire(gateway.address) as wire:
                assert wire.call("JSON.SET", "k", "$", '{"n":0,"a":[]}') == b"OK"
                # The followers get the entry only once the leader can no longer reply.
                index = cluster.wait_until_converged()["last_index"]
                for node in cluster.others(leader):
                    node.pause()
                wire.send(b"JSON.NUMINCRBY k $.n 1\r\nJSON.ARRAPPEND k $.a 7\r\n")
                cluster.wait_until(lambda: leader.status()["last_index"] > index, "the entry")
                leader.kill()
                for node in cluster.others(leader):
                    node.resume()
                assert [wire.read(), wire.read()] == [b"[1]", [1]]
                assert wire.call("JSON.GET", "k") == b'{"n":1,"a":[7]}'


@pytest.mark.long
@pytest.mark.parametrize("release", ["0.4.0", "0.5.0"])
def test_an_older_gateway_resumes_searches_and_a_long_drop(tmp_path, release):
    source, count = require_release(release, tmp_path / "source"), 20_000
    create, drop = b"FT.CREATE i PREFIX 1 d: SCHEMA t TAG\r\n", b"FT.DROPINDEX i DD\r\n"
    search = b"FT.SEARCH i * LIMIT 0 0\r\n"
    roles, overrides = RoleCounts(witnesses=1), (*STEADY, "writes.on_follower=proxy")
    with RealCluster(tmp_path / "cluster", size=4, roles=roles, overrides=overrides) as cluster:
        cluster.start_upgraded()
        leader = cluster.wait_until_settled()
        for line in re.findall(r"^ACL SETUSER .*", PAGE.read_text(), re.MULTILINE):
            assert leader.call(*line.split()) == b"OK"
        with ClusterGateway(cluster, source=source) as gateway:
            gateway.wait_until_ready()
            with Wire(gateway.address) as wire, Wire(gateway.address) as reader:
                assert wire.call("AUTH", "app", "APP_PASSWORD") == b"OK"
                assert (
                    reader.call("FT.CREATE", "j", "PREFIX", 1, "e:", "SCHEMA", "t", "TAG") == b"OK"
                )
                for first in range(0, count, 1000):
                    wire.send(b"".join(b"HSET d:%d t a\r\n" % (first + n) for n in range(1000)))
                    assert sum(wire.read() for _ in range(1000)) == 1000
                wire.send(create + drop + create + search + b"HSET d:1 t a\r\n" + search)
                cluster.wait_until(lambda: leader.call("DBSIZE") < count, "the first deletions")
                assert leader.call("DBSIZE") > 1
                leader.pause()
                reader.send(b"FT.SEARCH j *\r\n")
                leader.kill()
                assert reader.read() == [0]
                cluster.wait_until(lambda: reader.call("DBSIZE") <= 1, "the last deletions")
                assert [wire.read() for _ in range(6)] == [b"OK", b"OK", b"OK", [0], 1, [1]]
        with Wire(cluster["n4"].client) as witness:
            witness.send(drop + create + search)
            assert [witness.read() for _ in range(3)] == [b"OK", b"OK", [0]]
