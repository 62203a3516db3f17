"""One cluster for each module, which every test gets back empty and without a move."""

import pytest

from tests.support.cluster.fixtures import shared_cluster
from tests.support.cluster.moves import Commands, Redis, forget_move

nodes = shared_cluster(upgraded=True)


@pytest.fixture
def cluster(nodes):
    nodes.heal()
    forget_move(nodes.wait_for_leader().client)
    return nodes


@pytest.fixture
def redis(tmp_path):
    with Redis(tmp_path) as server:
        yield server


@pytest.fixture
def commands(cluster, tmp_path):
    return Commands(cluster, tmp_path)
