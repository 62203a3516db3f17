"""When old revisions go: the leader proposes it, so that all nodes drop the same.

A leader compares the history of its store with its own settings. Where it has outgrown
them by a quarter, it proposes COMPACT up to the revision that keeps them; and once at the
beginning of its term, where the bounds that the store knows are not those of its settings.

Owner: replica.replica. Tests: tests/unit/replica/writes/test_history_compaction.py, tests/sim.
"""

from __future__ import annotations

from raftkv.config.schema import Limits
from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.store import KvStore
from raftkv.replica.writes.leader_proposals import LeaderProposal
from raftkv.types import Configuration

# Revisions which a history may have beyond its bound and a quarter, so that a small
# bound does not compact for every few writes.
SLACK_REVISIONS = 100


class HistoryBounds(LeaderProposal):
    """Proposes compactions."""

    gap_ms = 20

    def __init__(self, limits: Limits) -> None:
        super().__init__()
        self._limits = limits

    def _wanted(
        self, store: KvStore, _configuration: Configuration, _now_ms: int
    ) -> Command | None:
        history = store.history
        revisions, size = self._limits.history_revisions, self._limits.history_bytes_max
        outgrown = (
            history.revision - history.compacted > revisions + revisions // 4 + SLACK_REVISIONS
            or history.byte_count > size + size // 4
        )
        if not outgrown and (history.revisions_kept, history.bytes_kept) == (revisions, size):
            return None
        target = history.target(revisions, size) if outgrown else history.compacted
        return (int(Opcode.COMPACT), target, revisions, size)
