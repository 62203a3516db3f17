"""An in-memory disk that loses unsynced data, fills up, and fails on demand.

It keeps the running process's view apart from the durable state. Directory changes and file
contents become durable separately, as on a real file system. `crash` returns the disk as the next
process finds it; a callback chooses how many unsynced bytes survive. The simulator adds random
faults to it in `tests.support.sim.disk`.
"""

from __future__ import annotations

import copy
from collections.abc import Callable
from posixpath import dirname
from typing import NamedTuple

from raftkv.errors import DiskFailedError, DiskFullError, FileLostError, NoSpaceAtSyncError
from raftkv.seams import DataKeys
from raftkv.storage.encryption_keys import NO_KEYS

PLENTY_BYTES = 1 << 40

# (name of the file, ordinal of an unsynced write from 0, its size) -> the
# half-open range of its bytes that reached the disk.
Chooser = Callable[[str, int, int], tuple[int, int]]
# Ordinal of an unsynced change of a directory -> whether it reached the disk.
NameChooser = Callable[[int], bool]


class Write(NamedTuple):
    """A write, or a truncation at `position`. Writes and changes are numbered in one sequence."""

    number: int
    position: int
    data: bytes
    truncate: bool = False

    def apply(self, target: bytearray) -> None:
        if self.truncate:
            del target[self.position :]
            return
        if len(target) < self.position:
            target.extend(bytes(self.position - len(target)))
        target[self.position : self.position + len(self.data)] = self.data

    def part(self, first: int, end: int) -> Write:
        return Write(self.number, self.position + first, self.data[first:end])


class Content:
    """A file's contents, its unsynced writes, and the number of its last rename."""

    def __init__(self, data: bytes = b"") -> None:
        self.durable = bytearray(data)
        self.seen = bytearray(data)
        self.unsynced: list[Write] = []
        self.renamed = 0


class Change(NamedTuple):
    """A change of a directory. A creation has no `source`, and a removal no `target`."""

    number: int
    source: str
    target: str
    created: Content | None

    def apply(self, names: dict[str, Content]) -> None:
        # A power cut may have lost the source.
        content = self.created or names.pop(self.source, None)
        if self.target and content:
            names[self.target] = content


class CrashingFile:
    """An open file; implements `seams.DiskFile`."""

    def __init__(self, disk: CrashingDisk, content: Content) -> None:
        self._disk = disk
        self.content = content
        self._closed = False

    def _step(self, kind: str) -> None:
        assert not self._closed, "use of a closed file"
        self._disk.step(kind)

    def write(self, data: bytes | bytearray | memoryview, position: int) -> None:
        self._step("persist")
        self._disk.write(self.content, position, bytes(data))

    def read(self, position: int, size: int) -> bytes:
        assert not self._closed, "use of a closed file"
        return bytes(self.content.seen[position : position + size])

    def size(self) -> int:
        return len(self.content.seen)

    def inode(self) -> int:
        return id(self.content)

    def allocate(self, size: int) -> None:
        self._step("persist")
        if size > self.size():
            self._disk.store(self.content, self.size(), bytes(size - self.size()))

    def take(self, size: int) -> None:
        self.allocate(size)

    def truncate(self, size: int) -> None:
        self._step("persist")
        self._disk.record(self.content, size, b"", truncate=True)

    def sync(self) -> None:
        self._step("sync")
        self._disk.sync(self.content)

    def close(self) -> None:
        self._closed = True


class PowerCutError(BaseException):
    """A simulated power cut; not an `Exception`, so that no handler catches it."""


