"""One interface for the blocking and the asyncio client, so that a scenario can test both."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable
from typing import Any

from raftkv import AsyncClient, Client


class BlockingAsync:
    """Wraps an asynchronous object, and the objects that it returns, in a blocking interface."""

    def __init__(self, target: Any, runner: asyncio.Runner) -> None:
        self.target = target
        self._runner = runner

    def _wrap(self, value: Any) -> Any:
        if inspect.iscoroutine(value):
            value = self._runner.run(value)
        if inspect.isasyncgen(value):
            value = iter(self._runner.run(collect(value)))
        if type(value).__module__.startswith("raftkv.client._async"):
            return BlockingAsync(value, self._runner)
        return value

    def __len__(self) -> int:
        return len(self.target)

    def __getattr__(self, name: str) -> Any:
        found = getattr(self.target, name)
        if not callable(found):
            return self._wrap(found)

        def call(*arguments: Any, **options: Any) -> Any:
            given = {name: _bare(value) for name, value in options.items()}
            return self._wrap(found(*map(_bare, arguments), **given))

        return call


def _bare(value: Any) -> Any:
    return value.target if isinstance(value, BlockingAsync) else value


async def collect(source: Any) -> list[Any]:
    return [item async for item in source]


Opener = Callable[..., Any]


def open_sync(closers: list[Callable[[], object]]) -> Opener:
    def make(*arguments: Any, **options: Any) -> Any:
        client = Client(*arguments, **{"exactly_once": False, **options})
        closers.append(client.close)
        return client

    return make


def open_async(closers: list[Callable[[], object]], runner: asyncio.Runner) -> Opener:
    async def build(*arguments: Any, **options: Any) -> AsyncClient[Any]:
        return AsyncClient(*arguments, **{"exactly_once": False, **options})

    def make(*arguments: Any, **options: Any) -> Any:
        client = runner.run(build(*arguments, **options))
        closers.append(lambda: runner.run(client.close()))
        return BlockingAsync(client, runner)

    return make
