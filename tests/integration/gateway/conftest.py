"""The tests of a module share a cluster of one node, which the module redefines if it needs to."""

import pytest

from tests.support.cluster.processes import RealCluster


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with RealCluster(tmp_path_factory.mktemp("single"), size=1) as cluster:
        cluster.start_upgraded()
        yield cluster


@pytest.fixture
def node(cluster):
    """The cluster's node, running and without keys."""
    cluster.heal()
    node = cluster.wait_for_leader()
    node.call("FLUSHALL")
    return node
