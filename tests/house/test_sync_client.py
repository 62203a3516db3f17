"""The blocking client is what is made from the asyncio one, and nobody edits it by hand."""

from __future__ import annotations

import importlib.util

import pytest

from tests.support.programs import report_absence
from tests.tools.sync_client import BY_HAND, SOURCE, TARGET, converted, modules


@pytest.mark.slow
def test_the_blocking_client_is_the_asyncio_one_without_its_tasks() -> None:
    if importlib.util.find_spec("ruff") is None:
        report_absence("ruff")
    differing = [path.name for path, text in modules() if path.read_text("utf-8") != text]
    assert not differing, "run: python -m tests.tools.sync_client"


def test_the_sync_and_async_packages_have_the_same_modules() -> None:
    written = {path.name for path in SOURCE.glob("*.py")}
    assert written == {path.name for path in TARGET.glob("*.py")}
    assert written > BY_HAND


def test_the_conversion_removes_async_syntax() -> None:
    source = (
        "async def f(self: AsyncThing, g: Callable[[int], Awaitable[list[int]]]) -> int:\n"
        "    async with self as one:  # in a task\n"
        "        # sync: return 5\n"
        "        return await one.run()\n"
    )
    assert converted(source) == (
        "def f(self: Thing, g: Callable[[int], list[int]]) -> int:\n"
        "    with self as one:  # in a thread\n"
        "        return 5\n"
        "        return one.run()\n"
    )
