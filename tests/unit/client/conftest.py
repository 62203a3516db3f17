from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.client.fake_cluster import FakeCluster
from tests.support.client.fixtures import connect as connect
from tests.support.client.paused_time import PausedTime


@pytest.fixture
def cluster() -> Iterator[FakeCluster]:
    with FakeCluster() as fake:
        yield fake


@pytest.fixture
def paused_time(monkeypatch: pytest.MonkeyPatch) -> PausedTime:
    clock = PausedTime()
    clock.install(monkeypatch)
    return clock
