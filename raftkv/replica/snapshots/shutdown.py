"""The snapshot that a stopping node writes so that its next start replays nothing (ADR 64).

There is no time to have a quorum confirm it, so it only stands in for the process's memory.

Invariants: no log is cut for it; it is never sent or backed up; the next start deletes it, and uses
it only if it is intact and the log holds its last entry; without it, the node reaches the same
state.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Generator
from dataclasses import replace
from functools import partial
from itertools import islice

from raftkv.engine.core import RaftCore
from raftkv.kv.store import KvStore
from raftkv.replica.log.disk_reserve import store_bytes
from raftkv.replica.snapshots.snapshotter import snapshot_meta
from raftkv.storage.snapshots import SnapshotStore
from raftkv.types import Index, Term

# Blocking jobs to run in order. The next may be requested while one runs.
Jobs = Generator[Callable[[], object]]

_PIECES_PER_JOB = 16


def writing_jobs(core: RaftCore, store: KvStore, snapshots: SnapshotStore) -> Jobs:
    """Encode the store without pauses, and yield the jobs that write it. May be abandoned.

    Raises:
        StorageError: The disk is full or has failed. The jobs raise it too.
    """
    index = Index(store.applied_index)
    term = core.log.term_at(index)
    assert term is not None
    with contextlib.closing(store.start_snapshot()) as state:
        meta = snapshot_meta(state, Term(term), core.configuration_at(index))
        writer = snapshots.shutdown_writer(meta, store_bytes(store))
        pieces = state.slices()
        while some := list(islice(pieces, _PIECES_PER_JOB)):
            yield partial(list, map(writer.write, some))
        assert state.image_hash is not None
        yield partial(writer.close, replace(meta, image_hash=state.image_hash))
