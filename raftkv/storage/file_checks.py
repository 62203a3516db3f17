"""Checks the files of a running node against their checksums, and against what it has written.

Everything here blocks and changes nothing. The node goes on writing and deleting meanwhile, so the
owner of a file decides whether a finding still matters.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import closing, suppress
from functools import partial
from typing import Final

from raftkv.encoding.deflate import crc32
from raftkv.errors import DamagedDataError, FileLostError
from raftkv.seams import Disk
from raftkv.storage.damage import FILE_DAMAGE, StrayBytesError, damaged
from raftkv.storage.identity import IDENTITY_NAME, read_identity
from raftkv.storage.snapshots import SnapshotStore, index_of, snapshot_prefix
from raftkv.storage.wal_format import (
    DIRECTORY,
    MARK_SIZE,
    decode_frame,
    is_zero,
    segment_name,
)
from raftkv.storage.wal_segments import ExpectedFile, Segment

# Yields the number of bytes that each step has read, and raises one of `FILE_DAMAGE`.
Check = Generator[int]

STEP_BYTES: Final = 256 * 1024
MISSING: Final = "the file is missing"
# Only the newest segments are opened: a witness may have thousands.
_OPENED_MAX: Final = 4


def quick_check(
    disk: Disk,
    snapshots: SnapshotStore,
    *,
    segments: Sequence[ExpectedFile],
    snapshot_index: int,
    disk_id: str,
) -> list[DamagedDataError | FileLostError]:
    """Return the files that a start needs and that are missing, replaced or truncated."""
    found: list[DamagedDataError | FileLostError] = []
    listed = {f"{DIRECTORY}/{name}" for name in disk.names(DIRECTORY)}
    # A listing may skip a file that is being renamed.
    missing = [name for name, *_ in segments if name not in listed and not disk.exists(name)]
    found += [damaged(disk, name, 0, MISSING) for name in missing]
    for check in (
        *(partial(_check_expected, disk, one) for one in segments[-_OPENED_MAX:]),
        partial(_check_newest_snapshot, disk, snapshots, snapshot_index),
        partial(_check_identity, disk, disk_id),
    ):
        try:
            check()
        except FILE_DAMAGE as error:
            found.append(error)
    return found


def _check_expected(disk: Disk, expected: ExpectedFile) -> None:
    name, size, inode, tail, position = expected
    with suppress(FileNotFoundError), closing(disk.open(name)) as file:
        if file.size() < size:
            raise damaged(disk, name, file.size(), "the file is truncated")
        # A copy looks like an intact log, but lacks all that is written after it was made.
        if inode not in (None, file.inode()):
            raise damaged(disk, name, 0, "the file was replaced by another")
        if tail and file.read(position, len(tail)) != tail:
            raise damaged(disk, name, position, "the last frame is missing or damaged")


def _check_newest_snapshot(disk: Disk, snapshots: SnapshotStore, index: int) -> None:
    names = [name for name in snapshots.names() if index_of(name) >= index]
    if names:
        with suppress(FileNotFoundError):
            snapshots.meta(names[-1])
    elif index:
        raise damaged(disk, f"{snapshot_prefix(index)}*.snapshot", 0, MISSING)


def _check_identity(disk: Disk, disk_id: str) -> None:
    identity = read_identity(disk)
    if identity is None:
        raise damaged(disk, IDENTITY_NAME, 0, MISSING)
    if identity.wal_disk_id != disk_id:
        raise damaged(disk, IDENTITY_NAME, 0, "the file is from another data directory")


def check_segment(disk: Disk, segment: Segment) -> Check:
    """Read a whole segment. `segment` must be a copy, which appending does not change.

    One checksum covers all frames, so that small frames cost no more than large ones.
    """
    name, checksum = segment_name(segment.number), 0
    for position in range(0, segment.end, STEP_BYTES):
        size = min(STEP_BYTES, segment.end - position)
        checksum = crc32(_read(disk, name, position, size), checksum)
        yield size
    if checksum != segment.checksum:
        raise damaged(disk, name, 0, "the frames differ from those that were written")
    if segment.marked:
        data = _read(disk, name, segment.end, MARK_SIZE)
        if decode_frame(data, 0, MARK_SIZE, segment.tag, origin=segment.end) is None:
            detail = "the sync mark that ends the segment is damaged"
            raise damaged(disk, name, segment.end, detail)
    yield from check_zeros(disk, name, segment.end, segment.size)


def check_zeros(disk: Disk, name: str, first: int, end: int) -> Check:
    """Read preallocated space backwards, and raise `StrayBytesError` for its last used byte."""
    while end > first:
        size = min(STEP_BYTES, end - first)
        end -= size
        data = _read(disk, name, end, size)
        if not is_zero(data, 0, size):
            position = end + len(data.rstrip(b"\0")) - 1
            raise StrayBytesError(disk.path(name), position, "unexpected data after the end")
        yield size


def _read(disk: Disk, name: str, position: int, size: int) -> bytes:
    # The file is not kept open, so that deleting it frees its space.
    with closing(disk.open(name)) as file:
        data = file.read(position, size)
    if len(data) < size:
        raise damaged(disk, name, position + len(data), "the file is truncated")
    return data
