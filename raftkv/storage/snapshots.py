"""Writing, reading, sending and receiving snapshot files.

The `snapshots/` directory holds complete files named by index and term, at most one file being
written, at most one being received, and between a stop and the next start perhaps a shutdown
snapshot. The snapshot data is opaque here.

Invariants: a file gets a snapshot's name only when it is complete, durable and verified by reading
it back; only `prune` removes an older snapshot, and only after that; opening the store removes the
leftovers of a crash, except a partly received file, which is resumed.

Methods that access file contents block. Run them on a worker, one call at a time per object.
"""

from __future__ import annotations

import dataclasses
import hashlib
import re
from collections.abc import Collection, Iterator
from contextlib import closing

from raftkv.errors import DamagedDataError, DiskFullError, ProtocolError
from raftkv.seams import Disk, DiskFile
from raftkv.storage.damage import UnknownVersionError, damaged, too_new
from raftkv.storage.disk_reserve import RESERVE_NAME, DiskReserve
from raftkv.storage.encrypted_file import begin_file, open_file, read_label
from raftkv.storage.incremental_sync import IncrementalSync, sync_disposable
from raftkv.storage.snapshot_format import (
    DIGEST_SIZE,
    FOOTER_SIZE,
    VERSION,
    Footer,
    SnapshotFormatError,
    content_id,
    encode_chunk,
    encode_footer,
    encode_header,
    intact_bytes,
    read_footer,
    read_header,
    verify_frames,
    walk,
)
from raftkv.types import SnapshotMeta

DIRECTORY = "snapshots"
CHUNK_BYTES = 256 * 1024
_WRITING_NAME = f"{DIRECTORY}/writing"
SHUTDOWN_NAME = f"{DIRECTORY}/shutdown"
_SNAPSHOT_PATTERN = re.compile(r"[0-9]{20}-[0-9]{10,}\.snapshot")
_CONTENT_ID_PATTERN = re.compile(r"[0-9a-f]{32}")
_PART_SUFFIX = ".part"


def snapshot_name(meta: SnapshotMeta) -> str:
    """Name of a snapshot's file in the data directory."""
    return f"{snapshot_prefix(meta.index)}{meta.term:010d}.snapshot"


def snapshot_prefix(index: int) -> str:
    """The beginning of the name of a snapshot at `index`."""
    return f"{DIRECTORY}/{index:020d}-"


def index_of(name: str) -> int:
    """Return the index in a snapshot's name; 0 for any other file."""
    found = re.match(rf"{DIRECTORY}/([0-9]{{20}})-", name)
    return int(found[1]) if found else 0