class CrashingDisk:
    """A data directory in memory; implements `seams.Disk`.

    Attributes:
        number: The number of the last write or directory change.
    """

    def __init__(self, *, capacity_bytes: int = PLENTY_BYTES, keys: DataKeys = NO_KEYS) -> None:
        self.capacity_bytes = capacity_bytes
        self.keys = keys
        self.sync_fails = False
        self.is_full_at_syncs = False
        self.steps = 0
        self.steps_max = -1
        self.number = 0
        self.seen: dict[str, Content] = {}
        self.durable: dict[str, Content] = {}
        self.changes: list[Change] = []

    def path(self, name: str) -> str:
        return f"/data/{name}" if name else "/data"

    def open(self, name: str, *, create: bool = False) -> CrashingFile:
        if create:
            if name in self.seen:
                raise FileExistsError(name)
            self._change("", name, Content())
        elif name not in self.seen:
            raise FileNotFoundError(name)
        return CrashingFile(self, self.seen[name])

    def exists(self, name: str) -> bool:
        return name in self.seen

    def names(self, directory: str) -> list[str]:
        prefix = f"{directory}/" if directory else ""
        rest = [name[len(prefix) :] for name in self.seen if name.startswith(prefix)]
        return sorted(name for name in rest if "/" not in name)

    def make_directory(self, name: str) -> None:
        pass

    def rename(self, source: str, target: str) -> None:
        if source not in self.seen:
            raise FileLostError(f"no file {source} to rename", self.path(source), 0, "deleted")
        self._change(source, target)
        self.seen[target].renamed = self.number

    def remove(self, name: str) -> None:
        self._change(name, "")

    def _change(self, source: str, target: str, created: Content | None = None) -> None:
        self.step("persist")
        self.number += 1
        self.changes.append(Change(self.number, source, target, created))
        self.changes[-1].apply(self.seen)

    def sync_directory(self, directory: str) -> None:
        self.step("sync")
        self._persist(
            [one for one in self.changes if dirname(one.target or one.source) == directory]
        )

    def _persist(self, changes: list[Change]) -> None:
        for change in changes:
            change.apply(self.durable)
        numbers = {change.number for change in changes}
        self.changes = [change for change in self.changes if change.number not in numbers]

    @property
    def used_bytes(self) -> int:
        return sum(len(content.seen) for content in self.seen.values())

    def free_bytes(self) -> int:
        return self.capacity_bytes - self.used_bytes

    # ------------------------------------------------------ called by files

    def step(self, kind: str) -> None:
        """Count a "persist" or a "sync"; cut the power before operation number `steps_max`."""
        if self.steps == self.steps_max:
            raise PowerCutError
        self.steps += 1

    def write(self, content: Content, position: int, data: bytes) -> None:
        self.store(content, position, data)

    def store(self, content: Content, position: int, data: bytes) -> None:
        """Store written or allocated bytes, as far as they fit."""
        missing = self._missing_bytes(content, position + len(data))
        self.record(content, position, data[: max(0, len(data) - missing)])
        if missing:
            raise DiskFullError("no space in the test disk")

    def _missing_bytes(self, content: Content, size: int) -> int:
        grown = size - len(content.seen)
        if grown <= 0 or self.capacity_bytes >= PLENTY_BYTES:
            return 0
        return max(0, grown - self.free_bytes())

    def record(self, content: Content, position: int, data: bytes, truncate: bool = False) -> None:
        self.number += 1
        content.unsynced.append(Write(self.number, position, data, truncate))
        content.unsynced[-1].apply(content.seen)

    def sync(self, content: Content) -> None:
        if self.sync_fails:
            raise DiskFailedError("the test disk fails its syncs")
        unsynced, content.unsynced = content.unsynced, []
        if self.is_full_at_syncs and not all(write.truncate for write in unsynced):
            # Like the kernel: drop the dirty pages, so that the next sync succeeds.
            content.seen = bytearray(content.durable)
            raise NoSpaceAtSyncError("the test disk has no space for what it took")
        content.durable = bytearray(content.seen)

    # ------------------------------------------------------------ crashing

    def kill(self) -> CrashingDisk:
        """Return the disk as the next process finds it after this process is killed.

        Nothing is lost yet, but a later power cut still loses the unsynced data.
        """
        disk = copy.deepcopy(self)
        disk.steps, disk.steps_max = 0, -1
        return disk

    def crash(
        self, choose: Chooser | None = None, *, choose_names: NameChooser | None = None
    ) -> CrashingDisk:
        """Return the disk as the next process finds it after a power cut.

        Args:
            choose: Chooses how much of each unsynced write survives; by default, nothing.
            choose_names: Chooses which unsynced directory changes survive; by default, all.
        """

        def bytes_of(name: str, content: Content) -> bytes:
            data = bytearray(content.durable)
            for ordinal, write in enumerate(one for one in content.unsynced if not one.truncate):
                first, end = choose(name, ordinal, len(write.data)) if choose else (0, 0)
                if first < end:
                    write.part(first, end).apply(data)
            return bytes(data)

        names = dict(self.durable)
        for ordinal, change in enumerate(self.changes):
            if choose_names is None or choose_names(ordinal):
                change.apply(names)
        disk = CrashingDisk(capacity_bytes=self.capacity_bytes, keys=self.keys)
        for name, content in names.items():
            disk.seen[name] = disk.durable[name] = Content(bytes_of(name, content))
        return disk

    def flip_bit(self, name: str, position: int, bit: int) -> None:
        """Flip one bit, in both the visible and the durable data."""
        content = self.seen[name]
        content.seen[position] ^= 1 << bit
        if position < len(content.durable):
            content.durable[position] ^= 1 << bit
