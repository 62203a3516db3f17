"""The write-ahead log (WAL), which makes term, vote and log entries durable.

`Wal` manages the segment files in `wal/`. It appends one frame per engine step, starts new
segments, tracks which write sequence numbers are durable, and removes segments that a snapshot
covers. The caller decides when to sync and compact.

Invariants: each step is one write; a durable write sequence number implies all earlier ones; a
segment is used only once its full length is on disk, so appending needs no new space; segments are
removed oldest first; after a failed write or sync, the object rejects further writes.

Only the replica's thread may call `Wal`. The exceptions are `prepare_segment`, `SyncJob.run`,
`ReadJob.run` and `remove_segments`, which share no mutable state with the rest and may run on a
worker.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from raftkv.encoding.framing import encode_frame_header
from raftkv.engine.ready import LogEntry, RecoveredLog, SnapshotRecord, WalRecord
from raftkv.errors import DiskFailedError, DiskFullError, NoSpaceAtSyncError
from raftkv.seams import Disk, DiskFile, Observer
from raftkv.storage.damage import damaged
from raftkv.storage.damaged_files import set_aside
from raftkv.storage.wal_format import (
    BATCH_HEAD,
    DIRECTORY,
    KIND_BATCH,
    MARK_SIZE,
    NEXT_NAME,
    RECORD_OVERHEAD,
    SEGMENT_HEADER_SIZE_MAX,
    URGENT_NAME,
    SegmentHeader,
    SyncedEnd,
    encode_mark,
    encode_records,
    encode_segment_header,
    segment_name,
)
from raftkv.storage.wal_reader import ReadJob
from raftkv.storage.wal_recovery import Recovery
from raftkv.storage.wal_segments import (
    ClosingMark,
    ExpectedFile,
    PreparedSegment,
    RecoveredWal,
    Segment,
    SegmentWriter,
    SyncJob,
    create_first,
    grow,
    make_segment,
    prepare,
    start_digest,
    write_preallocated,
)
from raftkv.types import Index, Term, WriteSequence

# Space in each segment that entries may not use. It is kept for hard state, configurations and sync
# marks, so that a node with a full disk can still vote and step down.
RESERVE_BYTES: Final = 64 * 1024
# A segment must fit a header, a few small batches and sync marks.
SEGMENT_BYTES_MIN: Final = 4096
# Overhead of a record beyond its payload.
RECORD_OVERHEAD_BYTES: Final = RECORD_OVERHEAD


class Wal:
    """The write-ahead log of one node; created by `recover`.

    Attributes:
        segment_bytes: Size of new segments.
        last_sequence: Highest write sequence number written.
        synced_sequence: Highest write sequence number that is durable.
        prepared: The file for the next segment, once it is ready.
    """

    def __init__(
        self,
        disk: Disk,
        *,
        segment_bytes: int,
        cluster_id: str,
        disk_id: str,
        recovered: RecoveredWal,
    ) -> None:
        last = recovered.segments[-1]
        self._disk = disk
        self.segment_bytes = segment_bytes
        self._cluster_id = cluster_id
        self._disk_id = disk_id
        self._segments = recovered.segments
        self._state = recovered.state
        self._index = recovered.index
        self._restart = recovered.restart
        self._restart_sequence = 0
        self.last_sequence = self.synced_sequence = WriteSequence(recovered.sequence)
        self._synced = recovered.synced
        kept_bytes = self._kept_bytes(reserve=False)
        self._overhead_bytes = SEGMENT_HEADER_SIZE_MAX + kept_bytes
        file = disk.open(segment_name(last.number))
        last.tail_position = last.end - MARK_SIZE
        last.tail = file.read(last.tail_position, MARK_SIZE)
        self._writer = SegmentWriter(last, file, recovered.digest, kept_bytes)
        self._writer.marked_end = last.end
        self.prepared: PreparedSegment | None = None
        self._unsynced: dict[int, DiskFile] = {}
        self._unmarked: list[tuple[Segment, DiskFile]] = []
        self._directory_changed = False
        self._job: SyncJob | None = None
        # Names of damaged segments, until their files are set aside, and the newest one's number.
        self._damaged: set[str] = set()
        self._newest_damaged = 0
        self._failed = False

    @classmethod
    def recover(
        cls,
        disk: Disk,
        *,
        segment_bytes: int,
        observer: Observer,
        cluster_id: str = "",
        disk_id: str = "",
        must_exist: bool = False,
        memory_bytes_max: int = sys.maxsize,
    ) -> tuple[Wal, RecoveredLog]:
        """Read the WAL, drop a torn tail, and open it for appending.

        Everything recovered is durable on return. In a new directory, creates the first segment.

        Args:
            disk: The data directory, locked by this process.
            segment_bytes: Size of new segments; at least `SEGMENT_BYTES_MIN`.
            observer: Receives `wal_tail_dropped` (file, position, bytes, segments, detail) if an
                unsynced tail is dropped.
            cluster_id: Segments of another cluster are rejected. Empty if not known yet.
            disk_id: Segments of another data directory are rejected.
            must_exist: Whether the identity file records that a WAL was created.
            memory_bytes_max: Limit on the returned entries that are known to be committed. Older
                ones stay on disk and can be read later.

        Raises:
            DamagedDataError: Durable data is damaged, missing, or from another cluster or
                directory. Nothing was changed.
            ConfigError: A segment's encryption key is missing. Nothing was changed.
            DiskFullError: There is no space for the first segment, or for the new segment that a
                key change requires.
            DiskFailedError: The disk failed.
            ValueError: `segment_bytes` is too small.
        """
        if segment_bytes < SEGMENT_BYTES_MIN:
            raise ValueError(
                f"segment_bytes must be at least {SEGMENT_BYTES_MIN}, got {segment_bytes}"
            )
        recovery = Recovery(
            disk,
            cluster_id=cluster_id,
            disk_id=disk_id,
            observer=observer,
            memory_bytes_max=memory_bytes_max,
        )
        recovered = recovery.run()
        if recovered is None:
            if must_exist:
                raise damaged(disk, DIRECTORY, 0, "all segments of the WAL are missing")
            recovered = create_first(
                disk, segment_bytes=segment_bytes, cluster_id=cluster_id, disk_id=disk_id
            )
        wal = cls(
            disk,
            segment_bytes=segment_bytes,
            cluster_id=cluster_id,
            disk_id=disk_id,
            recovered=recovered,
        )
        cipher = recovered.segments[-1].cipher
        if not disk.keys.is_newest(b"" if cipher is None else cipher.label):
            wal._rotate_for_key_change()
        log = RecoveredLog(
            hard_state=recovered.state.hard_state,
            base_index=Index(recovered.evicted.base_index),
            base_term=Term(recovered.evicted.base_term),
            entries=recovered.entries,
            commit_hint=Index(recovered.state.commit_hint),
            sequence=wal.last_sequence,
            evicted=recovered.evicted,
        )
        return wal, log

    # ---------------------------------------------------------- appending

    @property
    def last_index(self) -> Index:
        """Last index of the log."""
        return Index(self._state.last_index)

    def set_cluster_id(self, cluster_id: str) -> None:
        """Set the cluster id for the headers of future segments."""
        self._cluster_id = cluster_id

    def append(
        self,
        sequence: WriteSequence,
        records: Sequence[WalRecord],
        commit_hint: Index,
        *,
        reserve: bool = False,
    ) -> None:
        """Write the records of one Raft step as one frame, without making them durable.

        Until a sync job covers `sequence`, a crash may lose the frame. It is then lost as a whole,
        together with all later frames.

        Args:
            sequence: Must exceed all earlier ones; gaps are allowed.
            records: The records in order. Entries must continue the log without gaps.
            commit_hint: A lower bound of the commit index.
            reserve: Whether the frame may use the space kept for hard state, configurations and
                sync marks.

        Raises:
            DiskFullError: There is no space for a new segment; nothing has changed. Never raised
                for a frame of at most `room_bytes`.
            DiskFailedError: The node must stop.
            ValueError: The records do not continue the log. The node must stop.
        """
        parts, size = encode_records(records)
        self._begin(sequence, MARK_SIZE + self._writer.encryption_bytes + size, reserve=reserve)
        self._failed = True
        self._state.apply(records)
        segment = self._segments[-1]
        position = segment.end
        self._index.add(records, segment.number, position)
        for record in records:
            if type(record) is SnapshotRecord:
                self._restart = (segment.number, record.index)
                self._restart_sequence = sequence
        if commit_hint > self._state.commit_hint:
            self._state.commit_hint = commit_hint
        synced_segment, synced_position = self._synced
        parts[0] = BATCH_HEAD.pack(
            segment.tag,
            position,
            sequence,
            synced_segment,
            synced_position,
            commit_hint,
            len(records),
            0,
        )
        if segment.cipher is not None:
            head = parts[0]
            parts = [head, segment.cipher.seal(b"".join(parts[1:]), head)]
        header = encode_frame_header(KIND_BATCH, parts)
        self._writer.write(header, b"".join((header, *parts)))
        self._failed = False
        self.last_sequence = sequence
        self._unsynced[segment.number] = self._writer.file

    def may_mark(self, *, again: bool = False) -> bool:
        """Whether `mark` would write a sync mark."""
        return self.synced_sequence == self.last_sequence and self._writer.may_mark(again=again)

    def mark(self, sequence: WriteSequence, *, again: bool = False) -> bool:
        """Write a sync mark, which proves to recovery that everything before it was durable.

        Call this when everything is synced and no writes are pending, then sync again. Recovery
        never mistakes damage before a mark for a torn tail.

        Args:
            sequence: Must exceed all earlier ones; used only if a mark is written.
            again: Write one even after a mark, unless it would use the segment's reserve.

        Returns:
            Whether a mark was written. False if the last frame is already a mark, if a write is
            unsynced, or if the segment has no room left for one.
        """
        if not self.may_mark(again=again):
            return False
        self._begin(sequence, MARK_SIZE, reserve=True)
        self._failed = True
        self._writer.mark(sequence, self._synced, self._state.commit_hint)
        self._failed = False
        self.last_sequence = sequence
        self._unsynced[self._writer.segment.number] = self._writer.file
        return True

    def _begin(self, sequence: int, size: int, *, reserve: bool) -> None:
        """Check the order of writes and make room for a frame of `size` bytes."""
        if self._failed:
            raise DiskFailedError("the WAL has failed and cannot be written")
        if sequence <= self.last_sequence:
            raise ValueError(f"write out of sequence: got {sequence} after {self.last_sequence}")
        limit = self._writer.reserve_limit if reserve else self._writer.entry_limit
        if self._writer.segment.end + size > limit:
            self._start_segment(size, reserve=reserve)

    # ----------------------------------------------------------- segments

    def frame_bytes(self, records: Sequence[WalRecord]) -> int:
        """Size of the frame that `append` would write for these records, in bytes."""
        return MARK_SIZE + self._writer.encryption_bytes + encode_records(records)[1]

    def room_bytes(self) -> int:
        """Return the size of the largest frame that can be appended without allocating.

        That is the rest of the current segment or all of the prepared one, whichever is larger,
        minus the reserve. A small value does not imply a full disk: the next segment may not have
        been prepared yet.
        """
        prepared = self.prepared
        whole = 0 if prepared is None else prepared.size - self._overhead_bytes
        return max(0, self._writer.entry_limit - self._writer.segment.end, whole)

    def needs_segment(self) -> bool:
        """Whether the next segment still has to be prepared."""
        return self.prepared is None

    @property
    def path(self) -> str:
        """Path of the data directory, for messages about disk space."""
        return self._disk.path("")

    @property
    def has_old_segments(self) -> bool:
        """Whether a snapshot of all applied entries could free a segment."""
        return len(self._segments) > 1

    @property
    def has_outdated_segments(self) -> bool:
        """Whether any segment does not match the current encryption key setting."""
        is_newest = self._disk.keys.is_newest
        labels = [b"" if one.cipher is None else one.cipher.label for one in self._segments]
        return not all(map(is_newest, labels))

    def is_cut(self, index: Index) -> bool:
        """Whether `compact` has already dropped all segments that `index` covers.

        It keeps a segment until the continuation of the log in the next one is durable.
        """
        return len(self._segments) == 1 or self._segments[1].base_index > index

    def missing_bytes(self, frame_bytes: int = 0) -> int:
        """Return how many bytes must be freed after a segment allocation failed.

        If there appears to be enough space, a quota or another limit applies, and the result is the
        whole segment size.
        """
        needed = self._overhead_bytes + frame_bytes
        needed = max(self.segment_bytes, needed)
        free = self._disk.free_bytes()
        return needed - free if free < needed else needed

    def can_take_segment(self, frame_bytes: int) -> bool:
        """Whether there appears to be space to start a segment without a prepared one.

        Requires twice the size, since the worker may be allocating a segment at the same time.
        """
        needed = self._overhead_bytes + frame_bytes
        return self._disk.free_bytes() >= 2 * max(self.segment_bytes, needed)

    def prepare_segment(self, frame_bytes: int = 0) -> None:
        """Preallocate the next segment. Blocks; run it on a worker.

        Repeated calls are harmless. Calls must not overlap each other, and a call with
        `frame_bytes` must not overlap `append`.

        Args:
            frame_bytes: Make the segment large enough for a frame of this size, even if one is
                already prepared. Pass 0 while the log is being written and synced; the allocation
                then delays those syncs as little as possible.

        Raises:
            DiskFullError: There is no space; a partial allocation is released.
            DiskFailedError: The node must stop.
        """
        needed = self._overhead_bytes + frame_bytes
        prepared = self.prepared
        if prepared is None:
            size = max(self.segment_bytes, needed)
            self.prepared = prepare(self._disk, NEXT_NAME, size, spread=not frame_bytes)
        elif prepared.size < needed:
            self.prepared = self._grown(prepared, needed)

    def _kept_bytes(self, *, reserve: bool) -> int:
        """Bytes reserved at the end of a segment, which a frame may not use."""
        if reserve:
            return MARK_SIZE
        return MARK_SIZE + min(RESERVE_BYTES, self.segment_bytes // 8)

    def _start_segment(self, frame_size: int, *, reserve: bool) -> None:
        """Switch to a new segment that has room for a frame of `frame_size` bytes."""
        needed = SEGMENT_HEADER_SIZE_MAX + frame_size + self._kept_bytes(reserve=reserve)
        prepared = self._take_prepared(needed)
        previous = self._segments[-1]
        number = previous.number + 1
        cipher = self._disk.keys.new_cipher()
        header = SegmentHeader(
            number=number,
            size=prepared.size,
            sequence=self.last_sequence,
            base_index=self._state.last_index,
            base_term=self._state.last_term or 0,
            commit_hint=self._state.commit_hint,
            hard_state=self._state.hard_state,
            synced=self._synced,
            previous_end=previous.end,
            previous_digest=self._writer.digest.digest(),
            cluster_id=self._cluster_id,
            disk_id=self._disk_id,
            label=b"" if cipher is None else cipher.label,
        )
        frame = encode_segment_header(header)
        self._failed = True
        write_preallocated(prepared.file, frame, 0)
        self._disk.rename(prepared.name, segment_name(number))
        self._failed = False
        self._unmarked.append((previous, self._writer.file))
        self._directory_changed = True
        segment = make_segment(header, frame, cipher)
        self._segments.append(segment)
        self._writer = SegmentWriter(
            segment, prepared.file, start_digest(frame), self._kept_bytes(reserve=False)
        )

    def _rotate_for_key_change(self) -> None:
        """Durably switch to a new segment, so that later writes use the current key setting.

        Raises:
            DiskFullError: There is no space for the segment; nothing has changed.
        """
        try:
            self._start_segment(MARK_SIZE, reserve=False)
        except DiskFullError:
            self.close()
            raise
        self.mark(WriteSequence(self.last_sequence + 1))
        job = self.sync_job()
        if job is not None:
            job.run()
            self.finished(job)

    def _take_prepared(self, needed: int) -> PreparedSegment:
        """Return a file of at least `needed` bytes; changes nothing if there is no space."""
        if not self._disk.exists(NEXT_NAME):
            self.discard_prepared()
        prepared = self.prepared
        if prepared is None:
            return prepare(self._disk, URGENT_NAME, max(self.segment_bytes, needed), spread=False)
        if prepared.size < needed:
            # A single frame may be larger than a whole segment.
            prepared = self._grown(prepared, needed)
        self.prepared = None
        return prepared

    def _grown(self, prepared: PreparedSegment, needed: int) -> PreparedSegment:
        try:
            return grow(prepared, needed)
        except NoSpaceAtSyncError as error:
            # The file's content on disk is now unknown. Discard it and prepare another later.
            self.prepared = None
            prepared.file.close()
            self._disk.remove(prepared.name)
            raise DiskFullError(str(error)) from error

    # ------------------------------------------------------------- syncing

    def sync_job(self) -> SyncJob | None:
        """Return a job that makes everything written so far durable.

        Returns:
            None when everything is durable, or while another job is in flight.
        """
        if self._job is not None or self.last_sequence == self.synced_sequence:
            return None
        marks = []
        for segment, file in self._unmarked:
            following = self._segments[segment.number + 1 - self._segments[0].number]
            synced = SyncedEnd(following.number, following.end)
            frame = encode_mark(
                segment.tag, segment.end, self.last_sequence, synced, self._state.commit_hint
            )
            marks.append(ClosingMark(segment, file, frame))
        self._job = SyncJob(
            disk=self._disk,
            sequence=self.last_sequence,
            end=SyncedEnd(self._segments[-1].number, self._writer.segment.end),
            files=self._unsynced,
            directory=self._directory_changed,
            marks=marks,
        )
        self._unsynced = {}
        self._unmarked = []
        self._directory_changed = False
        return self._job

    @property
    def has_unsynced_segment(self) -> bool:
        """Whether a full segment awaits a sync job, which also closes its file.

        A caller that does not otherwise sync must run a job when this is true. Until then,
        compaction cannot remove that segment.
        """
        return bool(self._unmarked)

    def finished(self, job: SyncJob) -> None:
        """Record that a sync job has completed successfully.

        Raises:
            ValueError: `job` is not the job in flight.
        """
        if job is not self._job:
            raise ValueError("cannot finish a WAL sync that is not in progress")
        self._job = None
        self.synced_sequence = job.sequence
        self._synced = job.end
        for segment, file, _ in job.marks:
            segment.marked = True
            file.close()

    # ---------------------------------------------------------- compaction

    def retained_from(self) -> Index:
        """Return the first index that the segment files still contain."""
        oldest = self._segments[0]
        if self._restart is not None and self._restart[0] >= oldest.number:
            return Index(self._restart[1] + 1)
        return Index(oldest.base_index + 1)

    def log_bytes(self) -> int:
        """Return the total size of all frames, excluding preallocated space."""
        return sum(segment.end for segment in self._segments)

    def compact(self, index: Index) -> list[str]:
        """Drop the segments whose entries are all at or below `index`, without deleting them.

        Args:
            index: A committed index that a durable snapshot covers.

        Returns:
            File names to pass to `remove_segments`, oldest first.
        """
        names = []
        while len(self._segments) > 1:
            oldest, following = self._segments[0], self._segments[1]
            if not oldest.marked or following.number > self._synced.segment:
                break
            if following.base_index > index and not self._is_before_restart(oldest, index):
                break
            del self._segments[0]
            names.append(segment_name(oldest.number))
        if names:
            self._index.forget_before(self._segments[0].number)
        return names

    def _is_before_restart(self, segment: Segment, index: int) -> bool:
        """Whether a durable snapshot record in a later segment supersedes this segment."""
        if self._restart is None or self._restart_sequence > self.synced_sequence:
            return False
        number, restart_index = self._restart
        return segment.number < number and restart_index <= index

    def remove_segments(self, names: Sequence[str]) -> None:
        """Delete the files that `compact` returned. Blocks; may run on a worker.

        Each removal is made durable before the next, so that a crash leaves no gap.

        Raises:
            DiskFailedError: The node must stop.
        """
        for name in names:
            if name in self._damaged:
                self._damaged.remove(name)
                set_aside(self._disk, name)
            self._disk.remove(name)
            self._disk.sync_directory(DIRECTORY)

    # -------------------------------------------------------------- repair

    def expected_files(self) -> list[ExpectedFile]:
        """Return the files that must exist, oldest first."""
        *closed, last = self._segments
        files = [one.expected_file(None) for one in closed]
        files.append(last.expected_file(self._writer.file.inode()))
        if (prepared := self.prepared) is not None:
            files.append(ExpectedFile(prepared.name, prepared.size, prepared.file.inode()))
        return files

    def segment_copies(self) -> list[Segment]:
        """Return the state of each segment, for use on another thread."""
        return [replace(one) for one in self._segments]

    def discard_prepared(self) -> bool:
        """Give up the prepared segment; return whether there was one."""
        prepared, self.prepared = self.prepared, None
        if prepared is not None:
            prepared.file.close()
        return prepared is not None

    def note_damaged(self, name: str, *, stray_position: int | None) -> bool:
        """Record that a segment is damaged or missing; return False if that is outdated.

        Args:
            name: Name of its file.
            stray_position: Set if all that was found is a used byte at this offset.
        """
        for one in self._segments:
            if segment_name(one.number) == name:
                used = one.end if one is self._writer.segment else one.end + MARK_SIZE
                if stray_position is not None and stray_position < used:
                    return False
                self._damaged.add(name)
                self._newest_damaged = max(self._newest_damaged, one.number)
                return True
        return False

    @property
    def is_damaged(self) -> bool:
        """Whether `compact` has yet to drop a damaged segment."""
        return self._newest_damaged >= self._segments[0].number

    @property
    def needs_rewrite(self) -> bool:
        """Whether the log still depends on a damaged segment."""
        restart = self._restart
        return self.is_damaged and (restart is None or restart[0] <= self._newest_damaged)

    def rewrite(self, sequence: WriteSequence, records: Sequence[WalRecord]) -> None:
        """Write the whole log as the first frame of a new segment, which needs no earlier one.

        The header holds the term and the vote. If the frame is torn, the header still names the
        last index, so recovery cannot take a shorter log for the whole.

        Args:
            sequence: As for `append`.
            records: A `SnapshotRecord` of the log's base, and every entry after it.

        Raises:
            DiskFullError: There is no space for the segment; nothing has changed.
            DiskFailedError: The node must stop.
        """
        self._start_segment(self.frame_bytes(records), reserve=False)
        self.append(sequence, records, Index(self._state.commit_hint))

    # ------------------------------------------------------------- reading

    def read_job(self, first: Index, last: Index, bytes_max: int) -> ReadJob:
        """Return a job that reads entries from the files and may run on any thread.

        Args:
            first: First index to read; at least `retained_from`.
            last: Last index to read; clamped to the end of the log.
            bytes_max: Limit on the total size of the commands. At least one entry is read.

        Raises:
            ValueError: `first` has been compacted.
        """
        if first < self.retained_from():
            raise ValueError(
                f"entry {first} is compacted; the log starts at {self.retained_from()}"
            )
        ends = {segment.number: segment.end for segment in self._segments}
        tags = {segment.number: segment.tag for segment in self._segments}
        ciphers = {segment.number: segment.cipher for segment in self._segments}
        last = Index(min(last, self._state.last_index))
        extents = self._index.plan(first, last, ends, tags, bytes_max)
        return ReadJob(self._disk, extents, bytes_max, ciphers)

    def read(self, first: Index, last: Index, bytes_max: int) -> list[LogEntry]:
        """Read entries synchronously; see `read_job`."""
        return self.read_job(first, last, bytes_max).run()

    def close(self) -> None:
        """Close all files without syncing."""
        self._failed = True
        self._writer.file.close()
        for _, file in self._unmarked:
            file.close()
        if self.prepared is not None:
            self.prepared.file.close()
