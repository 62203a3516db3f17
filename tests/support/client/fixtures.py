"""The `connect` fixture, which runs a test with the blocking and with the asyncio client."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from tests.support.client import drives


@pytest.fixture(params=["sync", "async"])
def connect(request: pytest.FixtureRequest) -> Iterator[Callable[..., Any]]:
    """Create a blocking or asyncio client that is closed after the test."""
    closers: list[Callable[[], object]] = []
    if request.param == "sync":
        yield drives.open_sync(closers)
        for close in closers:
            close()
    else:
        with asyncio.Runner() as runner:
            yield drives.open_async(closers, runner)
            for close in closers:
                close()
