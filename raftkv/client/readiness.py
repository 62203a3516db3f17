"""Waits for one socket, with what the platform or gevent provides at the time of the call."""

from __future__ import annotations

import select

from raftkv.system.threads import for_this_thread


def is_ready(descriptor: int, seconds: float, *, reads: bool = True, writes: bool = False) -> bool:
    """Wait until a socket can be read or written, or has failed; return False on timeout."""
    seconds = max(0.0, seconds)
    if not hasattr(select, "poll"):  # Windows
        one, wait = [descriptor], for_this_thread(select, "select")
        return any(wait(one if reads else [], one if writes else [], one, seconds))
    watched = for_this_thread(select, "poll")()
    watched.register(descriptor, select.POLLIN * reads | select.POLLOUT * writes)
    return bool(watched.poll(seconds * 1000))
