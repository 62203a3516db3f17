"""Checkpoints: entries of the log at which all nodes compare their whole memory.

The rolling state hash covers what commands did, not what lies in memory since. So
the leader proposes a checkpoint from time to time, and before a snapshot counts;
behind that entry every node freezes its image, hashes it in slices, and reports the
hash (replica.agreement). Equal stores have equal images, so one key that flipped in
memory makes the odd one out, which stops.

A node that is due for a snapshot takes it at the checkpoint, and the hash is that
of the snapshot; the others, and nodes that are not due, only hash. Nothing here is
needed for consensus: a node that is still hashing passes over the next checkpoint.

Owner: replica.replica. Tests: tests/unit/replica/snapshots/test_checkpoints.py, tests/sim.
"""

from __future__ import annotations

from collections.abc import Iterator

from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.snapshot_writer import Image
from raftkv.kv.store import KvStore
from raftkv.replica.snapshots.corruption_check import STATES_MAX, Agreement
from raftkv.replica.snapshots.snapshotter import Compactor
from raftkv.replica.writes.leader_proposals import LeaderProposal
from raftkv.types import Configuration, Index

# Between two slices of a walk: a check may take long, and others shall not notice.
SLICE_PAUSE_MS = 5


class Checkpoints(LeaderProposal):
    """Proposes checkpoints, and has this node's walk at the last one."""

    def __init__(
        self, agreement: Agreement, compactor: Compactor, *, interval_ms: int, now_ms: int
    ) -> None:
        """Count the interval from now on.

        Args:
            agreement: Gets the hashes, and knows who asks for a checkpoint.
            compactor: Asks for one before each snapshot, which it takes there.
            interval_ms: Between two checkpoints when nobody asks for one; 0 for none.
            now_ms: Boot time.
        """
        super().__init__()
        self._agreement = agreement
        self._compactor = compactor
        self._interval_ms = interval_ms
        self._reached_ms = now_ms
        self._image: Image | None = None
        self._slices: Iterator[bytes] = iter(())
        self._slice_ms = 0
        self._has_yielded = False

    @property
    def is_walking(self) -> bool:
        """Whether a part of an image is still to be hashed."""
        return self._image is not None

    def reached(self, store: KvStore, now_ms: int, commit_index: Index) -> None:
        """A checkpoint was applied: hash the image behind it.

        Args:
            store: As of that index.
            now_ms: Boot time.
            commit_index: Far beyond it, the others have forgotten their hashes.
        """
        self._reached_ms = now_ms
        self._agreement.checkpoint_reached()
        is_late = commit_index - store.applied_index >= STATES_MAX
        if not self._compactor.join(store, now_ms) and self._image is None and not is_late:
            self._image = store.start_image()
            self._slices = self._image.slices()
            self._slice_ms = now_ms

    def forget(self) -> None:
        """The store is replaced by a snapshot."""
        if self._image is not None:
            self._image.close()
            self._image = None

    def turn(self, now_ms: int, *, leads: bool) -> None:
        """Take the next slice if it is time, and ask the leader for a checkpoint if one is wanted.

        Args:
            now_ms: Boot time.
            leads: This node may propose a checkpoint itself.
        """
        if self._image is not None and (now_ms >= self._slice_ms or self._image.is_pressed):
            # Not in one turn with pieces of a snapshot, but in the next one at the latest.
            self._has_yielded = self._compactor.took_pieces and not self._has_yielded
            if not self._has_yielded:
                self._take_slice(self._image, now_ms)
        self._agreement.ask_for_checkpoint(self._compactor.wants_checkpoint and not leads)

    def next_ms(self) -> int | None:
        """Return the boot time at which the next slice is due."""
        return None if self._image is None else self._slice_ms

    def _wanted(
        self, _store: KvStore, _configuration: Configuration, now_ms: int
    ) -> Command | None:
        if self._image is not None:
            return None
        is_asked = self._compactor.wants_checkpoint or self._agreement.is_asked_for_checkpoint
        return (int(Opcode.CHECKPOINT),) if is_asked or self._is_late(now_ms) else None

    def _is_late(self, now_ms: int) -> bool:
        return 0 < self._interval_ms <= now_ms - self._reached_ms

    def _take_slice(self, image: Image, now_ms: int) -> None:
        self._slice_ms = now_ms + SLICE_PAUSE_MS
        if next(self._slices, None) is not None:
            return
        if image.image_hash is None:
            raise AssertionError("the image was not walked to its end")
        self._image = None
        self._agreement.note_image(image.meta.applied_index, image.image_hash, image.meta.format)
