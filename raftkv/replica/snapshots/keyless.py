"""The snapshots that a leader sends to witnesses: its own state without the keys.

Such a snapshot is small, so it is built in memory when a witness needs one. It is of the leader's
applied index, and waits until the engine allows a witness to skip that far.
"""

from __future__ import annotations

from dataclasses import replace

from raftkv.engine.core import RaftCore
from raftkv.kv.store import KvStore
from raftkv.replica.snapshots.snapshotter import snapshot_meta
from raftkv.replica.writes.witness_store import WitnessStore
from raftkv.storage.snapshot_format import FOOTER_SIZE, content_id, encode_file
from raftkv.types import Index, NodeId, SnapshotMeta, Term


class SnapshotInMemory:
    """A whole snapshot file, with the interface of `storage.snapshots.RawSnapshot`."""

    def __init__(self, meta: SnapshotMeta, data: bytes) -> None:
        self._data = data
        self.meta = meta
        self.content_id = content_id(data[-FOOTER_SIZE:])
        self.size = len(data)

    def read(self, offset: int, size: int) -> bytes:
        return self._data[offset : offset + size]

    def close(self) -> None:
        """Do nothing: there is no file."""


class KeylessSnapshots:
    """Holds the snapshot for witnesses while any of them needs one."""

    def __init__(self, core: RaftCore) -> None:
        self._core = core
        self._snapshot: SnapshotInMemory | None = None

    def prepare(self, witnesses: tuple[NodeId, ...], store: KvStore) -> tuple[NodeId, ...]:
        """Build a snapshot if these witnesses need one; return those that may be sent it now."""
        if not witnesses:
            self._snapshot = None
            return ()
        if self._snapshot is None or self._snapshot.meta.index < self._core.log.base_index:
            self._snapshot = self._build(store)
        index = self._snapshot.meta.index
        return tuple(node for node in witnesses if self._core.may_skip_to(node, index))

    def newest(self) -> SnapshotMeta | None:
        return None if self._snapshot is None else self._snapshot.meta

    def open_raw(self, snapshot: SnapshotMeta) -> SnapshotInMemory:
        if self._snapshot is None or self._snapshot.meta != snapshot:
            raise AssertionError(f"there is no snapshot of index {snapshot.index}")
        return self._snapshot

    def _build(self, store: KvStore) -> SnapshotInMemory:
        index = Index(store.applied_index)
        term = self._core.log.term_at(index)
        state = WitnessStore.of(store).start_snapshot()
        pieces = list(state.slices())
        if term is None or state.image_hash is None:
            raise AssertionError(f"no snapshot of the applied entry {index} can be built")
        meta = snapshot_meta(state, Term(term), self._core.configuration_at(index))
        meta = replace(meta, image_hash=state.image_hash)
        return SnapshotInMemory(meta, encode_file(meta, pieces))
