"""Finds every state from which a stopped node's log can be replayed, even without its identity.

Nothing is changed. All functions block.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from dataclasses import replace

from raftkv.backup.offline.survey import DirectorySurvey, intact_snapshots, survey_from
from raftkv.errors import DamagedDataError, RaftKvError
from raftkv.seams import Disk
from raftkv.storage.damage import UnknownVersionError, damaged, is_too_new
from raftkv.storage.identity import IDENTITY_NAME, Identity, read_identity
from raftkv.storage.replacement import check_finished
from raftkv.storage.wal_format import DIRECTORY as WAL
from raftkv.storage.wal_format import (
    SEGMENT_HEADER_SIZE_MAX,
    SegmentHeader,
    decode_segment_header,
    parse_segment_name,
)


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
