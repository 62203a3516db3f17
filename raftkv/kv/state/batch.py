"""Scratch state of the batch that is being executed."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from raftkv.kv.state.memory.entry_memory import EntryUsage


class BatchState:
    """Temporary state of one batch; it is reset for each, so snapshots need not include it.

    Attributes:
        random_state: State of the random generator for writes, seeded by the leader.
        copied_bytes: Bytes copied into results by this batch, or by these pipelined reads.
        revision_before: The store's revision when the batch began.
        expired: Keys removed by expiry.
        usage: Large values that the batch has written and returned.
        passes_fence: The running transaction is that of a live move's mover.
        run_script: Takes the keyspace and a script command, and runs it. Set only in a dry run.
        script_effects: In a dry run, the writes of the current command's scripts so far.
    """

    __slots__ = (
        "copied_bytes",
        "expired",
        "passes_fence",
        "random_state",
        "revision_before",
        "run_script",
        "script_effects",
        "usage",
    )

    def __init__(self) -> None:
        self.random_state = 0
        self.copied_bytes = 0
        self.revision_before = 0
        self.expired: list[bytes] = []
        self.usage = EntryUsage()
        self.passes_fence = False
        self.run_script: Callable[[Any, tuple[Any, ...]], object] | None = None
        self.script_effects: list[tuple[Any, ...]] = []
