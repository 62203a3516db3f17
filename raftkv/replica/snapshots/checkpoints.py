"""Checkpoints: log entries at which all nodes hash and compare their entire store.

The rolling state hash covers what commands did, not what has happened to the memory since. So the
leader proposes a checkpoint periodically, and before a snapshot is accepted. After that entry every
node freezes a snapshot of its store, hashes it incrementally, and reports the hash
(`replica.snapshots.corruption_check`). Equal stores have equal snapshots, so a node with one
corrupted key is outvoted and stops.

A node that is due for a snapshot file writes it at the checkpoint and reports its hash; other nodes
only hash. Consensus does not depend on any of this, so a node that is still hashing skips the next
checkpoint.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.snapshot.writer import StateSnapshot
from raftkv.kv.store import KvStore
from raftkv.replica.runtime.demand import Demand
from raftkv.replica.snapshots.corruption_check import STATES_MAX, CorruptionCheck
from raftkv.replica.snapshots.snapshotter import Snapshotter
from raftkv.replica.writes.leader_proposals import LeaderProposal
from raftkv.types import Configuration, Index

# Pause between two increments of hashing, unless the node is idle. The check may take long, but
# must not slow down clients.
SLICE_PAUSE_MS: Final = 5


class Checkpoints(LeaderProposal):
    """Proposes checkpoints, and hashes this node's store at the latest one."""

    def __init__(
        self,
        corruption_check: CorruptionCheck,
        snapshotter: Snapshotter,
        *,
        demand: Demand,
        wake: Callable[[], None],
        interval_ms: int,
        now_ms: int,
    ) -> None:
        """Schedule the first periodic checkpoint `interval_ms` from now.

        Args:
            corruption_check: Receives the hashes, and tracks which peers request a checkpoint.
            snapshotter: Requests a checkpoint before each snapshot, and takes the snapshot there.
            demand: Says whether hashing must pause for clients.
            wake: Schedules a turn.
            interval_ms: Time between unrequested checkpoints; 0 disables them.
            now_ms: Monotonic time.
        """
        super().__init__()
        self._corruption_check = corruption_check
        self._snapshotter = snapshotter
        self._demand = demand
        self._wake = wake
        self._interval_ms = interval_ms
        self._reached_ms = now_ms
        self._state_snapshot: StateSnapshot | None = None
        self._pieces: Iterator[bytes] = iter(())
        self._slice_ms = 0
        self._has_yielded = False

    @property
    def is_hashing(self) -> bool:
        """Whether hashing is in progress."""
        return self._state_snapshot is not None

    def reached(self, store: KvStore, now_ms: int, commit_index: Index) -> None:
        """Start hashing the store, after a checkpoint was applied.

        Args:
            store: The store at the checkpoint's index.
            now_ms: Monotonic time.
            commit_index: If this is far ahead, the other nodes have already dropped their hashes.
        """
        self._reached_ms = now_ms
        self._corruption_check.checkpoint_reached()
        is_late = commit_index - store.applied_index >= STATES_MAX
        if (
            not self._snapshotter.join(store, now_ms)
            and self._state_snapshot is None
            and not is_late
        ):
            self._start(store, now_ms)

    def compare_without_leader(self, store: KvStore, now_ms: int) -> None:
        """Hash the store if a peer has done so at the same index.

        No checkpoint can be logged while the quorum needs a node that is repairing its files. But
        then the stores stand still too.
        """
        index = store.applied_index
        if self._state_snapshot is None and self._corruption_check.lacks_snapshot_hash(index):
            if not self._snapshotter.is_urgent:
                self._start(store, now_ms)

    def _start(self, store: KvStore, now_ms: int) -> None:
        self._state_snapshot = store.start_snapshot()
        self._pieces = self._state_snapshot.slices()
        self._slice_ms = now_ms

    def forget(self) -> None:
        """Stop hashing, because a snapshot is replacing the store."""
        if self._state_snapshot is not None:
            self._state_snapshot.close()
            self._state_snapshot = None

    def turn(self, now_ms: int, *, leads: bool) -> None:
        """Continue hashing if that is due, and ask the leader for a checkpoint if one is needed.

        Args:
            now_ms: Monotonic time.
            leads: This node can propose a checkpoint itself.
        """
        if self._state_snapshot is not None and self._demand.is_idle(now_ms):
            self._slice_ms = now_ms
            self._wake()
        if self._state_snapshot is not None and (
            now_ms >= self._slice_ms or self._state_snapshot.retains_too_much
        ):
            # Skip a turn that also encoded snapshot data, but never two turns in a row.
            self._has_yielded = self._snapshotter.took_pieces and not self._has_yielded
            if not self._has_yielded:
                self._take_slice(self._state_snapshot, now_ms)
        self._corruption_check.ask_for_checkpoint(self._snapshotter.wants_checkpoint and not leads)

    def next_ms(self) -> int | None:
        """Return the monotonic time at which hashing should continue."""
        return None if self._state_snapshot is None else self._slice_ms

    def _wanted(
        self, _store: KvStore, _configuration: Configuration, now_ms: int
    ) -> Command | None:
        if self._state_snapshot is not None:
            return None
        is_asked = (
            self._snapshotter.wants_checkpoint or self._corruption_check.is_asked_for_checkpoint
        )
        return (int(Opcode.CHECKPOINT),) if is_asked or self._is_late(now_ms) else None

    def _is_late(self, now_ms: int) -> bool:
        return 0 < self._interval_ms <= now_ms - self._reached_ms

    def _take_slice(self, state_snapshot: StateSnapshot, now_ms: int) -> None:
        self._slice_ms = now_ms + SLICE_PAUSE_MS
        if next(self._pieces, None) is not None:
            return
        if state_snapshot.image_hash is None:
            raise AssertionError("hashing ended before the end of the snapshot")
        self._state_snapshot = None
        self._corruption_check.note_snapshot_hash(
            state_snapshot.meta.applied_index, state_snapshot.image_hash
        )
