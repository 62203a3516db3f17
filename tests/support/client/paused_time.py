"""A clock that advances only while a client sleeps, for tests in which every node replies.

On the real clock, the last attempt before a deadline may have too little time for its reply, and
the call then fails with a different error than the earlier attempts.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import Any

import pytest

from raftkv.client._async.pool import AsyncPool
from raftkv.client._sync.pool import Pool
from raftkv.client.retry_policy import Exchange

WAIT_S = 20.0


class PausedTime:
    """A clock that stands still except while a client sleeps."""

    def __init__(self) -> None:
        self._now_s = time.monotonic()

    def monotonic(self) -> float:
        return self._now_s

    def install(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """Install this clock in both clients, so that no reply times out."""
        monkeypatch.setattr("raftkv.client.retry_policy.CONNECT_S_MAX", WAIT_S)
        for shell, sleep in (("_sync", self._sleep), ("_async", self._sleep_async)):
            monkeypatch.setattr(f"raftkv.client.{shell}.client.time", self)
            monkeypatch.setattr(f"raftkv.client.{shell}.client.sleep", sleep)
            monkeypatch.setattr(f"raftkv.client.{shell}.pool.sleep", sleep)
        for pool in (Pool, AsyncPool):
            monkeypatch.setattr(pool, "_perform", _patient(pool._perform))

    def _sleep(self, seconds: float) -> None:
        self._now_s += seconds
        time.sleep(seconds)

    async def _sleep_async(self, seconds: float) -> None:
        self._now_s += seconds
        await asyncio.sleep(seconds)


def _patient(perform: Callable[..., Any]) -> Callable[..., Any]:
    def perform_patiently(pool: object, effect: object, *rest: object) -> Any:
        if isinstance(effect, Exchange):
            effect = effect._replace(reply_s_max=WAIT_S, connect_s_max=WAIT_S)
        return perform(pool, effect, *rest)

    return perform_patiently
