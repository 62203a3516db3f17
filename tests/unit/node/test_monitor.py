"""Work that holds the loop shows as its lag."""

import asyncio
import time

import pytest

from raftkv.node.monitor import LAG_INTERVAL_S, LoopLag


@pytest.mark.asyncio
async def test_a_blocked_event_loop_reports_its_lag_and_is_measured_again():
    delays = asyncio.Queue()
    lag = LoopLag(delays.put_nowait)
    lag.start()
    asyncio.get_running_loop().call_soon(time.sleep, 2 * LAG_INTERVAL_S)
    async with asyncio.timeout(30):
        assert await delays.get() >= LAG_INTERVAL_S
        assert await delays.get() >= 0
    lag.stop()
