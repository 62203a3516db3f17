"""Runs a `Publisher` in a thread, so that a slow store never keeps `follow` from the log.

Invariant: an outcome of the follower is passed on only after a publication that began later.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections import deque
from collections.abc import Callable
from typing import Final

from raftkv.backup.follow import BackedUp, Damaged, Followed, Outcome, Pruned, Stalled
from raftkv.backup.s3.bucket import ObjectStoreError, OutageError
from raftkv.backup.s3.publisher import Publisher
from raftkv.backup.s3.tree_writer import TreeWriter
from raftkv.backup.s3.working_copy import WorkingCopy
from raftkv.errors import DamagedDataError
from raftkv.seams import DataKeys

# Pauses between two publications, with new entries and without.
BUSY_S: Final = 1.0
IDLE_S: Final = 5.0
# Without a publication for this long, the store counts as stalled.
SLOW_S: Final = 10.0
# Time between two listings, for each request that one takes.
AUDIT_S: Final = 60.0
STOP_S_MAX: Final = 5.0
_OBJECTS_PER_PAGE: Final = 1000
_POLL_S: Final = 0.1


class Uploader:
    """Stores what a follower writes. Its public methods belong to the follower's thread.

    Attributes:
        failure: Why the last attempt has failed; empty once one succeeds.
    """

    def __init__(self, copy: WorkingCopy, tree: TreeWriter, keys: DataKeys) -> None:
        self.failure = ""
        self._copy = copy
        self._tree = tree
        self._publisher = Publisher(copy, tree, keys)
        self._thread = threading.Thread(target=self._run, name="uploader", daemon=True)
        self._stopping = threading.Event()
        self._error: Exception | None = None
        self._is_writer = self._is_finishing = self._has_news = False
        self._published_s = self._committed_s = self._audit_due_s = time.monotonic()
        self._last_index = self._since_ms = self._pruned_ms = 0
        # With the time at which it was seen, and the base from which its log is known intact.
        self._followed: tuple[Followed, float, int] | None = None
        self._needed_base = 0
        self._bases: deque[BackedUp] = deque()
        self._pruned: list[Pruned] = []
        self._stored: deque[tuple[Outcome, float]] = deque()

    @property
    def has_started(self) -> bool:
        return self._thread.ident is not None

    def use_keys(self, keys: DataKeys) -> None:
        self._publisher.keys = keys

    def prune(self, since_ms: int) -> None:
        self._since_ms = since_ms

    def free_log(self, index: int) -> None:
        """Delete the local log up to an entry once it is stored; the next base ends that."""
        self._followed, self._needed_base = None, 0
        self._publisher.unneeded_index = index

    @property
    def is_freeing_log(self) -> bool:
        return self._publisher.unneeded_index > 0

    def submit(self, outcome: Outcome) -> list[Outcome]:
        """Take an outcome of the follower, and return those to report. Raises like `collect`."""
        # The prefix stays untouched until a node has shown that this is its cluster.
        if not self.has_started and (self._copy.has_written or not isinstance(outcome, Stalled)):
            self._published_s = time.monotonic()
            self._thread.start()
        if isinstance(outcome, Followed):
            self._needed_base = self._needed_base or outcome.span.newest_base
            self._followed = (outcome, time.monotonic(), self._needed_base)
            return self.collect()
        if isinstance(outcome, BackedUp):
            self._bases.append(outcome)
            self._publisher.unneeded_index = 0
            return self.collect()
        if isinstance(outcome, Damaged):
            self._needed_base = 0
        if isinstance(outcome, Damaged | Stalled):
            self._followed = None
        return [*self.collect(), outcome]

    def collect(self) -> list[Outcome]:
        """Return what was stored since the last call; raise what has ended the thread."""
        if self._error is not None:
            raise self._error
        outcomes: list[Outcome] = []
        while self._stored:
            outcome, seen_s = self._stored.popleft()
            if isinstance(outcome, Followed):
                waited_ms = round((time.monotonic() - seen_s) * 1000)
                outcome = outcome._replace(lag_ms=outcome.lag_ms + waited_ms)
            outcomes.append(outcome)
        is_slow = self._thread.is_alive() and time.monotonic() - self._published_s > SLOW_S
        if (failure := self.failure) or is_slow:
            outcomes.append(Stalled([failure or "the upload to the object store is not finished"]))
        return outcomes

    def finish(self, wait_s: float) -> bool:
        """Have the thread end once nothing is left to do; return whether it has ended."""
        self._is_finishing = True
        self._thread.join(wait_s)
        return not self._thread.is_alive()

    def close(self) -> None:
        """Store the rest of the log and release the prefix, if that is quick."""
        self._stopping.set()
        if self.has_started:
            self._thread.join(STOP_S_MAX)

    # ------------------------------------------------------------ the thread

    def _run(self) -> None:
        try:
            while not self._stopping.is_set():
                try:
                    self._work()
                    return
                except (ObjectStoreError, DamagedDataError, FileNotFoundError) as error:
                    self._pause_after(error)
        except Exception as error:
            self._error = error

    def _pause_after(self, error: Exception) -> None:
        is_outage = isinstance(error, OutageError)
        if not is_outage and not self._is_writer:
            raise error
        self.failure = str(error)
        self._stopping.wait(BUSY_S if is_outage else IDLE_S)
        if not is_outage:
            # The credentials may have been renewed.
            with contextlib.suppress(ObjectStoreError):
                self._tree.prefix.connect()

    def _work(self) -> None:
        if self._is_writer:
            # A small request finds out whether the outage is over.
            self._tree.commit()
        else:
            self._publisher.claim()
        self._is_writer, self._committed_s = True, time.monotonic()
        self._audit_if_due(self._keep_prefix)
        self._publish()
        is_final = False
        while not self._stopping.is_set():
            self._publish_if_due()
            if self._do_chore():
                continue
            self.failure = ""
            if is_final and not self._has_news:
                break
            if is_final := self._is_finishing:
                self._publish()
            else:
                self._stopping.wait(_POLL_S)
        else:
            self._publish()
        self._tree.commit(releases=True)

    def _do_chore(self) -> bool:
        """Do one thing that can wait for the log; return whether there was any."""
        tree, since_ms = self._tree, self._since_ms
        if tree.garbage:
            # If this fails, the next audit finds the object again.
            tree.prefix.delete(tree.garbage.pop())
        elif self._publisher.send_more():
            self._has_news = True
        elif since_ms != self._pruned_ms:
            if files := self._publisher.prune(since_ms, self._publish_if_due):
                self._pruned.append(Pruned(files))
                self._has_news = True
            self._pruned_ms = since_ms
        else:
            self._audit_if_due(self._publish_if_due)
            return False
        return True

    def _audit_if_due(self, meanwhile: Callable[[], None]) -> None:
        if time.monotonic() >= self._audit_due_s:
            pages = 1 + self._publisher.audit(meanwhile) // _OBJECTS_PER_PAGE
            self._audit_due_s = time.monotonic() + AUDIT_S * pages

    def _keep_prefix(self) -> None:
        if time.monotonic() - self._committed_s >= IDLE_S + BUSY_S:
            self._tree.commit()
            self._committed_s, self.failure = time.monotonic(), ""

    def _publish_if_due(self) -> None:
        followed = self._followed
        has_entries = followed and followed[0].span.last_index != self._last_index
        pause_s = BUSY_S if has_entries or self._has_news or self._bases else IDLE_S
        if time.monotonic() - self._published_s >= pause_s:
            self._publish()
            self.failure = ""

    def _publish(self) -> None:
        followed, seen_s, needed_base = self._followed or (None, 0.0, 0)
        bases = len(self._bases)
        self._publisher.publish(needed_base, self._keep_prefix)
        self._published_s = self._committed_s = time.monotonic()
        self._has_news = False
        for _ in range(bases):
            if self._publisher.has_base(self._bases[0].header.meta.index):
                self._stored.append((self._bases.popleft(), 0))
        while self._pruned:
            self._stored.append((self._pruned.pop(0), 0))
        # Damage may have been found during the upload.
        if followed and needed_base == self._needed_base:
            self._last_index = followed.span.last_index
            self._stored.append((followed, seen_s))
