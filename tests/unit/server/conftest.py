"""A leader with the default settings, and one connection to it."""

import pytest

from tests.support.server.harness import Node


@pytest.fixture
def node():
    return Node()


@pytest.fixture
def client(node):
    return node.client()
