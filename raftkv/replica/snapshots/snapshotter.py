"""Takes snapshots of the store; `replica.snapshots.compactor` deletes the log that they cover.

A snapshot is taken on request, or once an interval of log has been applied since the last one
(`replica.snapshots.schedule`). The main thread encodes the store piece by piece. The background
worker compresses and writes one piece at a time, then reads the file back in pieces, with a pause
after each while clients need the node (ADR 32). Once a restart would take long, it keeps pace with
the writes (ADR 89).

The file gets its final name only once a checkpoint at or after its index shows that a quorum has
the same data in memory (`replica.snapshots.checkpoints`). A bit flip in this node's memory must not
become permanent or spread to other nodes. A witness has no such data, and waits for no checkpoint.

Invariants: the log is never cut before the snapshot that covers it is durable and verified; the
previous snapshot is kept until then; a full disk ends the attempt, not the node.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import Final

from raftkv.engine.core import RaftCore
from raftkv.engine.ready import SnapshotTaken
from raftkv.errors import DiskFullError
from raftkv.kv.catalog import cluster_version
from raftkv.kv.snapshot.writer import StateSnapshot
from raftkv.kv.store import KvStore
from raftkv.replica.log.disk_reserve import store_bytes
from raftkv.replica.log.disk_space import DiskSpaceGuard
from raftkv.replica.runtime.demand import Demand
from raftkv.replica.snapshots.compactor import Compactor
from raftkv.replica.snapshots.corruption_check import CorruptionCheck, Verdict
from raftkv.replica.snapshots.schedule import SnapshotSchedule
from raftkv.seams import (
    DISK_FULL,
    NO_LEADER,
    SNAPSHOT_DAMAGED,
    STATES_DIFFER,
    Clock,
    Completion,
    Failure,
    Observer,
    Worker,
)
from raftkv.storage.damage import FILE_DAMAGE
from raftkv.storage.snapshots import SnapshotStore, SnapshotWriter
from raftkv.types import Configuration, Index, SnapshotMeta, SnapshotStats, Term

# Minimum time between the starts of two pieces, unless the node is idle. A piece takes about 2 ms
# across two threads, so a snapshot leaves three quarters of the time to clients, and takes about
# 1.5 s per 100,000 small keys.
PIECE_INTERVAL_MS: Final = 8
# Pieces taken at once, without a pause, while writes make the snapshot retain too much memory or
# the next snapshot is overdue.
PRESSED_PIECES: Final = 3
# So many if the values that it retains could also exhaust the memory.
_URGENT_PIECES: Final = 12
# To keep pace with the writes, a piece is written, or a chunk read back, for so much apply time.
_APPLY_MS_PER_PIECE: Final = 2
_APPLY_MS_PER_CHUNK: Final = 1
# Limit: pieces or chunks taken at once for that reason.
PACED_MAX: Final = 8
# A snapshot is overdue at this multiple of the interval. A single large value would reach a
# multiple of 1.
OVERDUE_SHARE: Final = 2
# How long a due snapshot waits for a checkpoint before it is taken without one.
CHECKPOINT_WAIT_MS: Final = 1000
# An unconfirmed snapshot requests another checkpoint after this time, because some nodes may have
# missed the last one.
RECHECK_MS: Final = 2000
# Limit: how long a snapshot waits for confirmation, plus twice the time it took to write.
PATIENCE_MS: Final = 30_000
# The same limit while the disk is full, when no checkpoint can be appended.
PATIENCE_FULL_MS: Final = 5000
# While the nodes differ and no quorum agrees, snapshots are discarded until the log reaches this
# multiple of the interval.
DIFFERENCE_SHARE: Final = 8
# The other nodes hash at their usual pace, which is up to this many times slower than a repair's.
URGENT_SHARE: Final = 8
# Limit: files in a row that may be damaged while they are written. After that the node stops.
DAMAGED_MAX: Final = 2


class _Attempt:
    """One snapshot that is being written.

    Attributes:
        next_ms: When the next piece or step is due. None while the worker has one, and while the
            written file waits for a quorum.
        steps: The steps that finish the file, once a quorum has confirmed its data.
        has_checkpoint: A checkpoint that could confirm it has been applied.
        size_bytes: Accounted size of the frozen store.
        encoding_ms: The main thread's time for the pieces so far.
        encoded_bytes: Their size.
        replay_ms: The schedule's value when the worker got its last job.
        bounds_replay: The log has reached an interval of apply time.
    """

    def __init__(
        self,
        state_snapshot: StateSnapshot,
        writer: SnapshotWriter,
        meta: SnapshotMeta,
        *,
        now_ms: int,
        at_checkpoint: bool,
        size_bytes: int,
        replay_ms: int,
    ) -> None:
        self.state_snapshot = state_snapshot
        self.pieces: Iterator[bytes] = state_snapshot.slices()
        self.writer = writer
        self.index = meta.index
        self.at_checkpoint = self.has_checkpoint = at_checkpoint
        self.started_ms = now_ms
        self.next_ms: int | None = now_ms
        self.steps: Iterator[SnapshotMeta | None] | None = None
        self.is_written = False
        self.written_ms: int | None = None
        self.size_bytes = size_bytes
        self.encoding_ms = self.encoded_bytes = 0
        self.replay_ms = replay_ms
        self.bounds_replay = False
        self._meta = meta

    def meta(self) -> SnapshotMeta:
        """Return the snapshot's metadata; valid once all of its data has been encoded."""
        if self.state_snapshot.image_hash is None:
            raise AssertionError("snapshot metadata was requested before encoding had finished")
        return replace(self._meta, image_hash=self.state_snapshot.image_hash)