class SnapshotStore:
    """The snapshot files of one node.

    Args:
        disk: The data directory, locked by this process.
        chunk_bytes: Size of a chunk before compression.
        keeps_reserve: Keep an existing disk reserve, or turn an unfinished snapshot into one.

    Attributes:
        reserve: Space for a snapshot when the disk is otherwise full.

    Raises:
        DiskFailedError: The directory cannot be cleaned.
    """

    def __init__(
        self, disk: Disk, *, chunk_bytes: int = CHUNK_BYTES, keeps_reserve: bool = False
    ) -> None:
        self._disk = disk
        self._chunk_bytes = chunk_bytes
        self.reserve = DiskReserve(disk)
        disk.make_directory(DIRECTORY)
        self._remove_outdated()
        if not keeps_reserve:
            self.reserve.release()
        if disk.exists(_WRITING_NAME):
            if keeps_reserve and not self.reserve.size():
                self.reserve.take_back(_WRITING_NAME)
            else:
                disk.remove(_WRITING_NAME)
        parts = self._parts()
        if len(parts) > 1:
            for name in parts:
                disk.remove(name)

    @property
    def encrypts(self) -> bool:
        """Whether new files are encrypted."""
        return not self._disk.keys.is_newest(b"")

    def _remove_outdated(self) -> None:
        """Delete leftover files that are not encrypted with the current key setting."""
        keys = self._disk.keys
        for name in (_WRITING_NAME, RESERVE_NAME, *self._parts()):
            label = read_label(self._disk, name) if self._disk.exists(name) else None
            if label is not None and keys.has(label) and not keys.is_newest(label):
                self._disk.remove(name)

    def _is_current(self, name: str) -> bool:
        """Whether a file has a valid header and matches the current key setting."""
        label = read_label(self._disk, name)
        return label is not None and self._disk.keys.is_newest(label)

    def _parts(self) -> list[str]:
        names = self._disk.names(DIRECTORY)
        return [f"{DIRECTORY}/{name}" for name in names if name.endswith(_PART_SUFFIX)]

    # ------------------------------------------------------------- reading

    def names(self) -> list[str]:
        """Names of all snapshots, oldest first."""
        found = self._disk.names(DIRECTORY)
        return [f"{DIRECTORY}/{name}" for name in found if _SNAPSHOT_PATTERN.fullmatch(name)]

    def newest(self) -> SnapshotMeta | None:
        """Return the metadata of the newest snapshot, or None if there is none.

        Raises:
            DamagedDataError: Its header or footer is damaged, or of a later version.
        """
        names = self.names()
        return self.meta(names[-1]) if names else None

    def meta(self, name: str) -> SnapshotMeta:
        """Return a snapshot's metadata, read from its header and footer.

        Raises:
            DamagedDataError: One of them is damaged, or of a later version.
            FileNotFoundError: The snapshot does not exist.
        """
        file = open_file(self._disk, name)
        try:
            meta, _ = self._read_ends(name, file)
        finally:
            file.close()
        return meta

    def reader(self, snapshot: SnapshotMeta | str) -> SnapshotReader:
        """Open a snapshot, given by metadata or name, to load its data.

        Raises:
            DamagedDataError: Its header or footer is damaged.
            FileNotFoundError: The snapshot does not exist.
        """
        name = snapshot if isinstance(snapshot, str) else snapshot_name(snapshot)
        file = open_file(self._disk, name)
        try:
            meta, _ = self._read_ends(name, file)
        except BaseException:
            file.close()
            raise
        return SnapshotReader(self._disk, name, file, meta)

    def open_raw(self, snapshot: SnapshotMeta | str) -> RawSnapshot:
        """Open a snapshot to send it to another node.

        It stays readable even if it is pruned in the meantime.

        Raises:
            DamagedDataError: Its header or footer is damaged.
            FileNotFoundError: The snapshot does not exist.
        """
        name = snapshot if isinstance(snapshot, str) else snapshot_name(snapshot)
        file = open_file(self._disk, name)
        try:
            meta, footer_frame = self._read_ends(name, file)
        except BaseException:
            file.close()
            raise
        return RawSnapshot(file, meta, content_id(footer_frame), _ReportDamage(self._disk, name))

    def check(self, name: str) -> Iterator[int]:
        """Verify a snapshot in steps, and yield the bytes of each. Ends early if it is pruned.

        Raises:
            DamagedDataError: It is damaged.
            FileNotFoundError: It does not exist.
        """
        with closing(open_file(self._disk, name)) as file, _ReportDamage(self._disk, name):
            step_bytes = 0
            for size in verify_frames(file, file.size()):
                step_bytes += size
                if step_bytes >= self._chunk_bytes // 2:
                    yield step_bytes
                    step_bytes = 0
                    if not self._disk.exists(name):
                        return
            yield step_bytes

    def _read_ends(self, name: str, file: DiskFile) -> tuple[SnapshotMeta, bytes]:
        """Read the header and footer; return the metadata and the raw footer frame."""
        with _ReportDamage(self._disk, name):
            meta, footer_frame = _read_ends(file)
            if name not in (snapshot_name(meta), SHUTDOWN_NAME):
                raise SnapshotFormatError(0, f"this is {snapshot_name(meta)} under another name")
        return meta, footer_frame

    # ------------------------------------------------------------- writing

    def free_bytes(self) -> int:
        """Return the free space on the disk, besides the reserve."""
        return self._disk.free_bytes()

    def writer(self, meta: SnapshotMeta, *, expected_bytes: int = 0) -> SnapshotWriter:
        """Start writing a snapshot, discarding any unfinished one. Blocks briefly.

        Args:
            meta: The metadata. `image_hash` is supplied later, to `SnapshotWriter.finish`.
            expected_bytes: Minimum free space required to start.

        Raises:
            DiskFullError: There is too little space.
            DiskFailedError: The node must stop.
        """
        if self._disk.exists(_WRITING_NAME):
            self._disk.remove(_WRITING_NAME)
        _require_space(self._disk, expected_bytes)
        reserve = self.reserve if self._disk.free_bytes() < self.reserve.size() else None
        return SnapshotWriter(self._disk, meta, self._chunk_bytes, reserve)

    def shutdown_writer(self, meta: SnapshotMeta, expected_bytes: int) -> SnapshotWriter:
        """Like `writer`, for `SHUTDOWN_NAME`. It never uses the reserve."""
        _require_space(self._disk, expected_bytes)
        return SnapshotWriter(self._disk, meta, self._chunk_bytes, name=SHUTDOWN_NAME)

    # ----------------------------------------------------------- receiving

    def receiver(self, content: str, size: int) -> SnapshotReceiver:
        """Start or resume receiving a snapshot from another node. Blocks.

        A partial file with another content id is discarded.

        Args:
            content: The sender's `RawSnapshot.content_id`.
            size: File size in bytes.

        Raises:
            ProtocolError: The content id or the size is invalid.
            DiskFullError: There is too little space for the remainder.
            DiskFailedError: The node must stop.
        """
        check_snapshot_offer(content, size)
        name = f"{DIRECTORY}/{self._disk.keys.hide(content)}{_PART_SUFFIX}"
        for other in self._parts():
            if other != name or not self._is_current(other):
                self._disk.remove(other)
        if self._disk.exists(name):
            file = open_file(self._disk, name)
        else:
            file = begin_file(self._disk, name)
        try:
            found = file.size()
            # After a crash the tail may be zeros or missing, so keep only complete frames.
            offset = intact_bytes(file, min(found, size))
            if found > offset:
                file.truncate(offset)
            if size - offset > self._disk.free_bytes() and self.reserve.size():
                self.reserve.release()
                _require_space(self._disk, size - offset)
                # Claim all the freed space now, before the log does.
                file.take(size)
            _require_space(self._disk, size - max(offset, file.size()))
            _rewrite(file, offset)
        except BaseException:
            file.close()
            raise
        return SnapshotReceiver(self._disk, name, file, content, size, offset)

    def prune(self, *, keep: int = 2, pinned: Collection[str] = ()) -> list[str]:
        """Durably remove the oldest snapshots. Blocks.

        Args:
            keep: Number of newest snapshots to keep.
            pinned: Names of further snapshots to keep.

        Returns:
            The names of the removed snapshots.
        """
        names = self.names()
        removed = [name for name in names[: max(0, len(names) - keep)] if name not in pinned]
        for name in removed:
            self._disk.remove(name)
        if removed:
            self._disk.sync_directory(DIRECTORY)
        return removed


