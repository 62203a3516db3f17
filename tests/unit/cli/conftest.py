from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
from click.testing import Result

from tests.support.cli.runner import Run, run_command
from tests.support.client.fake_cluster import FakeCluster


@pytest.fixture
def cluster() -> Iterator[FakeCluster]:
    with FakeCluster() as fake:
        yield fake


@pytest.fixture
def run(cluster: FakeCluster) -> Run:
    """Run a command line against the fake cluster, which it finds by RAFTKV_NODES."""

    def invoke(*arguments: str, stdin: Any = None) -> Result:
        environment = {"RAFTKV_NODES": ",".join(cluster.addresses)}
        return run_command(arguments, input=stdin, env=environment, prog_name="raftkv")

    return invoke
