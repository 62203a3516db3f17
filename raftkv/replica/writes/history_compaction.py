"""Proposes history compaction on the leader, so that all nodes drop the same revisions.

The leader compares its store's history with its own limits. If the history exceeds them by a
quarter, it proposes COMPACT up to the revision that satisfies them. It also proposes once at the
start of its term if the limits recorded in the store differ from its settings. Limits that were set
at run time override those of its config file. Near the capacity, the history makes way for data.
"""

from __future__ import annotations

from typing import Final

from raftkv.config.schema import Limits
from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.state.system.settings import HISTORY_BYTES, HISTORY_REVISIONS, limit_in_force
from raftkv.kv.store import KvStore
from raftkv.replica.writes.leader_proposals import LeaderProposal
from raftkv.types import Configuration

# Extra revisions allowed on top of that quarter, so that a small limit does not cause a compaction
# every few writes.
SLACK_REVISIONS: Final = 100


class HistoryCompaction(LeaderProposal):
    """Proposes COMPACT when the history exceeds its limits."""

    gap_ms = 20

    def __init__(self, limits: Limits) -> None:
        super().__init__()
        self._limits = limits

    def _wanted(
        self, store: KvStore, _configuration: Configuration, _now_ms: int
    ) -> Command | None:
        history = store.history
        revisions, size = self._limits.history_revisions, self._limits.history_bytes_max
        if settings := store.settings:
            revisions = limit_in_force(settings, HISTORY_REVISIONS, revisions)
            size = limit_in_force(settings, HISTORY_BYTES, size)
        allowed = size
        if capacity := store.dataset.capacity:
            allowed = min(size, max(capacity // 64, (capacity - store.dataset.used) // 2))
        outgrown = (
            history.revision - history.compacted > revisions + revisions // 4 + SLACK_REVISIONS
            or history.byte_count > allowed + allowed // 4
        )
        if not outgrown and (history.revisions_kept, history.bytes_kept) == (revisions, size):
            return None
        target = history.target(revisions, allowed) if outgrown else history.compacted
        return (int(Opcode.COMPACT), target, revisions, size)