def _rewrite(file: DiskFile, end: int) -> None:
    """Rewrite the part of a file that an earlier process wrote.

    If that process died from a failed sync, it left pages that are readable and marked clean, but
    not on disk. No later sync would write them.
    """
    for position in range(0, end, CHUNK_BYTES):
        file.write(file.read(position, min(CHUNK_BYTES, end - position)), position)


class SnapshotReader:
    """Iterates over a snapshot's data, verifying each chunk before yielding from it.

    Attributes:
        meta: The snapshot's metadata.
    """

    def __init__(self, disk: Disk, name: str, file: DiskFile, meta: SnapshotMeta) -> None:
        self._disk = disk
        self._name = name
        self._file = file
        self.meta = meta

    def __iter__(self) -> Iterator[bytes]:
        """Yield the pieces of snapshot data in order. Blocks while reading.

        Do not use the loaded data until the iterator is exhausted: the digest of the whole file is
        checked last.

        Raises:
            DamagedDataError: Has the file name and the offset of the damaged frame.
        """
        with _ReportDamage(self._disk, self._name):
            for pieces in walk(self._file, self._file.size()):
                yield from pieces

    def close(self) -> None:
        self._file.close()


class RawSnapshot:
    """A snapshot file opened for sending.

    Attributes:
        meta: The snapshot's metadata.
        content_id: 32 hex digits that identify the file's content.
        size: File size in bytes.
    """

    def __init__(
        self, file: DiskFile, meta: SnapshotMeta, content: str, report_damage: _ReportDamage
    ) -> None:
        self._file = file
        self._report_damage = report_damage
        self.meta = meta
        self.content_id = content
        self.size = file.size()

    def read(self, offset: int, size: int) -> bytes:
        """Return up to `size` bytes from `offset`. Blocks; may run on a worker."""
        with self._report_damage:
            return self._file.read(offset, min(size, max(0, self.size - offset)))

    def close(self) -> None:
        self._file.close()


