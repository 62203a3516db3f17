"""Polls a condition on the real clock, and returns its first true value.

A wait fails the test after `limit_s`. The default suits code in the test's own process; a test that
waits for other processes passes a longer limit. The pause grows with the time waited, so a short
wait ends promptly and a long one uses little processor time.
"""

import asyncio
import time

LIMIT_S = 10.0


def wait_until(condition, what="the condition", limit_s=LIMIT_S, *, details=str, pause_s=0.002):
    """Block until `condition` holds; `details` returns more text for a failure, such as logs."""
    start_s = time.monotonic()
    while not (result := condition()):
        time.sleep(max(pause_s, _next_pause_s(start_s, what, limit_s, details)))
    return result


async def until(condition, what="the condition", limit_s=LIMIT_S):
    """Run the event loop until `condition` holds."""
    start_s = time.monotonic()
    while not (result := condition()):
        await asyncio.sleep(_next_pause_s(start_s, what, limit_s, str))
    return result


def _next_pause_s(start_s, what, limit_s, details):
    waited_s = time.monotonic() - start_s
    assert waited_s < limit_s, f"not within {limit_s} s: {what}\n{details()}"
    return min(0.02, max(0.002, waited_s / 100))