def _write_all(writer: SnapshotWriter, pieces: Sequence[bytes]) -> None:
    for piece in pieces:
        writer.write(piece)


def _take_steps(steps: Iterator[SnapshotMeta | None], count: int) -> SnapshotMeta | None:
    return list(islice(steps, count))[-1]


def snapshot_meta(
    state_snapshot: StateSnapshot, term: Term, configuration: Configuration
) -> SnapshotMeta:
    """Return a snapshot's metadata without its hash, which is known only at the end."""
    meta = state_snapshot.meta
    return SnapshotMeta(
        index=Index(meta.applied_index),
        term=term,
        configuration=configuration,
        state_hash=meta.state_hash,
        image_hash=b"",
        log_time_ms=meta.log_time_ms,
        lease_time_ms=meta.lease_time_ms,
        revision=meta.revision,
        keys=meta.key_count,
    )


class Snapshotter:
    """Takes a snapshot when one is due or requested.

    Attributes:
        took_pieces: Whether the last call to `turn` encoded snapshot data.
        wants_checkpoint: Whether a snapshot needs a checkpoint, to start at or to be confirmed by.
        is_urgent: A repair waits for the snapshot, and the node acknowledges nothing until then.
    """

    def __init__(
        self,
        *,
        core: RaftCore,
        clock: Clock,
        snapshots: SnapshotStore,
        background: Worker,
        observer: Observer,
        schedule: SnapshotSchedule,
        compactor: Compactor,
        corruption_check: CorruptionCheck,
        space: DiskSpaceGuard,
        demand: Demand,
        deliver: Callable[[SnapshotTaken], None],
        wake: Callable[[], None],
        synced_sequence: Callable[[], int],
        repair: Callable[[BaseException], None],
        fail: Callable[[BaseException], None],
    ) -> None:
        self._core = core
        self._clock = clock
        self._snapshots = snapshots
        self._background = background
        self._observer = observer
        self._schedule = schedule
        self._compactor = compactor
        self._corruption_check = corruption_check
        self._space = space
        self._demand = demand
        self._deliver = deliver
        self._wake = wake
        self._fail = fail
        self._synced_sequence = synced_sequence
        self._repair = repair
        self._now_ms = self._damaged_count = 0
        self._attempt: _Attempt | None = None
        self._requests: list[Completion] = []
        self._waiting: list[Completion] = []
        self._due_ms: int | None = None
        self.took_pieces = self.wants_checkpoint = self.is_urgent = False

    def saving(self, revision: int) -> SnapshotStats:
        """Return the snapshot status, given the store's current revision."""
        return self._schedule.stats(revision, in_progress=self._attempt is not None)

    def request(self, completion: Completion) -> None:
        """Take a snapshot soon; `completion` receives its log index."""
        self._requests.append(completion)

    @property
    def is_busy(self) -> bool:
        """Whether a snapshot is in progress or has been requested."""
        return self._attempt is not None or bool(self._requests)

    def turn(self, store: KvStore, now_ms: int) -> None:
        """Start a snapshot if one is due, or continue the one in progress."""
        self.took_pieces = self.wants_checkpoint = False
        self._now_ms = now_ms
        self._schedule.measure(store, now_ms)
        if self._compactor.owes_reserve:
            self._compactor.settle()
        if self._attempt is not None:
            self._continue(self._attempt, now_ms)
            # Ask early: the leader sends only so much to a node that acknowledges nothing.
            self.wants_checkpoint |= self._repair_lacks_checkpoint()
            return
        if self._may_go_back(store):
            requests, self._requests = self._requests, []
            for completion in requests:
                completion.fail(NO_LEADER)
            return
        if self._compactor.is_clearing:
            return
        is_short = self._space.missing_bytes > 0 and self._compactor.frees_log_space(store, now_ms)
        # In the middle of a chunked command, a snapshot would add load and save half a value.
        due_intervals = OVERDUE_SHARE if store.status.has_incomplete_command else 1
        is_due = self._requests or is_short or self._schedule.intervals >= due_intervals
        if not is_due:
            self._due_ms = None
            self._compactor.keep_reserve(store, now_ms)
            return
        if self._schedule.covers(store.applied_index):
            self._waiting, self._requests = self._requests, []
            self._answer(self._schedule.snapshot_index)
            return
        if self._due_ms is None:
            self._due_ms = now_ms
        if now_ms - self._due_ms < CHECKPOINT_WAIT_MS and self._awaits_checkpoint():
            self.wants_checkpoint = True
        else:
            self._start(store, now_ms, at_checkpoint=False)

    def _may_go_back(self, store: KvStore) -> bool:
        """Whether the other nodes may all be too old, so that this one must return to its release.

        That release may be unable to read a new snapshot. Only a repair matters more.
        """
        is_old = store.cluster_version < cluster_version.OLDEST_SERVED
        return is_old and self._core.leader_id is None and not self.is_urgent

    def _repair_lacks_checkpoint(self) -> bool:
        attempt = self._attempt
        if not self.is_urgent or attempt is None or attempt.steps is not None:
            return False
        return not attempt.has_checkpoint and self._awaits_checkpoint()

    def _awaits_checkpoint(self) -> bool:
        core = self._core
        if self.is_urgent and (core.leader_id is None or core.configuration.quorum == 1):
            return False
        return not core.is_witness

    def join(self, store: KvStore, now_ms: int) -> bool:
        """Take the snapshot at this checkpoint if it is due, or soon would be.

        Returns:
            Whether a snapshot of this index has started, so that its hash will be reported.
        """
        self._schedule.measure(store, now_ms)
        if self._attempt is not None:
            self._attempt.has_checkpoint = True
        is_due = self._requests or 2 * self._schedule.intervals >= 1
        is_due = is_due or self._due_ms is not None
        is_idle = self._attempt is None and not self._compactor.is_clearing
        if is_idle and is_due:
            self._start(store, now_ms, at_checkpoint=True)
            return self._attempt is not None
        return False

    def _start(self, store: KvStore, now_ms: int, *, at_checkpoint: bool) -> None:
        self._waiting, self._requests = self._requests, []
        self._due_ms = None
        index = Index(store.applied_index)
        term = self._core.log.term_at(index)
        if term is None:
            raise AssertionError(f"applied entry {index} is not in the log")
        self._schedule.note_started()
        state_snapshot = store.start_snapshot()
        meta = snapshot_meta(state_snapshot, Term(term), self._core.configuration_at(index))
        try:
            writer = self._snapshots.writer(meta)
        except DiskFullError:
            state_snapshot.close()
            self._give_up(DISK_FULL)
            return
        self._attempt = _Attempt(
            state_snapshot,
            writer,
            meta,
            now_ms=now_ms,
            at_checkpoint=at_checkpoint,
            size_bytes=store_bytes(store),
            replay_ms=self._schedule.replay_ms,
        )
        self._continue(self._attempt, now_ms)

    def next_ms(self) -> int | None:
        """Return the monotonic time at which `turn` next has work to do."""
        return None if self._attempt is None else self._attempt.next_ms

    def _continue(self, attempt: _Attempt, now_ms: int) -> None:
        """Write more snapshot data if that is due, or check whether a quorum has confirmed it."""
        if attempt.next_ms is None and not attempt.is_written:
            return
        if self._schedule.covers(attempt.index):
            # A snapshot received from the leader in the meantime covers more.
            self._attempt = None
            attempt.state_snapshot.close()
            self._compactor.clear(attempt.writer)
            self._answer(self._schedule.snapshot_index)
        elif attempt.next_ms is None:
            self._confirm(attempt, now_ms)
        elif now_ms >= attempt.next_ms or self._is_pressed(attempt) or self._demand.is_idle(now_ms):
            if attempt.steps is not None:
                count = self._paced_count(attempt, _APPLY_MS_PER_CHUNK)
                job = partial(_take_steps, attempt.steps, count)
                self._submit(attempt, job, self._step_done, now_ms)
            else:
                self._write_pieces(attempt, now_ms)

    def _is_pressed(self, attempt: _Attempt) -> bool:
        # The replay includes the log from before a crash, which each further crash would lengthen.
        is_overdue = max(self._schedule.intervals, self._schedule.replay_intervals) >= OVERDUE_SHARE
        return is_overdue or self.is_urgent or attempt.state_snapshot.retains_too_much

    def _paced_count(self, attempt: _Attempt, apply_ms_each: int) -> int:
        """Return the size of a job that makes up for the writes since the last one."""
        if self._schedule.replay_intervals >= 1:
            attempt.bounds_replay = True
        applied_ms = self._schedule.replay_ms - attempt.replay_ms if attempt.bounds_replay else 0
        return max(1, min(applied_ms // apply_ms_each, PACED_MAX))

    def _write_pieces(self, attempt: _Attempt, now_ms: int) -> None:
        """Pass more snapshot data to the worker, or record that all of it has been written."""
        count = PRESSED_PIECES if self._is_pressed(attempt) else 1
        if count > 1 and attempt.state_snapshot.is_short_of_memory:
            count = _URGENT_PIECES
        count = max(count, self._paced_count(attempt, _APPLY_MS_PER_PIECE))
        begun_ms = self._clock.now_ms()
        pieces = list(islice(attempt.pieces, count))
        attempt.encoding_ms += self._clock.now_ms() - begun_ms
        attempt.encoded_bytes += sum(map(len, pieces))
        if pieces:
            self.took_pieces = True
            job = partial(_write_all, attempt.writer, pieces)
            self._submit(attempt, job, self._worked, now_ms)
            return
        attempt.next_ms = None
        attempt.is_written = True
        self._schedule.note_encoded(attempt.size_bytes, attempt.encoding_ms, attempt.encoded_bytes)
        if attempt.at_checkpoint or (self.is_urgent and not self._core.is_witness):
            self._corruption_check.note_snapshot_hash(attempt.index, attempt.meta().image_hash)
        self._wake()

    def _submit[T](
        self,
        attempt: _Attempt,
        job: Callable[[], T],
        done: Callable[[_Attempt, int, T | BaseException], None],
        now_ms: int,
    ) -> None:
        attempt.next_ms = None
        attempt.replay_ms = self._schedule.replay_ms
        self._background.submit(job, partial(done, attempt, now_ms + PIECE_INTERVAL_MS))

    def _worked(self, attempt: _Attempt, next_ms: int, outcome: object) -> None:
        if isinstance(outcome, BaseException):
            self._abort(attempt, outcome)
            return
        attempt.next_ms = next_ms
        self._wake()

    def _step_done(
        self, attempt: _Attempt, next_ms: int, outcome: SnapshotMeta | BaseException | None
    ) -> None:
        if outcome is None or isinstance(outcome, BaseException):
            self._worked(attempt, next_ms, outcome)
        else:
            self._finished(attempt, outcome, next_ms - PIECE_INTERVAL_MS - attempt.started_ms)

    def _confirm(self, attempt: _Attempt, now_ms: int) -> None:
        """Finish the snapshot once a quorum is known to have the same data."""
        if self._core.is_witness:
            # After a crash, a snapshot beyond the log would replace entries that it must keep.
            # During a repair, the engine is not told what is synced.
            log = self._core.log
            if log.durable_index() >= attempt.index or (
                self.is_urgent
                and self._synced_sequence() >= log.acknowledgement_depends(attempt.index)
            ):
                self._finish(attempt, now_ms)
            return
        if attempt.written_ms is None:
            attempt.written_ms = now_ms
        waited_ms = now_ms - attempt.written_ms
        verdict = self._corruption_check.verdict(attempt.index, self._core.configuration)
        if verdict is not Verdict.AGREED:
            patience_ms = PATIENCE_FULL_MS if self._space.full else PATIENCE_MS
            if self.is_urgent and self._core.leader_id is None:
                # The election may be waiting for this node's vote.
                patience_ms = RECHECK_MS
            share = URGENT_SHARE if self.is_urgent else 2
            patience_ms += share * (attempt.written_ms - attempt.started_ms)
            if verdict is Verdict.OPEN and self._cannot_be_confirmed():
                patience_ms = RECHECK_MS
            if waited_ms < patience_ms:
                self.wants_checkpoint = waited_ms >= RECHECK_MS
                return
            bound = DIFFERENCE_SHARE * self._schedule.interval_bytes
            if verdict is Verdict.DIFFERS and (
                self.is_urgent or self._schedule.uncovered_bytes < bound
            ):
                self._abandon(attempt, STATES_DIFFER)
                return
            self._observer.event("snapshot_unverified", index=attempt.index)
        self._finish(attempt, now_ms)

    def _cannot_be_confirmed(self) -> bool:
        """Whether no checkpoint can arrive, or too few data voters are left to compare one."""
        core = self._core
        is_behind = self._corruption_check.commit_index_of(core.leader_id) > core.log.last_index
        if is_behind and self._repair_lacks_checkpoint():
            return True
        if not core.configuration.witnesses:
            return False
        linked = {core.node_id, *(peer.id for peer in core.peer_statuses() if peer.connected)}
        count = sum(voter.id in linked for voter in core.configuration.data_voters)
        return count < core.configuration.data_majority

    def _finish(self, attempt: _Attempt, now_ms: int) -> None:
        attempt.is_written = False
        attempt.steps = attempt.writer.finish(attempt.meta())
        attempt.next_ms = now_ms
        self._continue(attempt, now_ms)

    def _abort(self, attempt: _Attempt, error: BaseException) -> None:
        if isinstance(error, DiskFullError):
            self._abandon(attempt, DISK_FULL)
            return
        if isinstance(error, FILE_DAMAGE) and self._damaged_count < DAMAGED_MAX:
            self._damaged_count += 1
            self._abandon(attempt, SNAPSHOT_DAMAGED)
            self._repair(error)
            return
        self._attempt = None
        attempt.state_snapshot.close()
        self._fail(error)

    def _abandon(self, attempt: _Attempt, failure: Failure) -> None:
        self._attempt = None
        attempt.state_snapshot.close()
        self._compactor.clear(attempt.writer)
        self._give_up(failure)

    def _give_up(self, failure: Failure) -> None:
        self._observer.event("snapshot_postponed", reason=failure.reason)
        self._schedule.note_failed()
        self._compactor.note_failed(self._now_ms)
        waiting, self._waiting = self._waiting, []
        for completion in waiting:
            completion.fail(failure)

    def _finished(self, attempt: _Attempt, taken: SnapshotMeta, duration_ms: int) -> None:
        self._attempt = None
        self._damaged_count = 0
        # Delivering runs a turn, which may start the next attempt for other requests.
        waiting, self._waiting = self._waiting, []
        if self._schedule.note_taken(taken, duration_ms):
            first = self._compactor.keep_from(taken.index, for_absent=attempt.bounds_replay)
            self._deliver(SnapshotTaken(taken, first))
        self._observer.event("snapshot_taken", index=taken.index, keys=taken.keys)
        self._compactor.note_taken()
        for completion in waiting:
            completion.resolve([int(taken.index)])

    def _answer(self, index: Index) -> None:
        waiting, self._waiting = self._waiting, []
        for completion in waiting:
            completion.resolve([int(index)])

    def close(self, failure: Failure) -> None:
        """Fail all waiting requests, because the node is stopping."""
        waiting, self._waiting, self._requests = self._waiting + self._requests, [], []
        for completion in waiting:
            completion.fail(failure)
