"""Runs `backup create` and `backup follow` against a simulated cluster, and checks what they store.

The product's blocking client is used as it is; waiting for a reply runs the simulation. The files
are real ones, in a temporary directory.
"""

from __future__ import annotations

import contextlib
import random
from itertools import pairwise
from pathlib import Path
from typing import Any

from raftkv.backup import follow
from raftkv.backup.archive_writer import ArchiveWriter
from raftkv.backup.backup_file import BackupHeader
from raftkv.backup.create import create_file
from raftkv.backup.nodes import Nodes
from raftkv.backup.records import BackupError
from raftkv.backup.source import Backup, open_backups
from raftkv.kv.catalog.opcodes import ErrorReply, Opcode
from raftkv.storage.encryption_keys import NO_KEYS
from tests.support.sim.cluster import SimCluster, SimCompletion, Violation
from tests.support.sim.disasters.life import Life
from tests.support.sim.disasters.successor import ask

REPLY_MS = 600
_READER = "backup"
# A node may keep this many times `limits.snapshot_log_bytes` for a reader that is behind.
_KEPT_FACTOR = 4


class SimNodes(Nodes):
    """Sends each `RAFT BACKUP` request to the replica of a node that holds data."""

    def __init__(self, cluster: SimCluster) -> None:
        super().__init__([node.name for node in cluster.data_nodes()])
        self._cluster = cluster

    @property
    def connection(self) -> object:
        node = self._cluster.nodes[self.addresses[0]]
        return node.replica if node.alive else None

    def learn_members(self) -> None:
        """Do nothing: the members stay the same while backups are taken."""

    def _ask(self, *arguments: Any) -> object:
        cluster = self._cluster
        node = cluster.nodes[self.addresses[0]]
        if not node.alive or node.is_frozen:
            raise self._failed("no connection")
        replies: list[Any] = []
        completion = SimCompletion(
            lambda results, failure: replies.append(results or [failure]), node
        )
        backups = node.replica.snapshots.backups
        match arguments:
            case ("BEGIN", *keeps_log):
                node.guarded(lambda: backups.begin(_READER, completion, keeps_log=bool(keeps_log)))
            case ("READ", index, offset):
                node.guarded(lambda: backups.read(_READER, index, offset, completion))
            case ("LOG", first):
                node.guarded(lambda: backups.read_log(_READER, first, completion))
        end_ms = cluster.world.now_ms + REPLY_MS
        while not replies and node.alive and cluster.world.now_ms < end_ms:
            cluster.run(5)
        (reply,) = replies[0] if replies else ["no reply"]
        if isinstance(reply, list):
            return [b"node", node.name.encode(), b"version", b"simulated", *reply]
        if isinstance(reply, bytes):
            return reply
        raise self._failed(reply.message if isinstance(reply, ErrorReply) else str(reply))


