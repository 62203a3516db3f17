from __future__ import annotations

import socket
from collections.abc import Iterator
from typing import Any

import pytest
from click.testing import Result

from raftkv.system.resolver import HOST_CACHE
from tests.support.cli.runner import Run, run_command
from tests.support.client.fake_cluster import FakeCluster


@pytest.fixture(autouse=True)
def _only_localhost_resolves(monkeypatch: pytest.MonkeyPatch) -> None:
    def resolve(host: str, *arguments: Any, **options: Any) -> Any:
        if host != "localhost":
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return socket.getaddrinfo("127.0.0.1", *arguments, **options)

    monkeypatch.setattr(HOST_CACHE, "resolve", resolve)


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
