"""Fixtures for tests on real nodes."""

import pytest

from tests.support.cluster import fork_server
from tests.support.cluster.processes import RealCluster


def shared_cluster(*overrides: str, started: bool = False, upgraded: bool = False):
    """Return a module fixture of three nodes; `upgraded` also waits for the newest version."""

    @pytest.fixture(scope="module")
    def fixture(tmp_path_factory):
        with RealCluster(tmp_path_factory.mktemp("cluster"), overrides=overrides) as cluster:
            if started or upgraded:
                cluster.start()
            if upgraded:
                cluster.wait_until_upgraded()
            yield cluster

    return fixture


@pytest.fixture(scope="module", autouse=True)
def forked_nodes():
    """Fork nodes from a process that has imported everything, so that they start quickly."""
    with fork_server.in_use():
        yield
