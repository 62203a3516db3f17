"""Finds out what a stopped node's data directory holds, reading past damage where it can.

A damaged snapshot is replaced by the previous one. A damaged WAL segment is ignored if the snapshot
covers it; otherwise the log ends at the damage. Nothing is changed. All functions block.
"""

from __future__ import annotations

import contextlib
from collections.abc import Container, Iterator
from dataclasses import dataclass, replace

from raftkv.backup.offline.stored_log import StoredLog
from raftkv.engine.configuration import decode_configuration
from raftkv.engine.ready import KIND_CONFIGURATION
from raftkv.errors import DamagedDataError, RaftKvError
from raftkv.kv.store import KvStore
from raftkv.replica.recovery import load_store
from raftkv.replica.replay import EntryFailedError, replay_entry
from raftkv.replica.snapshots.corruption_check import REPORT_NAME
from raftkv.seams import Disk, DiskFile
from raftkv.storage.clock_anchor import load_anchor
from raftkv.storage.damage import is_too_new
from raftkv.storage.identity import Identity, read_identity
from raftkv.storage.read_only import ScratchDisk
from raftkv.storage.replacement import check_finished
from raftkv.storage.snapshots import SnapshotStore
from raftkv.storage.wal_format import DIRECTORY as WAL
from raftkv.storage.wal_format import (
    KIND_MARK,
    SEGMENT_HEADER_SIZE_MAX,
    SegmentHeader,
    decode_frame,
    decode_segment_header,
    parse_segment_name,
    segment_tag,
)
from raftkv.types import (
    Configuration,
    EntryId,
    Member,
    SnapshotMeta,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class DirectorySurvey:
    """What can be read from one data directory.

    Attributes:
        disk: The directory.
        identity: Its identity.
        snapshot: Its newest intact snapshot, if any.
        wal: The readable part of its WAL. After damage, it may not continue the snapshot.
        configurations: Those in the snapshot and the WAL, oldest first.
        damage: What could not be read.
        has_diverged: Whether the node stopped because its state differed from the cluster's.
        clock_lead_ms: How far log time was ahead of the machine's wall clock; None if unknown.
    """

    disk: Disk
    identity: Identity
    snapshot: SnapshotMeta | None
    wal: StoredLog
    configurations: tuple[Configuration, ...] = ()
    damage: tuple[DamagedDataError, ...] = ()
    has_diverged: bool = False
    clock_lead_ms: int | None = None

    @property
    def cluster_id(self) -> str:
        """The node's cluster; empty if it never joined one."""
        found = self.configurations
        return self.identity.cluster_id or (found[-1].cluster_id if found else "")

    @property
    def member(self) -> Member | None:
        """The node, as in the newest configuration that lists it."""
        listed = (one.member(self.identity.node_id) for one in reversed(self.configurations))
        return next(filter(None, listed), None)

    @property
    def is_witness(self) -> bool:
        """Whether the directory is a witness's, whose snapshots hold no keys."""
        return self.identity.witness

    @property
    def snapshot_log(self) -> StoredLog:
        """The empty log that follows the snapshot."""
        snapshot = self.snapshot
        return StoredLog(snapshot.index, snapshot.term, snapshot.index) if snapshot else StoredLog()

    @property
    def log(self) -> StoredLog:
        """The log that can be applied to the snapshot."""
        start, wal = self.snapshot_log, self.wal
        if wal.term_at(start.base_index) != start.base_term:
            return start
        return replace(wal, commit_index=max(wal.commit_index, start.base_index))

    def first_piece(self) -> bytes:
        """Return the start of the data of `snapshot`, which must exist."""
        assert self.snapshot is not None
        reader = SnapshotStore(ScratchDisk(self.disk)).reader(self.snapshot)
        with contextlib.closing(reader):
            return next(iter(reader), b"")

    def load_snapshot(self) -> KvStore:
        """Return the state before `log`.

        Raises:
            DamagedDataError: The snapshot's data is invalid despite its checksums.
        """
        if self.snapshot is None:
            return KvStore()
        scratch = ScratchDisk(self.disk)
        return load_store(scratch, SnapshotStore(scratch), self.snapshot)


def survey(disk: Disk) -> DirectorySurvey:
    """Read a data directory with `disk.keys`. The caller holds its lock.

    Raises:
        ConfigError: An encryption key is missing.
        DamagedDataError: The identity is damaged, a later version wrote a file, or a recovery of
            this directory was interrupted.
        DiskFailedError: A file cannot be read.
        RaftKvError: This is not a node's data directory.
    """
    identity = require_identity(disk)
    damage: list[DamagedDataError] = []
    return survey_from(disk, identity, next(intact_snapshots(disk, damage), None), damage)


def survey_from(
    disk: Disk, identity: Identity, snapshot: SnapshotMeta | None, damage: list[DamagedDataError]
) -> DirectorySurvey:
    """Like `survey`, but from a given snapshot, and with the damage that is already known."""
    snapshot_index = snapshot.index if snapshot else 0
    wal = _readable_log(disk, identity, snapshot_index, damage)
    if wal.base_index > snapshot_index:
        detail = f"the log starts after index {wal.base_index}, and no snapshot covers it"
        damage.append(DamagedDataError(disk.path(WAL), 0, detail))
    current = identity.readdressing.applied_to
    configurations = [current(snapshot.configuration, snapshot.term)] if snapshot else []
    configurations += (
        current(decode_configuration(memoryview(record)[1:]), term)
        for record, _, term in wal.entries(snapshot_index)
        if record[0] == KIND_CONFIGURATION
    )
    anchor = load_anchor(disk)
    return DirectorySurvey(
        disk=disk,
        identity=identity,
        snapshot=snapshot,
        wal=wal,
        configurations=tuple(configurations),
        damage=tuple(damage),
        has_diverged=disk.exists(REPORT_NAME),
        clock_lead_ms=anchor.log_time_ms - anchor.wall_ms if anchor else None,
    )


def require_identity(disk: Disk) -> Identity:
    """Return the identity of a data directory. Raises like `survey`."""
    check_finished(disk)
    identity = read_identity(disk)
    if identity is None:
        raise RaftKvError(f"{disk.path('')} is not a node's data directory")
    return identity


def apply_log(store: KvStore, log: StoredLog, last: int, skipped: Container[EntryId]) -> None:
    """Apply the entries that the store lacks, up to index `last`.

    Raises:
        RaftKvError: An entry cannot be applied.
    """
    for record, index, term in log.entries(store.applied_index, last):
        try:
            replay_entry(store, (index, term), record, skipped)
        except EntryFailedError as error:
            raise RaftKvError(
                f"{error}: {type(error.cause).__name__}. To read a copy of the directory without "
                f"it: raftkv wal skip COPY --index {index} --term {term}"
            ) from error
        while store.free_slice():
            pass


def intact_snapshots(disk: Disk, damage: list[DamagedDataError]) -> Iterator[SnapshotMeta]:
    """Yield the intact snapshots, newest first, and add the others to `damage`."""
    snapshots = SnapshotStore(ScratchDisk(disk))
    for name in reversed(snapshots.names()):
        try:
            reader = snapshots.reader(name)
            try:
                for _ in reader:
                    pass
            finally:
                reader.close()
        except DamagedDataError as error:
            if is_too_new(error):
                raise
            damage.append(error)
        else:
            yield reader.meta


def _readable_log(
    disk: Disk, identity: Identity, snapshot_index: int, damage: list[DamagedDataError]
) -> StoredLog:
    """Return the part of the WAL that reaches furthest from the snapshot."""
    names = [f"{WAL}/{name}" for name in disk.names(WAL) if parse_segment_name(name) is not None]
    best = StoredLog()
    while True:
        log, error = _log_before_damage(disk, identity, names)
        if log is not None and best.term_at(log.base_index) == log.base_term:
            best = best.spliced(log.base_index, log)
        elif log is not None and (log.base_index <= snapshot_index or not best.last_index):
            best = log
        if error is None:
            return best
        damage.append(error)
        names = [name for name in names if disk.path(name) > error.file]
        if not names or error.file == disk.path(WAL):
            return best


def _log_before_damage(
    disk: Disk, identity: Identity, names: list[str]
) -> tuple[StoredLog | None, DamagedDataError | None]:
    """Read the segments with these names up to the first damage, and return that too."""
    scratch = ScratchDisk(disk)
    for name in disk.names(WAL):
        if f"{WAL}/{name}" not in names:
            scratch.remove(f"{WAL}/{name}")
    first: DamagedDataError | None = None
    cuts: set[tuple[str, int]] = set()
    while True:
        try:
            return StoredLog.open(scratch, identity), first
        except DamagedDataError as error:
            if is_too_new(error):
                raise
            first = first or error
            # If a cut does not help, an earlier segment proves that this one was longer.
            place = (error.file, 0 if (error.file, error.position) in cuts else error.position)
            if place in cuts:
                return None, first
            cuts.add(place)
            _cut(scratch, names, *place)


def _cut(scratch: ScratchDisk, names: list[str], path: str, position: int) -> None:
    """Make the log end at its damage, as if nothing had been written after it."""
    for name in filter(scratch.exists, names):
        if (scratch.path(name), 0) >= (path, position):
            scratch.remove(name)
    left = list(filter(scratch.exists, names))
    if not left:
        return
    file = scratch.open(left[-1])
    try:
        decoded = decode_segment_header(file.read(0, SEGMENT_HEADER_SIZE_MAX))
        if decoded is None:
            scratch.remove(left[-1])
        elif scratch.path(left[-1]) == path:
            file.truncate(position)
            file.truncate(decoded[0].size)
        else:
            # The sync mark at its end proves that there was another segment.
            file.truncate(_end_of_records(file, decoded))
            file.truncate(decoded[0].size)
    finally:
        file.close()


def _end_of_records(file: DiskFile, decoded: tuple[SegmentHeader, int]) -> int:
    """Return the position after a segment's last batch of records."""
    header, position = decoded
    data = file.read(0, header.size)
    tag, end = segment_tag(data[:position]), position
    while (frame := decode_frame(data, position, len(data), tag)) is not None:
        position = frame.end
        if frame.kind != KIND_MARK:
            end = position
    return end
