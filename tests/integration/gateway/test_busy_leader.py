"""The gateway's deadline, while its leader is in the middle of a long command."""

import pytest

from tests.support.cases import long
from tests.support.cluster.gateways import ClusterGateway
from tests.support.cluster.processes import PATIENT
from tests.support.cluster.production import ProductionCluster
from tests.support.cluster.wire import Wire, encode

pytestmark = pytest.mark.slow

INTERSECTIONS = [("MULTI",), *[("SINTERCARD", 2, "a", "b")] * 30_000, ("SET", "done", 1)]


@pytest.fixture(scope="module", params=[1, *long([3])])
def cluster(tmp_path_factory, request):
    directory = tmp_path_factory.mktemp("busy")
    with ProductionCluster(directory, size=request.param, overrides=PATIENT) as cluster:
        cluster.start_upgraded()
        yield cluster


def keep_busy(cluster, node, wire, limit_s, *request):
    """Send a request that runs until the limit on a command stops it."""
    assert node.call("CONFIG", "SET", "command-timeout-ms", 1000 * limit_s) == b"OK"
    reports = node.log_text().count(" long_command ")
    wire.send(encode(*request))
    cluster.wait_until(lambda: node.log_text().count(" long_command ") > reports, "the report")


def test_clients_outwait_a_transaction_that_the_time_limit_stops(cluster, node):
    # The longer limit also ends the gateway's control connection, as the default does.
    limit_s = 5 if len(cluster.nodes) == 1 else 20
    for key in ("a", "b"):
        node.call("SADD", key, *range(10_000 * limit_s))
    with ClusterGateway(cluster, "--deadline", 2) as gateway:
        gateway.wait_until_ready()
        with (
            Wire(gateway.app_entry, timeout_s=300) as culprit,
            Wire(gateway.app_entry, timeout_s=300) as earlier,
        ):
            culprit.pipeline(INTERSECTIONS)
            keep_busy(cluster, node, culprit, limit_s, "EXEC")
            earlier.send(encode("INCR", "count"))
            with Wire(gateway.app_entry, timeout_s=300) as later:
                assert earlier.read() == 1
                assert "timing.command_timeout_ms" in str(culprit.read())
                assert later.call("EXISTS", "done") == 0


@pytest.mark.parametrize("fault", ["pause", *long(["kill"])])
def test_the_deadline_runs_once_a_busy_leader_has_failed(cluster, node, fault):
    with ClusterGateway(cluster, "--deadline", 2) as gateway:
        gateway.wait_until_ready()
        with Wire(gateway.app_entry) as culprit:
            keep_busy(cluster, node, culprit, 90, "EVAL", "while true do end", 0)
            with Wire(gateway.address, timeout_s=60) as later:
                later.send(encode("PING"))
                gateway.wait_until(lambda: gateway.has_logged(".* is busy"))
                for one in cluster.nodes:
                    getattr(one, fault)()
                assert str(later.read()).startswith("CLUSTERDOWN no leader")
    for one in cluster.nodes:
        one.kill()