class Operator:
    """Takes backups of one cluster, and follows its log into an archive.

    Attributes:
        file: The newest single backup, if there is one.
        gaps: The spans of the log that `follow` has reported as missing, as (last held, next held).
    """

    def __init__(self, life: Life, directory: Path) -> None:
        self._life = life
        self._cluster = life.cluster
        self._checks = life.cluster.invariants.checks
        self._dice = random.Random(f"backups of seed {life.cluster.world.seed}")
        self._nodes = SimNodes(life.cluster)
        self.archive = directory / "archive"
        self.file = directory / "backup"
        self.gaps: list[tuple[int, int]] = []

    def _choose_node(self) -> None:
        self._dice.shuffle(self._nodes.addresses)

    def create(self) -> bool:
        """Take a single backup; return whether a node could serve it."""
        self._choose_node()
        committed = self._cluster.invariants.commit_index
        try:
            header = create_file(self._nodes, str(self.file), NO_KEYS, replace=True, deadline_s=0)
        except BackupError as error:
            if "no node can serve" not in str(error):
                raise
            return False
        self._judge_header(header, committed)
        return True

    def _judge_header(self, header: BackupHeader, committed: int) -> None:
        self._checks["a_backup_has_all_that_was_committed"] += 1
        if header.meta.index < committed:
            raise Violation(
                f"the backup from {header.origin.node} ends at entry {header.meta.index}; "
                f"entry {committed} was committed before it was requested",
                invariant="a_backup_has_all_that_was_committed",
            )

    def follow(self, cluster: SimCluster | None = None) -> bool:
        """Resume the archive for one request; return whether it is then up to date."""
        self._choose_node()
        invariants = self._cluster.invariants
        committed = invariants.commit_index
        with contextlib.closing(ArchiveWriter(self.archive, NO_KEYS)) as writer:
            nodes = SimNodes(cluster) if cluster else self._nodes
            step = follow.ArchiveFollower(nodes, writer, now_s=float, wall_ms=int).step()
            span = writer.span
        if isinstance(step, follow.BackedUp) and cluster is None:
            self._judge_header(step.header, committed)
            if step.history is not None:
                raise Violation("follow sees a divergence", invariant="follow_names_every_gap")
            if step.overtaken is not None:
                self.gaps.append((step.overtaken.last_index, step.header.meta.index))
        if span is None or cluster is not None:
            return False
        self._checks["archives_hold_only_committed_entries"] += 1
        if invariants.committed_term(span.last_index) != span.last_term:
            raise Violation(
                f"the archive has entry {span.last_index} of term {span.last_term}",
                invariant="archives_hold_only_committed_entries",
            )
        is_current = isinstance(step, follow.Followed) and not step.lag_entries
        if is_current and span.last_index < committed:
            raise Violation(
                f"follow reports no lag at entry {span.last_index}; {committed} was committed",
                invariant="follow_reports_its_lag",
            )
        return is_current

    def catch_up(self) -> None:
        """Follow a cluster without faults until the archive is up to date."""
        self._cluster.run_until(self.follow, 10_000, invariant="follow_catches_up")

    def fall_behind(self) -> None:
        """Stop following while much is written; every node must compact its log regardless."""
        cluster = self._cluster
        self.catch_up()
        index, nodes = cluster.invariants.commit_index, cluster.data_nodes()
        filler = bytes(nodes[0].config.limits.snapshot_log_bytes)
        for _ in range(_KEPT_FACTOR + 1):
            ask(cluster, [(int(Opcode.SET), b"filler", filler), (int(Opcode.DEL), b"filler")])

        def have_compacted() -> bool:
            behind = [node for node in nodes if node.replica._core.log.base_index <= index]
            for node in behind:
                node.replica.snapshots.take(SimCompletion(lambda _results, _failure: None))
            cluster.run(100)
            return not behind

        self._checks["follow_does_not_stop_compaction"] += 1
        cluster.run_until(have_compacted, 3000, invariant="follow_does_not_stop_compaction")

    def refuses(self, other: SimCluster) -> None:
        """The archive must not continue with another cluster."""
        self._checks["follow_refuses_another_cluster"] += 1
        before = {path: path.read_bytes() for path in self.archive.rglob("*.*")}
        with contextlib.suppress(BackupError):
            self.follow(other)
        if before != {path: path.read_bytes() for path in self.archive.rglob("*.*")}:
            raise Violation("the archive has changed", invariant="follow_refuses_another_cluster")

    def judge(self) -> list[Backup]:
        """Compare all that is stored with the committed log, and return the archive's backups."""
        timeline = self._life.ledger.timeline
        backups = open_backups(str(self.archive), NO_KEYS)
        for backup in [*backups, *open_backups(str(self.file), NO_KEYS)]:
            self._checks["a_backup_is_one_committed_state"] += 1
            meta = backup.header.meta
            state = timeline.state(index=meta.index)
            state.compare(backup.load(), backup.name, "a_backup_is_one_committed_state")
            if state.revision != meta.revision:
                raise Violation(
                    f"the header says revision {meta.revision}, not {state.revision}",
                    invariant="a_backup_is_one_committed_state",
                )
            for block in backup.blocks():
                for record, index, _ in block.entries:
                    if record != timeline.committed_record(index):
                        raise Violation(
                            f"the archive has another entry {index}",
                            invariant="archives_hold_only_committed_entries",
                        )
        self._judge_gaps(backups)
        return backups

    def _judge_gaps(self, backups: list[Backup]) -> None:
        self._checks["follow_names_every_gap"] += 1
        found = [
            (before.last_index, after.header.meta.index)
            for before, after in pairwise(backups)
            if after.header.meta.index > before.last_index
        ]
        if found != self.gaps:
            raise Violation(
                f"the archive lacks {found}; follow reported {self.gaps}",
                invariant="follow_names_every_gap",
            )