class SnapshotWriter:
    """Writes one snapshot to a temporary file; created by `SnapshotStore.writer`."""

    def __init__(
        self,
        disk: Disk,
        meta: SnapshotMeta,
        chunk_bytes: int,
        reserve: DiskReserve | None = None,
        name: str = _WRITING_NAME,
    ) -> None:
        self._name = name
        self._disk = disk
        self._meta = meta
        self._chunk_bytes = chunk_bytes
        # Set if this file is being written into the reserve's space.
        self._reserve = reserve if reserve and reserve.lend_as(name) else None
        self._file = begin_file(disk, name, create=self._reserve is None)
        self._syncs = IncrementalSync(self._file)
        self._open = True
        self._digest = hashlib.blake2b(digest_size=DIGEST_SIZE)
        self._position = 0
        self._pending: list[bytes] = []
        self._pending_bytes = 0
        self._chunks = self._pieces = self._data_bytes = 0
        self._put(encode_header(meta))

    def write(self, piece: bytes) -> None:
        """Add one piece of snapshot data. Blocks while it compresses and writes.

        Raises:
            DiskFullError: There is no space; the file is discarded.
            DiskFailedError: The node must stop.
        """
        if self._pending and self._pending_bytes + len(piece) > self._chunk_bytes:
            self._put_chunk()
        self._pending.append(piece)
        self._pending_bytes += len(piece)

    def finish(self, meta: SnapshotMeta) -> Iterator[SnapshotMeta | None]:
        """Complete the file, verify it by reading it back, and rename it, in blocking steps.

        The snapshot is durable after the last step.

        Args:
            meta: As given to `SnapshotStore.writer`, plus `image_hash`.

        Yields:
            None for each step but the last, which yields the metadata as read back.

        Raises:
            DiskFullError: There is no space; the file is discarded.
            DiskFailedError: The node must stop.
            DamagedDataError: The data read back differs from what was written.
            ValueError: `meta` describes another snapshot.
        """
        self._complete(meta)
        yield None
        with _ReportDamage(self._disk, self._name):
            for _ in walk(self._file, self._file.size()):
                yield None
            found, _ = _read_ends(self._file)
        self._open = False
        self._file.close()
        self._disk.rename(self._name, snapshot_name(found))
        self._disk.sync_directory(DIRECTORY)
        yield found

    def close(self, meta: SnapshotMeta) -> None:
        """Like `finish`, but neither verify nor rename the file. Blocks."""
        self._complete(meta)
        self._open = False
        self._file.close()

    def _complete(self, meta: SnapshotMeta) -> None:
        if dataclasses.replace(meta, image_hash=self._meta.image_hash) != self._meta:
            raise ValueError(
                "the metadata differs from the metadata that this snapshot was started with"
            )
        if self._pending:
            self._put_chunk()
        footer = Footer(
            chunks=self._chunks,
            pieces=self._pieces,
            data_bytes=self._data_bytes,
            image_hash=meta.image_hash,
            digest=self._digest.digest(),
        )
        self._put(encode_footer(footer))
        if self._reserve is not None:
            self._file.truncate(self._position)
            self._reserve.reclaim_unused()
        try:
            sync_disposable(self._file)
        except DiskFullError:
            self.abort()
            raise

    def abort(self) -> None:
        """Discard the file. Does nothing after `finish` or an earlier `abort`."""
        if self._open:
            self._open = False
            self._file.close()
            if self._reserve is not None:
                self._reserve.take_back(self._name)
            else:
                self._disk.remove(self._name)

    def _put_chunk(self) -> None:
        pieces = self._pending
        self._put(encode_chunk(self._chunks, pieces))
        self._chunks += 1
        self._pieces += len(pieces)
        self._data_bytes += self._pending_bytes
        self._pending = []
        self._pending_bytes = 0

    def _put(self, frame: bytes) -> None:
        try:
            self._file.write(frame, self._position)
            self._syncs.note_written(len(frame))
        except DiskFullError:
            self.abort()
            raise
        self._digest.update(frame)
        self._position += len(frame)


