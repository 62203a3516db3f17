"""Asynchronous tests leave nothing behind that makes a later test fail."""

import asyncio
import gc

import pytest


@pytest.mark.asyncio
async def test_a_marked_test_has_a_loop():
    assert asyncio.get_running_loop().is_running()


def test_no_open_loop_is_lost_when_the_next_test_runs_its_own(recwarn):
    asyncio.run(asyncio.sleep(0))
    gc.collect()
    assert [one for one in recwarn if "event loop" in str(one.message)] == []
