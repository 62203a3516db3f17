"""The nodes of the sweep are forked from a process that has imported everything."""

import pytest

from tests.integration import nursery


@pytest.fixture(scope="module", autouse=True)
def _nodes_from_a_nursery():
    with nursery.in_use():
        yield
