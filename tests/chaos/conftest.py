"""Forks nodes from a fork server, because the scripts restart them many times."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.cluster import fork_server


@pytest.fixture(scope="module", autouse=True)
def _nodes_from_a_fork_server() -> Iterator[None]:
    with fork_server.in_use():
        yield
