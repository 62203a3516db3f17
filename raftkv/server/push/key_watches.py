"""Watches: deliver key changes in revision order, without gaps.

The store's history is the only buffer. A watch consists of a key or prefix and a position in the
history: the revision up to which everything has been delivered. A watch that has caught up is
*live*. `WatchHub` finds the live watches of each new change through an index, so unrelated watches
cost a write almost nothing. A watch whose client stops reading falls behind, and later catches up
from the history. If the changes of its database have been compacted, it receives the oldest
available revision and ends. A watch also falls behind while an edited string is rebuilt for it.

Invariants:
* All matching changes of one revision form one message.
* A live watch has received everything up to the hub's position, or its own if that is greater.
* A watch's position never decreases.

Watches are not replicated: all nodes hold the same history, so any node can serve a watch from any
revision in it. This module does no I/O, and runs only on the event loop thread.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from itertools import groupby
from typing import Final

from raftkv.kv.state.entries import Entry
from raftkv.kv.state.history.history import Change, CompactedError, History, revision_of
from raftkv.server.push import watch_messages
from raftkv.server.push.watch_index import KeyWatch, Watcher, Watches, WatchIndex
from raftkv.server.push.watched_strings import Rebuilding, WatchedStrings, lacks_string

# Limit: changes examined per call of `WatchHub.turn`; this takes about 1 ms.
TURN_CHANGES: Final = 1024
# Limit: delivery cost per turn, in messages; this takes less than 1 ms. Each client notified in a
# turn adds WRITE_COST for the socket write, and a large message adds 1 per `_MESSAGE_BYTES`.
# Watches that are not served fall behind, and catch up in later turns.
TURN_COST: Final = 96
WRITE_COST: Final = 2
_MESSAGE_BYTES: Final = 16 * 1024
# Pause after a turn that spent its whole budget on more than FEW_CLIENTS clients. Without it, a
# thousand watchers of one key would monopolize the CPU on both sides for tens of milliseconds. The
# pause is about as long as such a turn, which leaves at least half of the time for other work. A
# few clients that are catching up get no pause, or they would never catch up.
PAUSE_S: Final = 0.001
FEW_CLIENTS: Final = 8
# Limit: changes that one lagging watch examines before the next is served.
SLICE_CHANGES: Final = 256
# Interval at which each watch gets a progress message, if its position has advanced.
PROGRESS_INTERVAL_MS: Final = 5000


class WatchHub:
    """All watches of one node.

    Attributes:
        count: Number of watches.
        position: Revision up to which all live watches have received everything.
        on_change: Optional listener that also receives every new change.
        on_gap: Optional listener, called when `on_change` has missed changes.
    """

    def __init__(
        self,
        history: Callable[[], History],
        held: Callable[[bytes], Entry | None],
        wake: Callable[[float], None],
        wall_offset_ms: Callable[[], int] = lambda: 0,
    ) -> None:
        """Create a hub without watches.

        Args:
            history: Returns the store's history, which is replaced when a snapshot is installed.
            held: Returns the entry of a key in that store, even if it has expired.
            wake: Schedules a call of `turn` after the given delay in seconds, and no earlier.
            wall_offset_ms: Returns that store's offset between log time and wall time.
        """
        self._history = history
        self._strings = WatchedStrings(history, held)
        self._wake = wake
        self._wall_offset_ms = wall_offset_ms
        self._on_change: Callable[[Change], None] | None = None
        self.on_gap: Callable[[], None] | None = None
        self.forget_all()

    def forget_all(self) -> None:
        """Drop all watches; `on_change` and `on_gap` stay set."""
        self.position = 0
        self._live = WatchIndex()
        self._behind: deque[KeyWatch] = deque()
        # All watches, in the round-robin order of progress checks.
        self._progress_queue: deque[KeyWatch] = deque()
        # Lagging watches whose next message is being prepared.
        self._rebuilding: dict[KeyWatch, Rebuilding] = {}
        self._strings.clear()
        self.count = 0
        self._cost_left = 0
        # Clients notified in this turn.
        self._notified: set[Watcher] = set()

    # ------------------------------------------------------------ adding and removing

    @property
    def on_change(self) -> Callable[[Change], None] | None:
        """Optional listener that also receives every new change."""
        return self._on_change

    @on_change.setter
    def on_change(self, listener: Callable[[Change], None] | None) -> None:
        self._skip_if_unwatched()
        self._on_change = listener

    def add(self, watch: KeyWatch, first_revision: int | None) -> int:
        """Start a watch.

        Args:
            watch: A new watch.
            first_revision: First revision to deliver; None to start after this node's latest.

        Returns:
            The revision after which delivery starts.

        Raises:
            CompactedError: `first_revision` has been compacted.
        """
        history = self._history()
        if first_revision is None:
            watch.position = history.revision
        else:
            watch.position = first_revision - 1
            history.check(watch.position, watch.database)
        watch.told = watch.position
        self._skip_if_unwatched()
        self.count += 1
        self._progress_queue.append(watch)
        if watch.position >= self.position:
            self._make_live(watch)
        else:
            self._behind.append(watch)
            self._wake(0.0)
        return watch.position

    def remove(self, watch: KeyWatch) -> None:
        """End a watch; it receives no further messages."""
        watch.has_ended = True
        self.count -= 1
        self._rebuilding.pop(watch, None)
        if not self.count:
            self._strings.clear()
        if watch.is_live:
            self._leave_index(watch)
        # Ended watches leave the deques lazily, unless they have become the majority.
        if len(self._progress_queue) > 2 * self.count:
            self._progress_queue = deque(
                other for other in self._progress_queue if not other.has_ended
            )
            self._behind = deque(other for other in self._behind if not other.has_ended)

    def resume(self, watches: list[KeyWatch]) -> None:
        """Resume the watches of a connection that is writable again."""
        for watch in watches:
            if watch.is_blocked:
                watch.is_blocked = False
                self._behind.append(watch)
                self._wake(0.0)

    def reached(self, watch: KeyWatch) -> int:
        """Return the revision up to which a watch has received everything."""
        return max(watch.position, self.position) if watch.is_live else watch.position

    def _skip_if_unwatched(self) -> None:
        """Skip to the latest revision if no caught-up watch or listener needs the changes."""
        if not self._live and self._on_change is None:
            self.position = max(self.position, self._history().revision)

    def _make_live(self, watch: KeyWatch) -> None:
        watch.is_live = True
        self._live.add(watch)

    def _leave_index(self, watch: KeyWatch) -> None:
        watch.is_live = False
        self._live.remove(watch)

    # ----------------------------------------------------------- delivery

    def turn(self) -> None:
        """Deliver new changes and advance lagging watches, for about 1 ms."""
        left = TURN_CHANGES
        self._cost_left = TURN_COST
        self._notified.clear()
        if self._live or self._on_change is not None:
            left -= self._deliver_live(left)
        for _ in range(len(self._behind)):
            # Ending a watch may remove other ended ones from the queue.
            if left <= 0 or self._cost_left <= 0 or not self._behind:
                break
            watch = self._behind.popleft()
            if not watch.has_ended:
                left -= self._catch_up(watch)
        is_late = bool(self._live) or self._on_change is not None
        if self._behind or (is_late and self.position < self._history().revision):
            pauses = self._cost_left <= 0 and len(self._notified) > FEW_CLIENTS
            self._wake(PAUSE_S if pauses else 0.0)

    def _deliver_live(self, limit: int) -> int:
        """Deliver new changes to caught-up watches; return the number of changes examined."""
        history = self._history()
        if self.position >= history.revision:
            return 0
        count = 0
        try:
            history.check(self.position)
        except CompactedError:
            self._jump(history)
            return 1
        listener = self._on_change
        # For groups of watches that all start in the future, the last revision that none wants.
        idle_until: dict[int, int] = {}
        for revision, changes in _revisions(history, self.position, limit):
            count += len(changes)
            if listener is not None:
                for change in changes:
                    listener(change)
            found = self._find(changes) if self._live else None
            if found:
                bodies = watch_messages.EventCache(self._wall_offset_ms())
                for group, (watches, matching) in found.items():
                    if revision <= idle_until.get(group, 0):
                        continue
                    due = [watch for watch in watches if watch.position < revision]
                    if watches and not due:
                        idle_until[group] = min(watch.position for watch in watches)
                    for watch in due:
                        # Delivery to an earlier watch may have ended this one.
                        if watch.is_live:
                            self._deliver(watch, revision, matching, bodies)
            self.position = revision
        if count < limit:
            # The newest revisions may have changed nothing.
            self.position = history.revision
        return count

    def _find(self, changes: list[Change]) -> dict[int, tuple[Watches, list[Change]]]:
        """Return the changes that each group of watches covers, by the identity of the group."""
        found: dict[int, tuple[Watches, list[Change]]] = {}
        for change in changes:
            for watches in self._live.matching(change[2]):
                found.setdefault(id(watches), (watches, []))[1].append(change)
        return found

    def _deliver(
        self,
        watch: KeyWatch,
        revision: int,
        changes: list[Change],
        bodies: watch_messages.EventCache,
    ) -> None:
        """Deliver one revision to a caught-up watch, or mark the watch as lagging."""
        if self._cost_left > 0 and watch.watcher.has_room() and not _lacks_strings(watch, changes):
            self._push(watch, revision, changes, bodies)
            return
        self._leave_index(watch)
        watch.position = max(watch.position, self.position)
        self._wait(watch)

    def _push(
        self,
        watch: KeyWatch,
        revision: int,
        changes: list[Change],
        bodies: watch_messages.EventCache,
    ) -> None:
        watch.position = watch.told = revision
        watcher = watch.watcher
        parts = watch_messages.encode_changes(
            watcher.protocol,
            watch.number,
            changes,
            bodies,
            previous=watch.previous,
            bytes_max=watcher.values_bytes_max,
        )
        self._cost_left -= 1 + watcher.push_parts(parts) // _MESSAGE_BYTES
        if watcher not in self._notified:
            self._notified.add(watcher)
            self._cost_left -= WRITE_COST

    def _wait(self, watch: KeyWatch) -> None:
        """Queue a lagging watch for later delivery, or block it until its client is writable."""
        if watch.watcher.is_writable:
            self._behind.append(watch)
        else:
            watch.is_blocked = True

    def _jump(self, history: History) -> None:
        """Skip past compacted revisions; watches that still need them fall behind."""
        gap_end = history.compacted
        for watch in self._live.all():
            if watch.position < gap_end:
                self._leave_index(watch)
                watch.position = max(watch.position, self.position)
                self._behind.append(watch)
        self.position = gap_end
        if self.on_gap is not None:
            self.on_gap()

    def _catch_up(self, watch: KeyWatch) -> int:
        """Deliver a bounded number of changes to a lagging watch; return how many it examined."""
        history = self._history()
        watcher = watch.watcher
        if not watcher.has_room():
            self._wait(watch)
            return 1
        try:
            history.check(watch.position, watch.database)
        except CompactedError as error:
            self._end_compacted(watch, error.oldest + 1)
            return 1
        count = 0
        for revision, changes in _revisions(history, watch.position, SLICE_CHANGES, watch.database):
            count += len(changes)
            matching = [change for change in changes if watch.matches(change[2])]
            if matching:
                is_ready = self._cost_left > 0 and watcher.has_room()
                completed = self._with_strings(watch, matching) if is_ready else None
                if completed is None:
                    self._wait(watch)
                    return count
                bodies = watch_messages.EventCache(self._wall_offset_ms())
                self._push(watch, revision, completed, bodies)
            watch.position = revision
        if count < SLICE_CHANGES:
            watch.position = max(watch.position, history.revision)
        self._skip_if_unwatched()
        if watch.position >= self.position:
            self._make_live(watch)
        else:
            self._behind.append(watch)
        return count + 1

    def _with_strings(self, watch: KeyWatch, changes: list[Change]) -> list[Change] | None:
        """Return a watch's next changes with their strings; None if that takes further turns."""
        steps = self._rebuilding.pop(watch, None)
        if steps is None:
            if not _lacks_strings(watch, changes):
                return changes
            steps = self._strings.completed(
                changes, previous=watch.previous, bytes_max=watch.watcher.values_bytes_max
            )
        try:
            while self._cost_left > 0:
                self._cost_left -= int(next(steps) * TURN_COST)
        except StopIteration as stop:
            completed: list[Change] = stop.value
            return completed
        self._rebuilding[watch] = steps
        return None

    def _end_compacted(self, watch: KeyWatch, oldest: int) -> None:
        watcher = watch.watcher
        self.remove(watch)
        watcher.watch_ended(watch.number)
        message = watch_messages.encode_compacted(
            watcher.protocol, watch.number, oldest, reached=watch.position
        )
        watcher.push_parts([message])

    # ------------------------------------------------------------ progress

    def send_progress(self, watch: KeyWatch) -> None:
        """Send a watch the revision up to which it has received everything."""
        watch.told = self.reached(watch)
        watcher = watch.watcher
        message = watch_messages.encode_progress(watcher.protocol, watch.number, watch.told)
        watcher.push_parts([message])

    def tick(self, elapsed_ms: int) -> None:
        """Send progress messages in rotation, so each watch is due once per progress interval.

        Args:
            elapsed_ms: Time since the last call.
        """
        self._strings.tick(elapsed_ms)
        share = len(self._progress_queue) * elapsed_ms // PROGRESS_INTERVAL_MS + 1
        for _ in range(min(share, len(self._progress_queue))):
            if not self._progress_queue:
                break  # A message ended its client, and with it the last watches.
            watch = self._progress_queue.popleft()
            if watch.has_ended:
                continue
            self._progress_queue.append(watch)
            if watch.is_live and self.reached(watch) > watch.told and watch.watcher.has_room():
                self.send_progress(watch)


def _lacks_strings(watch: KeyWatch, changes: list[Change]) -> bool:
    return any(lacks_string(change, previous=watch.previous) for change in changes)


def _revisions(
    history: History, after: int, limit: int, database: int | None = None
) -> Iterator[tuple[int, list[Change]]]:
    """Yield whole revisions with their changes, oldest first, up to about `limit` changes."""
    for revision, changes in groupby(history.changes_after(after, limit, database), revision_of):
        yield revision, list(changes)
