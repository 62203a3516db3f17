"""Rebuilds the values that watch events carry, where the history holds only edits of a string.

Rebuilding goes backwards from the current value, but a lagging watch goes forwards. So the versions
that follow the one asked for are kept for a while, which also serves other watches of the key.

Only one value is rebuilt at a time, or each of a thousand watches would rebuild and hold the same
versions. Every waiting watch works on the oldest job, so none depends on another's client.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator
from typing import Final

from raftkv.kv.algorithms.long_string import SHORT_BYTES_MAX, String
from raftkv.kv.catalog.databases import database_of
from raftkv.kv.commands.past_values import SLICE_CHANGES, SLICE_EDITS, trail_of, versions
from raftkv.kv.state.entries import MODIFY_REVISION, VALUE, Entry, is_string
from raftkv.kv.state.history.edits import Edits, Moved
from raftkv.kv.state.history.history import Change, CompactedError, History

# Limit: bytes of the versions kept from one rebuild, and from all. Beyond `SHORT_BYTES_MAX`, the
# versions of a string share their pieces.
RUN_BYTES_MAX: Final = 8 * 1024 * 1024
KEPT_BYTES_MAX: Final = 32 * 1024 * 1024
# The versions are dropped when no watch has needed one for this long.
IDLE_MS_MAX: Final = 5000

# A key and the revision at which it got the value.
type _Name = tuple[bytes, int]
# Yields the work done since it last yielded; 1.0 stands for about a millisecond.
type Rebuilding = Generator[float, None, list[Change]]


def lacks_string(change: Change, *, previous: bool) -> bool:
    """Whether a change lacks a string that its event carries, with or without previous values."""
    return _lacks_after(change) or (previous and _lacks_before(change))


def _lacks_after(change: Change) -> bool:
    after = change[4]
    return after is not None and type(after[VALUE]) is str and after[VALUE] == "string"


def _lacks_before(change: Change) -> bool:
    before = change[3]
    if before is None or not isinstance(before[VALUE], Edits):
        return False
    if isinstance(before[VALUE], Moved):
        return before[VALUE].type_name == "string"
    return _lacks_after(change)


class _Job:
    """The rebuilding of one value.

    Attributes:
        history: The history that it reads.
        steps: Yield the work done, and return the value.
        value: None until it is rebuilt.
    """

    __slots__ = ("history", "steps", "value")

    def __init__(self, history: History, steps: Generator[float, None, String]) -> None:
        self.history = history
        self.steps = steps
        self.value: String | None = None


class WatchedStrings:
    """Recently rebuilt versions of strings."""

    def __init__(
        self, history: Callable[[], History], held: Callable[[bytes], Entry | None]
    ) -> None:
        self._history = history
        self._held = held
        self._values: dict[_Name, String] = {}
        # The versions kept from each rebuild and their bytes, oldest rebuild first.
        self._runs: deque[tuple[list[_Name], int]] = deque()
        self._byte_count = 0
        self._idle_ms = 0
        # Unfinished jobs, oldest first.
        self._jobs: dict[_Job, None] = {}

    def tick(self, elapsed_ms: int) -> None:
        self._idle_ms += elapsed_ms
        if self._idle_ms > IDLE_MS_MAX:
            self.clear()

    def clear(self) -> None:
        if self._runs:
            self._values.clear()
            self._runs.clear()
            self._byte_count = 0

    def completed(self, changes: list[Change], *, previous: bool, bytes_max: int) -> Rebuilding:
        """Return the changes of one revision with their strings.

        Once these exceed `bytes_max`, the message carries no values, so the rest is not rebuilt.
        The caller must abandon the steps if the revision is compacted.
        """
        self._idle_ms = 0
        completed = changes.copy()
        size = 0
        for position, change in enumerate(changes):
            revision, kind, key, before, after = change
            if before is not None and previous:
                if _lacks_before(change):
                    before = yield from self._with_value(key, before, revision - 1)
                size += len(before[VALUE]) if is_string(before[VALUE]) else 0
            if after is not None:
                if _lacks_after(change):
                    after = yield from self._with_value(key, after, revision)
                size += len(after[VALUE]) if is_string(after[VALUE]) else 0
            completed[position] = (revision, kind, key, before, after)
            if size > bytes_max:
                break
        return completed

    def _with_value(self, key: bytes, entry: Entry, revision: int) -> Generator[float, None, Entry]:
        """Fill in the value of the entry that a key had right after `revision`."""
        name = (key, entry[MODIFY_REVISION])
        value = self._values.get(name)
        while value is None:
            job = _Job(self._history(), self._rebuild(name, revision))
            self._jobs[job] = None
            try:
                while job in self._jobs:
                    yield self._advance(next(iter(self._jobs)))
            finally:
                self._jobs.pop(job, None)
            value = job.value
        return (value, *entry[1:])

    def _advance(self, job: _Job) -> float:
        """Take one step and return its work; a job whose history is gone ends without a value."""
        work = 0.0
        try:
            if job.history is self._history():
                return next(job.steps)
        except StopIteration as stop:
            job.value = stop.value
        except CompactedError:
            work = 1.0
        del self._jobs[job]
        return work

    def _rebuild(self, name: _Name, revision: int) -> Generator[float, None, String]:
        if name in self._values:
            # An earlier job has rebuilt it.
            return self._values[name]
        key, history = name[0], self._history()
        steps = trail_of(history, self._held, key, revision, database_of(key))
        try:
            while True:
                next(steps)
                yield 1.0
        except StopIteration as stop:
            trail = stop.value
        # Oldest first. The entries that follow a move are another key's.
        run: deque[Entry] = deque([trail.whole])
        size = _unshared_bytes(trail.whole)
        stand_ins = reversed(trail.edited)
        for entry in versions(trail):
            if entry is None:
                yield 1.0
                continue
            if isinstance(next(stand_ins)[VALUE], Moved):
                run.clear()
                size = 0
            run.appendleft(entry)
            size += _unshared_bytes(entry)
            while size > RUN_BYTES_MAX and len(run) > 1:
                size -= _unshared_bytes(run.pop())
        value: String = run[0][VALUE]
        self._keep({(key, one[MODIFY_REVISION]): one[VALUE] for one in run}, size + len(value))
        scanned = min(history.revision - revision, SLICE_CHANGES)
        yield scanned / SLICE_CHANGES + min(len(trail.edited), SLICE_EDITS) / SLICE_EDITS
        return value

    def _keep(self, values: dict[_Name, String], size: int) -> None:
        while self._runs and self._byte_count + size > KEPT_BYTES_MAX:
            names, oldest_size = self._runs.popleft()
            self._byte_count -= oldest_size
            for name in names:
                self._values.pop(name, None)
        self._values.update(values)
        self._runs.append((list(values), size))
        self._byte_count += size


def _unshared_bytes(entry: Entry) -> int:
    return min(len(entry[VALUE]), SHORT_BYTES_MAX)
