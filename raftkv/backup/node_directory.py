"""Presents a stopped node's data directory as backups: each snapshot, with the log after it.

Nothing is changed, and damage is read past as in `backup.offline.survey`. Unlike an archive, the
log may end with entries that were never committed. They are included, because a node records a
commit only after the write was acknowledged; `NodeBackup.caveats` names them.

All functions block.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import cached_property
from typing import Final

from raftkv.backup.archive import Block
from raftkv.backup.backup_file import BackupHeader, Origin, SnapshotClock
from raftkv.backup.offline.data_dir_reader import locked
from raftkv.backup.offline.replay import ReplayError, replay
from raftkv.backup.offline.survey import DirectorySurvey, intact_snapshots, survey_from
from raftkv.backup.records import BackupError
from raftkv.engine.ready import KIND_COMMANDS, KIND_NOOP
from raftkv.errors import ConfigError, DamagedDataError, ProtocolError, RaftKvError
from raftkv.kv.apply.batch_codec import log_time_of
from raftkv.kv.store import KvStore
from raftkv.seams import DataKeys, Disk
from raftkv.storage.damage import UnknownVersionError, damaged, is_too_new
from raftkv.storage.encrypted_file import read_label
from raftkv.storage.encryption_keys import key_id, option_problem
from raftkv.storage.identity import IDENTITY_NAME, Identity, read_identity
from raftkv.storage.replacement import check_finished
from raftkv.storage.snapshots import DIRECTORY as SNAPSHOTS
from raftkv.storage.snapshots import snapshot_name
from raftkv.storage.wal_format import DIRECTORY as WAL
from raftkv.storage.wal_format import (
    SEGMENT_HEADER_SIZE_MAX,
    SegmentHeader,
    decode_segment_header,
    parse_segment_name,
)
from raftkv.types import Index, SnapshotMeta, Term

_NO_OP: Final = bytes((KIND_NOOP,))


class NodeBackup:
    """A snapshot of a node, or the empty store before its first entry; like `source.Backup`."""

    def __init__(self, found: DirectorySurvey, later: Sequence[NodeBackup]) -> None:
        self._found = found
        self._later = later
        self.damage = found.damage
        disk, meta = found.disk, found.snapshot
        self.last_index: int = found.log.last_index
        if meta is None:
            self.name, meta = disk.path(WAL), self._empty_meta()
            label = next(segment_headers(disk)).label
            clock: SnapshotClock | None = SnapshotClock()
        else:
            self.name = disk.path(snapshot_name(meta))
            label = read_label(disk, snapshot_name(meta)) or b""
            clock = SnapshotClock.of(found.first_piece())
        node = found.identity.node_id or "unknown"
        origin = Origin(node=node, version="unknown", taken_ms=meta.log_time_ms, snapshot_bytes=0)
        self.header = BackupHeader(origin, meta, key_id(label), clock)
        self.until_ms = max(meta.log_time_ms, max(self._times_ms(), default=0))

    def _empty_meta(self) -> SnapshotMeta:
        return SnapshotMeta(
            index=Index(0), term=Term(0), configuration=self._found.configurations[-1],
            state_hash=KvStore().state_hash, image_hash=b"", log_time_ms=next(self._times_ms(), 0),
            lease_time_ms=0, revision=0, keys=0,
        )  # fmt: skip

    def _times_ms(self) -> Iterator[int]:
        for record, _, _ in self._found.log.entries(self._found.snapshot_log.base_index):
            if record[0] == KIND_COMMANDS:
                with contextlib.suppress(ProtocolError):
                    yield log_time_of(memoryview(record)[1:])

    @cached_property
    def until_revision(self) -> int:
        """The last revision that can be restored. A WAL does not record it, so this replays."""
        if self._later and self._later[0].last_index == self.last_index:
            return self._later[0].until_revision
        store, revision = self.load(), self.header.meta.revision
        with contextlib.suppress(ReplayError):
            for block in self.blocks():
                replay(store, block.entries)
                revision = store.revision
        return revision

    def load(self) -> KvStore:
        """Return a new store with the snapshot's state."""
        return self._found.load_snapshot()

    def verify(self) -> None:
        """Do nothing: the files were verified when the directory was opened."""

    def blocks(self) -> Iterator[Block]:
        """Yield the entries after the snapshot. Only later snapshots have state hashes."""
        hashes = {one.header.meta.index: one.header.meta.state_hash for one in self._later}
        for record, index, term in self._found.log.entries(self.header.meta.index):
            is_skipped = (index, term) in self._found.identity.skipped
            entry = (_NO_OP if is_skipped else record, index, term)
            yield Block([entry], hashes.get(Index(index), b""))

    def caveats(self, index: int) -> list[str]:
        """Say what is uncertain about the state after the entry with this index."""
        found, newest = self._found, (self, *self._later)[-1]
        lines = [f"not readable: {error}" for error in found.damage]
        if any(error.file == found.disk.path(IDENTITY_NAME) for error in found.damage):
            lines.append(
                "without the identity, entries that `raftkv wal skip` left out are applied"
            )
        if found.has_diverged:
            lines.append("this node stopped because its state differed from the cluster's")
        committed = max(found.log.commit_index, newest.header.meta.index)
        if index > committed:
            lines.append(
                f"this node had not recorded that log entries {committed + 1} to {index} are "
                "committed: their writes may or may not have been acknowledged"
            )
        if index >= newest.last_index:
            lines.append("this is the end of one node's log; other nodes may have later writes")
        return lines


