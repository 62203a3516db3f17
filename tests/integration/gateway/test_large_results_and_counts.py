"""Large results, settings and counts of subscribers through a failover, also with release 0.7.0."""

import contextlib

import pytest

from tests.support.cases import long
from tests.support.cluster.gateways import ClusterGateway
from tests.support.cluster.one_url import user_commands
from tests.support.cluster.processes import RealCluster
from tests.support.cluster.wire import Wire, encode
from tests.support.programs import require_release

pytestmark = pytest.mark.slow

SETTINGS = ("timing.election_timeout_ms=[1000, 1500]", "notifications.durable_pubsub=true")
# The sockets do not hold so much for a gateway that is stopped.
JOBS = [b"j" * 1_200_000] * 8


@contextlib.contextmanager
def cluster_of(tmp_path, old):
    """Yield a cluster that n1 leads, and the source of the gateway. Those in `old` run 0.7.0."""
    source = require_release("0.7.0", tmp_path / "source") if old else None
    with RealCluster(tmp_path / "cluster", overrides=SETTINGS) as cluster:
        for node in cluster.nodes:
            if node.id in old:
                node.environment = {"PYTHONPATH": str(source)}
        cluster.start()
        cluster.make_leader(leader := cluster["n1"])
        for line in user_commands():
            cluster.wait_until(lambda line=line: leader.call(*line.split()) == b"OK", line)
        cluster.wait_until(lambda: b"yes" in leader.call("CONFIG", "GET", "durable-pubsub"), "it")
        yield cluster, source if "gateway" in old else None


@pytest.mark.parametrize("old", ["", *long(["gateway", "n1", "n2 n3"])])
def test_jobs_settings_and_counts_survive_the_leader(tmp_path, old):
    with cluster_of(tmp_path, old) as (cluster, source), contextlib.ExitStack() as stack:
        leader = cluster["n1"]
        gateway = stack.enter_context(ClusterGateway(cluster, source=source))
        gateway.wait_until_ready()
        worker, shared, subscriber, asker = (
            stack.enter_context(Wire(gateway.address, timeout_s=60)) for _ in range(4)
        )
        assert shared.call("CONFIG", "SET", "notify-keyspace-events", "Ex") == b"OK"
        assert subscriber.call("SUBSCRIBE", "lock")[2] == 1
        for job in JOBS:
            leader.call("RPUSH", "prepared", job)
        worker.send(encode("BLMPOP", 0, 1, "jobs", "LEFT", "COUNT", len(JOBS)))
        gateway.wait_until(lambda: int(leader.info("clients")["blocked_clients"]))
        gateway.pause()
        leader.call("RENAME", "prepared", "jobs")
        gateway.wait_until(lambda: not leader.call("EXISTS", "jobs"))
        leader.kill()
        gateway.resume()

        assert asker.call("PUBSUB", "NUMSUB", "lock") == [b"lock", 1]
        assert worker.read() == [b"jobs", JOBS]
        assert shared.call("CONFIG", "GET", "notify-keyspace-events")[1] == b"xE"
        assert (asker.call("PUBLISH", "lock", "m"), subscriber.read()[2]) == (1, b"m")


@pytest.mark.long
@pytest.mark.parametrize("old", ["n1", "n2"])
def test_a_follower_and_a_leader_of_different_releases_deliver_a_long_reply(tmp_path, old):
    with cluster_of(tmp_path, old) as (cluster, _), Wire(cluster["n2"].client) as wire:
        assert wire.call("RAFT", "ROUTING", "proxy") == b"OK"
        for job in JOBS * 2:
            wire.call("RPUSH", "jobs", job)
        assert wire.call("LPOP", "jobs", 100) == JOBS * 2
