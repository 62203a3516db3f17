"""An in-memory disk that loses unsynced data, fills up, and fails on demand.

It keeps the running process's view apart from the durable state. Directory changes and file
contents become durable separately, as on a real file system. `crash` returns the disk as the next
process finds it; a callback chooses how many unsynced bytes survive.
"""

from __future__ import annotations

import copy
from collections.abc import Callable

from raftkv.errors import DiskFailedError, DiskFullError, NoSpaceAtSyncError
from raftkv.seams import DataKeys
from raftkv.storage.encryption_keys import NO_KEYS

# (name of the file, ordinal of an unsynced write from 0, its size) -> the
# half-open range of its bytes that reached the disk.
Chooser = Callable[[str, int, int], tuple[int, int]]
# Ordinal of an unsynced change of a directory -> whether it reached the disk.
NameChooser = Callable[[int], bool]
# A change of names: (new name or "", old name or "", content created or None).
Change = tuple[str, str, "Content | None"]


class Content:
    """A file's contents and its unsynced writes."""

    def __init__(self, data: bytes = b"") -> None:
        self.durable = bytearray(data)
        self.seen = bytearray(data)
        self.unsynced: list[tuple[int, bytes]] = []

    def write(self, position: int, data: bytes) -> None:
        patch(self.seen, position, data)
        self.unsynced.append((position, data))

    def sync(self) -> None:
        self.durable = bytearray(self.seen)
        self.unsynced.clear()


def patch(target: bytearray, position: int, data: bytes) -> None:
    """Write into a byte array as into a file."""
    if len(target) < position:
        target.extend(bytes(position - len(target)))
    target[position : position + len(data)] = data


def apply_change(names: dict[str, Content], change: Change) -> None:
    """Apply one directory change, whose source file may have been lost."""
    target, source, created = change
    content = created if created is not None else names.pop(source, None)
    if target and content is not None:
        names[target] = content


class CrashingFile:
    """An open file; implements `seams.DiskFile`."""

    def __init__(self, disk: CrashingDisk, content: Content) -> None:
        self._disk = disk
        self.content = content
        self._closed = False

    def _check(self) -> None:
        assert not self._closed, "use of a closed file"
        self._disk.step()

    def write(self, data: bytes | bytearray | memoryview, position: int) -> None:
        self._check()
        grown = max(0, position + len(data) - len(self.content.seen))
        space = self._disk.capacity_bytes - self._disk.used_bytes()
        if grown > space:
            self.content.write(position, bytes(data)[: len(data) - grown + space])
            raise DiskFullError("no space in the test disk")
        self.content.write(position, bytes(data))

    def read(self, position: int, size: int) -> bytes:
        assert not self._closed, "use of a closed file"
        return bytes(self.content.seen[position : position + size])

    def size(self) -> int:
        return len(self.content.seen)

    def allocate(self, size: int) -> None:
        length = len(self.content.seen)
        if size > length:
            self.write(bytes(size - length), length)

    def take(self, size: int) -> None:
        self.allocate(size)

    def truncate(self, size: int) -> None:
        self._check()
        del self.content.seen[size:]

    def sync(self) -> None:
        self._check()
        if self._disk.fails_sync:
            raise DiskFailedError("the test disk fails its syncs")
        if self._disk.is_full_at_syncs and self.content.unsynced:
            # Like the kernel: drop the dirty pages, so that the next sync succeeds.
            self.content.unsynced.clear()
            self.content.seen = bytearray(self.content.durable)
            raise NoSpaceAtSyncError("the test disk has no space for what it took")
        self.content.sync()

    def close(self) -> None:
        self._closed = True


class PowerCutError(BaseException):
    """A simulated power cut; not an `Exception`, so that no handler catches it."""


class CrashingDisk:
    """A data directory in memory; implements `seams.Disk`."""

    def __init__(self, *, capacity_bytes: int = 1 << 40, keys: DataKeys = NO_KEYS) -> None:
        self.capacity_bytes = capacity_bytes
        self.keys = keys
        self.fails_sync = False
        self.is_full_at_syncs = False
        self.steps = 0
        self.steps_max = -1
        self.seen: dict[str, Content] = {}
        self.durable: dict[str, Content] = {}
        self.changes: list[Change] = []

    def step(self) -> None:
        """Count one disk operation; cut the power before operation number `steps_max`."""
        if self.steps == self.steps_max:
            raise PowerCutError
        self.steps += 1

    def used_bytes(self) -> int:
        return sum(len(content.seen) for content in self.seen.values())

    def path(self, name: str) -> str:
        return f"/data/{name}" if name else "/data"

    def open(self, name: str, *, create: bool = False) -> CrashingFile:
        if create:
            if name in self.seen:
                raise FileExistsError(name)
            self.step()
            self.change((name, "", Content()))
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
        self.step()
        self.change((target, source, None))

    def remove(self, name: str) -> None:
        self.step()
        self.change(("", name, None))

    def change(self, change: Change) -> None:
        """Change the visible directory entries, and track the change until it is synced."""
        self.changes.append(change)
        apply_change(self.seen, change)

    def sync_directory(self, directory: str) -> None:
        self.step()
        prefix = f"{directory}/" if directory else ""

        def is_inside(change: Change) -> bool:
            name = change[0] or change[1]
            return name.startswith(prefix) and "/" not in name[len(prefix) :]

        for change in self.changes:
            if is_inside(change):
                apply_change(self.durable, change)
        self.changes = [change for change in self.changes if not is_inside(change)]

    def free_bytes(self) -> int:
        return self.capacity_bytes - self.used_bytes()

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
            for ordinal, (position, piece) in enumerate(content.unsynced):
                first, end = choose(name, ordinal, len(piece)) if choose else (0, 0)
                if first < end:
                    patch(data, position + first, piece[first:end])
            return bytes(data)

        names = dict(self.durable)
        for ordinal, change in enumerate(self.changes):
            if choose_names is None or choose_names(ordinal):
                apply_change(names, change)
        disk = CrashingDisk(capacity_bytes=self.capacity_bytes, keys=self.keys)
        for name, content in names.items():
            disk.seen[name] = disk.durable[name] = Content(bytes_of(name, content))
        return disk

    def flip(self, name: str, position: int, bit: int) -> None:
        """Change one bit of a file, durably."""
        for data in (self.seen[name].seen, self.seen[name].durable):
            data[position] ^= 1 << bit