def check_snapshot_offer(content: str, size: int) -> None:
    """Validate the content id and size of a snapshot that a peer offers.

    Raises:
        ProtocolError: The content id or the size is invalid.
    """
    if not _CONTENT_ID_PATTERN.fullmatch(content) or size < FOOTER_SIZE:
        raise ProtocolError(f"invalid snapshot offer: content id {content!r}, {size} bytes")


class SnapshotReceiver:
    """Stores a snapshot sent by a peer; created by `SnapshotStore.receiver`.

    Attributes:
        content_id: Identifies the content being received.
        size: Size of the complete file in bytes.
        offset: Number of bytes received; the sender resumes here.
    """

    def __init__(
        self, disk: Disk, name: str, file: DiskFile, content: str, size: int, offset: int
    ) -> None:
        self._disk = disk
        self._name = name
        self._file = file
        self._syncs = IncrementalSync(file)
        self._open = True
        self.content_id = content
        self.size = size
        self.offset = offset

    def write(self, offset: int, data: bytes) -> None:
        """Write `data` at `offset`, skipping bytes that were already received. Blocks.

        Raises:
            ProtocolError: The data would leave a hole, or extend past the announced size.
            DiskFullError: There is no space; the partial file is kept.
            DiskFailedError: The node must stop.
        """
        if offset > self.offset or offset < 0 or offset + len(data) > self.size:
            raise ProtocolError(
                f"received snapshot bytes {offset} to {offset + len(data)} of {self.size}, "
                f"but the next offset is {self.offset}"
            )
        fresh = memoryview(data)[self.offset - offset :]
        if fresh:
            self._file.write(fresh, self.offset)
            self._syncs.note_written(len(fresh))
            self.offset += len(fresh)

    def finish(self) -> SnapshotMeta:
        """Verify the whole file and durably give it its final name. Blocks.

        Raises:
            ProtocolError: Bytes are missing, or the file is not an intact snapshot with the
                announced content id. In the latter case it is discarded.
            DiskFullError: There is no space; the partial file is kept.
            DiskFailedError: The node must stop.
        """
        if self.offset != self.size:
            raise ProtocolError(
                f"the snapshot is incomplete: received {self.offset} of {self.size} bytes"
            )
        try:
            sync_disposable(self._file)
        except DiskFullError:
            self.close()
            raise
        try:
            meta = _verify(self._file)
            if _read_content_id(self._file) != self.content_id:
                raise SnapshotFormatError(self.size - FOOTER_SIZE, "wrong content id")
        except (SnapshotFormatError, UnknownVersionError) as error:
            self.abort()
            raise ProtocolError(f"the snapshot received is not intact: {error}") from error
        self.close()
        self._disk.rename(self._name, snapshot_name(meta))
        self._disk.sync_directory(DIRECTORY)
        return meta

    def close(self) -> None:
        """Close the partial file; `SnapshotStore.receiver` can resume it."""
        if self._open:
            self._open = False
            self._file.close()

    def abort(self) -> None:
        """Discard the partial file. Does nothing after `finish` or an earlier `abort`."""
        if self._open:
            self.close()
            self._disk.remove(self._name)


class _ReportDamage:
    """Context manager that converts format errors into `DamagedDataError`."""

    def __init__(self, disk: Disk, name: str) -> None:
        self._disk = disk
        self._name = name

    def __enter__(self) -> None:
        return None

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        failure: DamagedDataError
        if isinstance(error, SnapshotFormatError):
            failure = damaged(self._disk, self._name, error.position, error.detail)
        elif isinstance(error, UnknownVersionError):
            failure = too_new(self._disk, self._name, version=error.version, supported=VERSION)
        else:
            return
        raise failure from error


def _read_ends(file: DiskFile) -> tuple[SnapshotMeta, bytes]:
    size = file.size()
    meta = read_header(file, size)
    footer, footer_frame = read_footer(file, size)
    return dataclasses.replace(meta, image_hash=footer.image_hash), footer_frame


def _verify(file: DiskFile) -> SnapshotMeta:
    """Read a whole file back, verifying everything."""
    for _ in walk(file, file.size()):
        pass
    meta, _ = _read_ends(file)
    return meta


def _read_content_id(file: DiskFile) -> str:
    _, footer_frame = read_footer(file, file.size())
    return content_id(footer_frame)


def _require_space(disk: Disk, size: int) -> None:
    free = disk.free_bytes()
    if size > free:
        raise DiskFullError(f"a snapshot of {size} bytes needs more than the {free} free bytes")
