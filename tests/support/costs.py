"""Compares the cost of two pieces of work on a machine whose speed varies."""

from __future__ import annotations

import gc
import time
from collections.abc import Callable

# The comparison ends once this many rounds agree.
ROUNDS_TO_WIN = 5


def seconds(work: Callable[[], object]) -> float:
    """Measure this thread's CPU time with garbage collection off, as on a node."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        began = time.thread_time()
        work()
        return time.thread_time() - began
    finally:
        if was_enabled:
            gc.enable()


def assert_cheaper(work: Callable[[], object], factor: float, other: Callable[[], object]) -> None:
    """Fail unless `work` costs less than `factor` times `other` in most rounds.

    The two alternate, so a slow moment affects both or spoils only one round.
    """
    within: list[float] = []
    beyond: list[float] = []
    while len(within) < ROUNDS_TO_WIN:
        ratio = seconds(work) / seconds(other)
        (within if ratio < factor else beyond).append(ratio)
        assert len(beyond) < ROUNDS_TO_WIN, f"{beyond} times the cost, {factor} allowed"