def is_node_directory(path: str) -> bool:
    """Whether a path holds a node's data, however damaged."""
    return any(os.path.isdir(os.path.join(path, name)) for name in (WAL, SNAPSHOTS))


def open_node_directory(path: str, keys: DataKeys) -> list[NodeBackup]:
    """Verify a data directory, and return its backups, oldest first and at least one.

    Raises:
        RaftKvError: The node is running, a key is missing, or no state can be rebuilt.
    """
    backups: list[NodeBackup] = []
    try:
        with locked(path, keys) as disk:
            for found in reversed(salvage(disk)):
                backups = [NodeBackup(found, backups), *backups]
    except ConfigError as error:
        raise BackupError(option_problem(error, "--key-file")) from error
    return backups


def salvage(disk: Disk) -> list[DirectorySurvey]:
    """Return a survey from the log's first entry if it is there, and from each intact snapshot.

    They are oldest first, and each lists all damage. The caller holds the directory's lock.

    Raises:
        RaftKvError: There is none. Also as `survey` does, except for a damaged identity.
    """
    check_finished(disk)
    damage: list[DamagedDataError] = []
    identity = _identity(disk, damage)
    starts = [*intact_snapshots(disk, damage), None]
    newest = survey_from(disk, identity, starts[0], damage)
    if not identity.node_id:
        identity = _completed(newest)
    found = [newest, *(survey_from(disk, identity, start, []) for start in starts[1:])]
    usable = [
        replace(one, identity=identity, damage=newest.damage)
        for one in reversed(found)
        if (not identity.witness if one.snapshot else one.log.last_index and one.configurations)
    ]
    if usable:
        return usable
    if identity.witness:
        raise RaftKvError(f"{disk.path('')} belongs to a witness, which holds no keys")
    causes = "".join(f"\n  {error}" for error in newest.damage)
    raise RaftKvError(f"{disk.path('')} has no intact snapshot, and no log from entry 1{causes}")


def segment_headers(disk: Disk) -> Iterator[SegmentHeader]:
    """Yield the readable headers of the WAL's segments, newest first."""
    for name in reversed(disk.names(WAL)):
        if parse_segment_name(name) is not None:
            with contextlib.closing(disk.open(f"{WAL}/{name}")) as file:
                data = file.read(0, SEGMENT_HEADER_SIZE_MAX)
            with contextlib.suppress(UnknownVersionError):
                if decoded := decode_segment_header(data):
                    yield decoded[0]


def _identity(disk: Disk, damage: list[DamagedDataError]) -> Identity:
    """Return the identity, or else the part of it that the WAL repeats, without a node id."""
    try:
        if identity := read_identity(disk):
            return identity
        damage.append(damaged(disk, IDENTITY_NAME, 0, "the file is missing"))
    except DamagedDataError as error:
        if is_too_new(error):
            raise
        damage.append(error)
    ids = ((header.cluster_id, header.disk_id) for header in segment_headers(disk))
    cluster_id, disk_id = next(ids, ("", ""))
    return Identity(cluster_id=cluster_id, node_id="", disk_id=disk_id, wal_created=True)


def _completed(found: DirectorySurvey) -> Identity:
    """Add the node's id and role to an identity, from the member that has its disk."""
    identity = found.identity
    members = [member for one in found.configurations for member in one.members]
    for member in members:
        if identity.disk_id and member.disk_id == identity.disk_id:
            return replace(identity, node_id=member.id, witness=member.is_witness)
    # A witness's snapshots look like those of a store that was never written to.
    is_blank = found.snapshot is not None and not found.snapshot.revision
    return replace(identity, witness=is_blank and any(one.is_witness for one in members))
