"""Checks before each Raft step that the WAL has space, so that a write never finds the disk full.

The background worker allocates space ahead of need, one segment at a time. If there is no room for
the next write, the state becomes `full`. The engine then accepts no entries, but votes,
heartbeats and reads continue using a reserve. The state clears itself when space returns.

A witness is `full` one segment earlier, and keeps that one as a margin for what the leader has
already appended. A refused entry would block all behind it, such as the next leader's no-op, and a
witness cannot free space by itself.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Final

from raftkv.engine.messages import entry_count
from raftkv.engine.ready import Inbound, PeerMessage, Proposal
from raftkv.errors import DiskFullError
from raftkv.seams import Clock, Observer, Worker
from raftkv.storage.wal import RECORD_OVERHEAD_BYTES

if TYPE_CHECKING:
    from raftkv.storage.wal import Wal

RETRY_MS: Final = 500

# Room for what a step writes besides the given entries: the frame itself, hard state, a truncation,
# a no-op and configurations.
_FRAME_SLACK_BYTES: Final = 64 * 1024


def needed_bytes(inbox: Iterable[Inbound], proposals: Iterable[Proposal]) -> int:
    """Return an upper bound on the bytes that a Raft step with this input writes to the WAL.

    Each entry costs a record header plus its command. A message counts in full, even though the log
    may already hold some of its entries.
    """
    needed = _FRAME_SLACK_BYTES
    for proposal in proposals:
        # The kind of the entry is the first byte of its command.
        needed += len(proposal.payload) + 1 + RECORD_OVERHEAD_BYTES
    for item in inbox:
        if type(item) is PeerMessage:
            needed += len(item.body) + entry_count(item.body) * RECORD_OVERHEAD_BYTES
    return needed


class DiskSpaceGuard:
    """Keeps a preallocated WAL segment ready, and reports when there is no space for one.

    Attributes:
        full: No new writes can be accepted.
        has_margin: The disk is full, but the next step still fits.
        missing_bytes: Space to free before another segment fits; 0 if no allocation has failed.
            Entries are still accepted while the last segment has room.
        retry_ms: When to check for space again; None unless an allocation has failed.
        path: The directory that needs the space.
    """

    def __init__(
        self,
        *,
        wal: Wal,
        background: Worker,
        observer: Observer,
        clock: Clock,
        fail: Callable[[BaseException], None],
        keeps_margin: bool = False,
    ) -> None:
        self._wal = wal
        self._background = background
        self._observer = observer
        self._clock = clock
        self._fail = fail
        self._preparing = False
        self.retry_ms: int | None = None
        self._keeps_margin = keeps_margin
        self.full = self.has_margin = False
        self.missing_bytes = 0
        self.path = wal.path

    @property
    def shortage(self) -> str:
        """The state in words; empty if there is enough space."""
        if self.full:
            return "disk full"
        return "disk nearly full" if self.missing_bytes else ""

    @property
    def is_running_out(self) -> bool:
        """Whether the log is full, or in the last quarter of its last segment."""
        return self.full or (
            self.missing_bytes > 0
            and self._wal.room_bytes() < _FRAME_SLACK_BYTES + self._wal.segment_bytes // 4
        )

    def check(self, needed_bytes: int) -> bool:
        """Ensure that `needed_bytes` can be written, and return whether the state changed.

        Blocks to create a segment only if the worker has not kept up.
        """
        was, had_margin = self.full, self.has_margin
        fits = self._wal.room_bytes() >= needed_bytes
        self.has_margin = (
            self._keeps_margin and fits and self.retry_ms is not None and self._wal.needs_segment()
        )
        if fits and not was and not self.has_margin:
            return False
        self.full = self.has_margin or not self._has_room(needed_bytes)
        if self.full != was:
            self._log_event("disk_full" if self.full else "disk_space_returned")
        return (self.full, self.has_margin) != (was, had_margin)

    def _has_room(self, needed_bytes: int) -> bool:
        # Stay full until a new segment is allocated. Otherwise the room left in the last one would
        # make the state flap with the size of each write.
        wanting = self.full and self._wal.needs_segment()
        if self._wal.room_bytes() >= needed_bytes and not wanting:
            return True
        if self._preparing:
            # The worker holds the file, or has other jobs first. Rotation can still create its own
            # segment, but a step must never discover that there is no space.
            spacious = self._wal.can_take_segment(needed_bytes)
            if not spacious:
                self.missing_bytes = self._wal.missing_bytes(needed_bytes)
            return spacious and not self.full and self.retry_ms is None
        if self.full and self.retry_ms is not None and self._clock.now_ms() < self.retry_ms:
            return False
        try:
            self._wal.prepare_segment(needed_bytes)
        except DiskFullError:
            self._refused(needed_bytes)
            return False
        self._taken()
        return True

    def prepare(self) -> None:
        """Preallocate the next WAL segment file in the background, if one is needed.

        After a failed attempt, do nothing until the retry delay has passed.
        """
        if self._preparing or not self._wal.needs_segment():
            return
        if self.retry_ms is not None and self._clock.now_ms() < self.retry_ms:
            return
        self._preparing = True
        self._background.submit(self._wal.prepare_segment, self._prepared)

    def _prepared(self, outcome: object) -> None:
        self._preparing = False
        if isinstance(outcome, DiskFullError):
            is_news = not self.missing_bytes
            self._refused()
            if is_news and not self.full:
                self._log_event("disk_nearly_full")
        elif isinstance(outcome, BaseException):
            self._fail(outcome)
        else:
            self._taken()

    def _refused(self, needed_bytes: int = 0) -> None:
        self.retry_ms = self._clock.now_ms() + RETRY_MS
        self.missing_bytes = self._wal.missing_bytes(needed_bytes)

    def _taken(self) -> None:
        self.retry_ms = None
        self.missing_bytes = 0

    def _log_event(self, event: str) -> None:
        if not self.missing_bytes:
            self._observer.event(event, path=self.path)
            return
        self._observer.event(
            event,
            path=self.path,
            missing_bytes=self.missing_bytes,
            advice="free that much space or enlarge the disk; writes resume automatically",
        )
