"""The nodes of the sweep are forked from a process that has imported everything."""

import pytest

from tests.support.cluster import fork_server


@pytest.fixture(scope="module", autouse=True)
def _nodes_from_a_fork_server():
    with fork_server.in_use():
        yield
