"""Replays the log after a backup, and tracks how far the recorded state hashes confirm it."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from raftkv.backup.archive import Block
from raftkv.backup.offline.replay import NEWEST, Moment, ReplayError, check_state, replay
from raftkv.backup.records import UNREADABLE, BackupError
from raftkv.backup.source import Backup
from raftkv.errors import RaftKvError


class Position(NamedTuple):
    """The end of a log entry. Every write up to `time_ms` is at or before it."""

    log_index: int
    revision: int
    time_ms: int

    def covers(self, moment: Moment) -> bool:
        if moment.revision is not None:
            return moment.revision <= self.revision
        return moment.time_ms is not None and moment.time_ms <= self.time_ms


def blocks_up_to(backup: Backup, last_index: int) -> Iterator[Block]:
    """Yield the entries after a backup up to an index, and read nothing beyond its block."""
    if last_index <= backup.header.meta.index:
        return
    for block in backup.blocks():
        excess = block.entries[-1][1] - last_index
        yield Block(block.entries[:-excess], b"") if excess > 0 else block
        if excess >= 0:
            return


class LogReplay:
    """Loads a backup, raising as `Backup.load` does. A failure in its log is recorded instead.

    Attributes:
        verified: The last position at which the store had the cluster's state hash.
        good: The last position that can be restored.
        failure: Why the replay cannot go on. The store is then unusable.
        has_diverged: The failure is a state hash that does not match.
    """

    def __init__(self, backup: Backup) -> None:
        self._backup = backup
        self.store = store = backup.load()
        self.good = Position(store.applied_index, store.revision, backup.header.time_ms)
        self.verified = self.good
        self.failure: RaftKvError | None = None
        self.has_diverged = False

    def run(self, last_index: int, moment: Moment = NEWEST) -> bool:
        """Replay up to an index or a moment; return whether the entries go beyond the moment."""
        try:
            for block in blocks_up_to(self._backup, last_index):
                if self.apply(block, moment):
                    return True
                if self.failure:
                    break
        except UNREADABLE as error:
            self.failure = error.with_traceback(None)
        return False

    def verify_past(self, moment: Moment) -> None:
        """Replay up to the first recorded state hash after a moment, or else to the last one."""
        store, blocks = self.store, self._backup.blocks()
        # A second reader looks ahead, so that entries which no hash follows are not executed.
        hashed = (one.entries[-1][1] for one in self._backup.blocks() if one.state_hash)
        try:
            for index in hashed:
                while store.applied_index < index and not self.failure:
                    self.apply(next(blocks))
                if self.failure or moment.precedes(store.revision, store.log_time_ms):
                    return
        except UNREADABLE as error:
            self.failure = error.with_traceback(None)

    def apply(self, block: Block, moment: Moment = NEWEST) -> bool:
        """Apply the next block and check its hash; return True if the moment lies inside it."""
        store = self.store
        try:
            if replay(store, block.entries, moment):
                return True
        except ReplayError as error:
            self._fail(error)
            return False
        # The next entry may have the same log time.
        time_ms = max(self.good.time_ms, store.log_time_ms - 1)
        self.good = Position(store.applied_index, store.revision, time_ms)
        self.check(block.state_hash)
        return False

    def check(self, state_hash: bytes) -> None:
        """Compare the store with the cluster's state hash at the same index, unless it is empty."""
        if not state_hash or self.failure:
            return
        try:
            check_state(self.store, state_hash)
        except ReplayError as error:
            self.good, self.has_diverged = self.verified, True
            self._fail(error)
        else:
            self.verified = self.good

    def _fail(self, error: ReplayError) -> None:
        self.failure = BackupError(f"cannot replay the log after {self._backup.name}: {error}")
