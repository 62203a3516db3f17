"""Serves backups to clients: this node's snapshot files, and the applied log after them.

A reader asks for one block at a time, so a slow one costs no memory. It holds at most an open file,
and a part of the log that the snapshotter bounds. Both are released when it falls silent.

Invariants: a backup or a read of the log starts only once this node has applied everything that
was committed when it was requested; no entry or snapshot is served before it is applied; a failed
read fails its request, never the node, and has the files checked.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from raftkv.engine.core import RaftCore
from raftkv.engine.ready import KIND_NOOP, LogEntry
from raftkv.errors import RaftKvError
from raftkv.kv.catalog.opcodes import ErrorReply
from raftkv.kv.store import KvStore
from raftkv.replica.writes.delivery import deliver
from raftkv.seams import NO_LEADER, NOT_LEADER, Completion, Failure, Observer, Worker
from raftkv.storage.apply_marker import APPLYING
from raftkv.storage.damage import FILE_DAMAGE
from raftkv.storage.identity import Identity
from raftkv.storage.snapshots import RawSnapshot, SnapshotStore, index_of
from raftkv.storage.wal import Wal
from raftkv.types import Index, Pairs

# Limit: bytes per reply, unless one entry is larger. Sending them takes well under a millisecond.
BLOCK_BYTES: Final = 256 * 1024
# A reader that is silent for this long no longer holds its snapshot file or the log.
SILENCE_MS_MAX: Final = 60_000
# Limit: snapshot files kept open. An open file takes disk space even after it was pruned.
OPEN_FILES_MAX: Final = 4
# Limit: state hashes kept of the entries at which readers stopped, and may resume much later.
END_HASHES_MAX: Final = 64

_NO_OP: Final = bytes((KIND_NOOP,))


@dataclass(slots=True)
class _Reader:
    """What one client holds.

    Attributes:
        heard_ms: Time of its last request.
        snapshot_index: The snapshot that it is reading, or 0.
        log_index: It needs the entries after this index; None if it does not follow the log.
    """

    heard_ms: int
    snapshot_index: int = 0
    log_index: Index | None = None


class _OpenFiles:
    """The snapshot files that are being read. Used only on the worker that also prunes them."""

    def __init__(self, snapshots: SnapshotStore) -> None:
        self._snapshots = snapshots
        self._files: dict[int, RawSnapshot] = {}

    def open_newest(self) -> RawSnapshot:
        return self._open(index_of(self._snapshots.names()[-1]))

    def read(self, index: int, offset: int, size: int) -> tuple[bytes, bool]:
        """Return a block, and whether it is the last."""
        file = self._open(index)
        return file.read(min(offset, file.size), size), offset + size >= file.size

    def keep_only(self, indexes: Collection[int]) -> None:
        for index in self._files.keys() - indexes:
            self._files.pop(index).close()

    def _open(self, index: int) -> RawSnapshot:
        file = self._files.pop(index, None)
        if file is None:
            names = [name for name in self._snapshots.names() if index_of(name) == index]
            if not names:
                raise RaftKvError(f"this node no longer has a snapshot at index {index}")
            file = self._snapshots.open_raw(names[0])
        self._files[index] = file
        self.keep_only(list(self._files)[-OPEN_FILES_MAX:])
        return file


class _Then:
    """Completion that continues a request with its next step, or fails it."""

    def __init__(self, completion: Completion, step: Callable[[], None]) -> None:
        self._completion = completion
        self._step = step

    def resolve(self, _results: Sequence[object]) -> None:
        self._step()

    def fail(self, failure: Failure) -> None:
        # The server would send a request that fails with NOT_LEADER to the leader.
        self._completion.fail(NO_LEADER if failure is NOT_LEADER else failure)


class Backups:
    """The node's side of `RAFT BACKUP`. A `reader` names one client, also in the node's log."""

    def __init__(
        self,
        *,
        core: RaftCore,
        wal: Wal,
        snapshots: SnapshotStore,
        background: Worker,
        observer: Observer,
        reply_bytes_max: int,
        store: Callable[[], KvStore],
        identity: Callable[[], Identity],
        state_hash_at: Callable[[int], bytes],
        present_ms: Callable[[], int],
        catch_up: Callable[[Completion], None],
        take_snapshot: Callable[[Completion], None],
        check_files: Callable[[], None],
    ) -> None:
        """Connect to the replica; `catch_up` completes once a linearizable read is allowed."""
        self._core = core
        self._wal = wal
        self._snapshots = snapshots
        self._files = _OpenFiles(snapshots)
        self._background = background
        self._observer = observer
        self._block_bytes = min(BLOCK_BYTES, reply_bytes_max // 4)
        self._store = store
        self._identity = identity
        self._state_hash_at = state_hash_at
        self._end_hashes = {store().applied_index: store().state_hash}
        self._present_ms = present_ms
        self._catch_up = catch_up
        self._take_snapshot = take_snapshot
        self._check_files = check_files
        self._readers: dict[str, _Reader] = {}
        self._now_ms = 0

    @property
    def is_encrypted(self) -> bool:
        """Whether this node encrypts what it writes. Readers get the data decrypted."""
        return self._snapshots.encrypts

    def begin(self, reader: str, completion: Completion, *, keeps_log: bool = False) -> None:
        """Take a snapshot, and complete with its description.

        With `keeps_log`, the log after it is kept for `read_log`.
        """
        opened = partial(self._opened, reader, completion, self._present_ms(), keeps_log)
        open_file = partial(self._background.submit, self._files.open_newest, opened)
        take_snapshot = partial(self._take_snapshot, _Then(completion, open_file))
        self._catch_up(_Then(completion, take_snapshot))

    def read(self, reader: str, index: int, offset: int, completion: Completion) -> None:
        """Complete with the block at `offset` of the unencrypted snapshot file at `index`."""
        if index > self._store().applied_index:
            # While a snapshot from the leader is being loaded, its users are not in force: on a new
            # node, anyone would pass the permission check.
            _refuse(completion, RaftKvError(f"this node has not applied entry {index}"))
            return
        job = partial(self._files.read, index, offset, self._block_bytes)
        self._background.submit(job, partial(self._block_read, reader, index, completion))

    def read_log(self, reader: str, first: int, completion: Completion) -> None:
        """Complete with applied entries from index `first` on, and the position of this node."""
        step = partial(self._read_log, reader, first, completion, self._present_ms())
        self._catch_up(_Then(completion, step))

    def pinned_index(self) -> Index | None:
        """Return the lowest index after which a reader still needs the log."""
        indexes = (one.log_index for one in self._readers.values() if one.log_index is not None)
        return min(indexes, default=None)

    def turn(self, now_ms: int, *, needs_space: bool) -> None:
        """Release what silent readers hold, or what all hold if the disk is nearly full."""
        self._now_ms = now_ms
        if not self._readers:
            return
        silent = [
            name for name, one in self._readers.items() if now_ms - one.heard_ms > SILENCE_MS_MAX
        ]
        for name in silent:
            del self._readers[name]
        reading = [one for one in self._readers.values() if needs_space and one.snapshot_index]
        for one in reading:
            one.snapshot_index = 0
        if silent or reading:
            self._close_unused()

    def close(self) -> None:
        """Close the files. The worker must have stopped."""
        self._files.keep_only(())

    def _heard(self, name: str) -> _Reader:
        if name not in self._readers:
            self._observer.event("backup_reader", client=name)
        reader = self._readers.setdefault(name, _Reader(self._now_ms))
        reader.heard_ms = self._now_ms
        return reader

    def _hash_at(self, index: int) -> bytes:
        return self._end_hashes.get(index) or self._state_hash_at(index)

    def _keep_hash(self, index: int, state_hash: bytes) -> None:
        self._end_hashes[index] = state_hash
        if len(self._end_hashes) > END_HASHES_MAX:
            del self._end_hashes[next(iter(self._end_hashes))]

    def _read_failed(self, completion: Completion, error: BaseException) -> None:
        if isinstance(error, FILE_DAMAGE):
            self._check_files()
        _refuse(completion, error)

    def _close_unused(self) -> None:
        wanted = {one.snapshot_index for one in self._readers.values()}
        self._background.submit(partial(self._files.keep_only, wanted), lambda _outcome: None)

    def _opened(
        self,
        name: str,
        completion: Completion,
        time_ms: int,
        keeps_log: bool,
        outcome: RawSnapshot | BaseException,
    ) -> None:
        if isinstance(outcome, BaseException):
            self._read_failed(completion, outcome)
            return
        reader, meta = self._heard(name), outcome.meta
        reader.snapshot_index = meta.index
        self._keep_hash(meta.index, meta.state_hash)
        reader.log_index = meta.index if keeps_log else None
        _reply(
            completion,
            cluster_id=meta.configuration.cluster_id.encode(),
            index=int(meta.index),
            size=outcome.size,
            time_ms=time_ms,
        )

    def _block_read(
        self,
        name: str,
        index: int,
        completion: Completion,
        outcome: tuple[bytes, bool] | BaseException,
    ) -> None:
        is_last = isinstance(outcome, BaseException) or outcome[1]
        self._heard(name).snapshot_index = 0 if is_last else index
        if is_last:
            self._close_unused()
        if isinstance(outcome, BaseException):
            self._read_failed(completion, outcome)
        else:
            deliver(completion, [outcome[0]])

    def _read_log(self, name: str, first: int, completion: Completion, time_ms: int) -> None:
        log, store = self._core.log, self._store()
        last = store.applied_index
        self._keep_hash(last, store.state_hash)
        is_held = log.base_index < first <= last + 1
        self._heard(name).log_index = Index(first - 1) if is_held else None
        send = partial(
            self._send_entries,
            completion,
            cluster_id=self._identity().cluster_id.encode(),
            first_index=log.base_index + 1,
            previous_term=int(log.term_at(first - 1) or 0) if is_held else 0,
            previous_hash=self._hash_at(first - 1),
            applied_index=int(last),
            apply_ms=APPLYING.cpu_ms,
            revision=store.revision,
            state_hash=store.state_hash,
            time_ms=time_ms,
            wall_offset_ms=store.wall_offset_ms,
        )
        if not is_held or first > last:
            send([])
        elif first > log.evicted_index:
            send(log.entries_from(first, self._block_bytes)[: last + 1 - first])
        else:
            job = self._wal.read_job(Index(first), log.evicted_index, self._block_bytes)
            self._background.submit(job.run, send)

    def _send_entries(
        self, completion: Completion, outcome: list[LogEntry] | BaseException, **fields: object
    ) -> None:
        if isinstance(outcome, BaseException):
            self._read_failed(completion, outcome)
            return
        skipped = self._identity().skipped
        _reply(
            completion,
            **fields,
            last_hash=self._hash_at(outcome[-1][1]) if outcome else b"",
            terms=[int(term) for _, _, term in outcome],
            records=[_NO_OP if (at, term) in skipped else record for record, at, term in outcome],
        )


def _reply(completion: Completion, **fields: object) -> None:
    pairs = Pairs(one for name, value in fields.items() for one in (name.encode(), value))
    deliver(completion, [pairs])


def _refuse(completion: Completion, error: BaseException) -> None:
    deliver(completion, [ErrorReply(f"ERR cannot read the backup: {error}")])
