"""Planted bugs that make the nodes' revision histories differ."""

from __future__ import annotations

from typing import Any

from raftkv.kv.catalog.opcodes import Command
from raftkv.kv.snapshot.history import HistoryLoader
from raftkv.kv.snapshot.writer import HistoryMeta
from raftkv.kv.state.history.history import EXPIRE, History
from raftkv.replica.writes.history_compaction import HistoryCompaction
from tests.support.sim.planted.registry import patch_bug


def _begin_anew(_loader: Any, _meta: HistoryMeta, revision: int, _version: int) -> History:
    """Start a restored store with an empty history."""
    return History(revision)


def _compact_alone(bounds: Any, store: Any, _configuration: Any, _now_ms: int) -> Command | None:
    """Compact the leader's history locally, without a log entry."""
    history = store.history
    kept = bounds._limits.history_revisions
    if history.revision - history.compacted > kept + 20:
        history.compact(history.target(kept, bounds._limits.history_bytes_max))
    return None


_TAKE = HistoryLoader._add


def _deaths_as_removals(loader: Any, change: tuple[int, int, bytes], before: Any) -> None:
    """Load expirations from a snapshot as deletions."""
    revision, kind, key = change
    _TAKE(loader, (revision, kind - 1 if kind == EXPIRE else kind, key), before)


patch_bug("history lost", "a snapshot holds the history",
          HistoryLoader, finish=_begin_anew)  # fmt: skip
patch_bug("history alone", "only log entries compact the history",
          HistoryCompaction, _wanted=_compact_alone)  # fmt: skip
patch_bug("history blurred", "a snapshot records the kind of each change",
          HistoryLoader, _add=_deaths_as_removals)  # fmt: skip
