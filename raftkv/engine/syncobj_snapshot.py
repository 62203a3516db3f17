"""Installs a newer snapshot, and compacts the log that a snapshot covers.

The letters are the findings in docs/internals/engine.md.

* SN: Installing a snapshot never moves the state backwards. It is acknowledged with its own index,
  even if the log keeps a tail.
* N2: A log that contains the snapshot's last entry keeps its tail.
* D: The library's dump files are never written or loaded. The replica reports a snapshot only once
  it is verified and durable.
"""

from __future__ import annotations

from typing import NoReturn

from raftkv.engine.messages import AppendReply
from raftkv.engine.syncobj_apply import ApplyOverrides
from raftkv.engine.syncobj_state import SafetyViolationError
from raftkv.types import Index, NodeId, SnapshotMeta


class SnapshotOverrides(ApplyOverrides):
    """Updates the log when a snapshot is durable. This final subclass is the complete engine."""

    def on_snapshot_taken(self, keep_from: Index) -> None:
        """Drop the entries below `keep_from`, but never an entry that is not yet applied."""
        self.compact_log(Index(min(keep_from - 1, self.applied_index)))

    def on_snapshot_received(self, node_id: NodeId, meta: SnapshotMeta) -> None:
        """Install a verified, durable snapshot if it is ahead of the commit index."""
        if meta.index > self.commit_index:
            if self.log.term_at(meta.index) != meta.term:
                self.log.restart(meta.index, meta.term)
                self.configurations.reset(meta.index, meta.configuration)
            else:
                self.compact_log(meta.index)
            self.set_commit(meta.index)
            self._SyncObj__raftLastApplied = meta.index
            self.answer_covered_proposals(meta.index)
            self.ready.install = meta
            self.refresh_members()
        if node_id in self.peers:
            # Acknowledge the snapshot's index, not the log's last: a kept tail is unverified.
            self.send(
                node_id,
                AppendReply(
                    term=self.term, round=0, success=True, index=meta.index, full=self.disk_full
                ),
                self.log.acknowledgement_depends(meta.index),
            )

    def _SyncObj__loadDumpFile(self, clearJournal: bool) -> NoReturn:  # noqa: N802, N803
        """Never called; overridden because PySyncObj's version would unpickle a dump file."""
        raise SafetyViolationError("PySyncObj tried to load a snapshot, which only raftkv may do")

    def _SyncObj__tryLogCompaction(self) -> NoReturn:  # noqa: N802
        """Never called; the replica, not PySyncObj, decides when to take a snapshot."""
        raise SafetyViolationError("PySyncObj tried to compact the log, which only raftkv may do")

    def _onTick(self, timeToWait: float = 0.0) -> NoReturn:  # noqa: N802, N803
        """Never called; `RaftCore.step` replaces PySyncObj's tick."""
        raise SafetyViolationError("PySyncObj tried to run its own event loop")
