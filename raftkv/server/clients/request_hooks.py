"""Hooks that see a client's requests between parsing and execution.

A connection normally has none. CLIENT PAUSE, MONITOR, RAFT TOP, SELECT and CLIENT TRACKING each
install one.
"""

from __future__ import annotations

import enum
from collections.abc import Callable

from raftkv.resp.parser import Request

# Receives complete requests and returns those that may proceed.
RequestHook = Callable[[list[Request]], list[Request]]


class HookOrder(enum.IntEnum):
    """Order of the request hooks; later hooks do not see requests that an earlier one delays."""

    PAUSE = 0
    MONITOR = 1
    ACTIVITY = 2
    DATABASE = 3
    TRACKING = 4


# A connection's hooks, in the order of execution. Never modified: a running hook may replace them.
Hooks = dict[HookOrder, RequestHook]


def with_hook(hooks: Hooks | None, place: HookOrder, hook: RequestHook | None) -> Hooks | None:
    """Return the hooks with one added, or removed if `hook` is None; None if there are none."""
    wanted = {**(hooks or {}), place: hook}
    return {at: one for at in sorted(wanted) if (one := wanted[at]) is not None} or None
