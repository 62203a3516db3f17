"""Tracks what a power cut would leave of a data directory.

`PlatterDisk` is a real disk that also keeps the synced state (the "platter") in a second directory.
A write reaches it with the next sync of the file, and a name with the next sync of the directory.
`cut_power` replaces a killed node's data directory with it: unsynced bytes are lost, either
entirely or, for torn writes, in random sectors.

This is stricter than real file systems in two ways that POSIX allows: syncing a file does not
persist its name, and nothing is written back in the background. Files are identified by inode, so
renames and several descriptors behave as in the kernel. After a plain kill and restart, unsynced
bytes are readable but still not durable.
"""

from __future__ import annotations

import contextlib
import os
import random
import shutil
import threading
from pathlib import Path

from raftkv.lab import node
from raftkv.lab.fault_flags import FaultFlags
from raftkv.lab.node import FaultyDisk, FaultyFile
from raftkv.storage.apply_marker import MARKER_NAME
from raftkv.storage.disk import RealDisk, RealFile

SECTOR_BYTES = 512
# Not tracked: the lock and the marker are never synced, and the ballast belongs to the script.
BALLAST = "ballast"
_FOREIGN = ("lock", MARKER_NAME, BALLAST)


class _Platter:
    """The durable bytes by inode number, and the durable names.

    Invariant: `tree` holds hard links to the files of `inodes`.
    """

    def __init__(self, directory: Path, data_dir: Path) -> None:
        self._data_dir = data_dir
        self._inodes = directory / "inodes"
        self._tree = directory / "tree"
        self._lock = threading.Lock()
        # Writes since the last sync, by inode; None if they are unknown.
        self._dirty: dict[int, list[tuple[int, bytes | None]] | None] = {}
        if not self._tree.exists():
            # Left by a node that was killed during this setup, before it wrote anything.
            shutil.rmtree(directory, ignore_errors=True)
            self._inodes.mkdir(parents=True)
            self._adopt()

    def _adopt(self) -> None:
        """Treat the files that the node starts with as durable."""
        making = self._tree.with_name("making")
        for path in self._data_dir.rglob("*"):
            target = making / path.relative_to(self._data_dir)
            if path.name in _FOREIGN:
                continue
            if path.is_dir():
                target.mkdir(parents=True, exist_ok=True)
            else:
                target.parent.mkdir(parents=True, exist_ok=True)
                shutil.copyfile(path, self._inode(path.stat().st_ino))
                os.link(self._inode(path.stat().st_ino), target)
        making.mkdir(exist_ok=True)
        making.rename(self._tree)

    def _inode(self, number: int) -> Path:
        return self._inodes / str(number)

    def created(self, number: int) -> None:
        """Register a new file, whose inode number may be reused."""
        with self._lock:
            self._inode(number).unlink(missing_ok=True)
            self._inode(number).touch()
            self._dirty[number] = []

    def opened(self, number: int) -> None:
        with self._lock:
            self._dirty.setdefault(number, None)

    def changed(self, number: int, position: int, data: bytes | None) -> None:
        """Record a write, or a truncation if `data` is None."""
        with self._lock:
            changes = self._dirty[number]
            if changes is not None:
                changes.append((position, data))

    def take(self, number: int) -> list[tuple[int, bytes | None]] | None:
        """Return the changes that a sync starting now will make durable."""
        with self._lock:
            changes = self._dirty[number]
            self._dirty[number] = []
            return changes

    def save(self, number: int, path: str, changes: list[tuple[int, bytes | None]] | None) -> None:
        """Make the changes returned by `take` durable."""
        target = self._inode(number)
        if changes is None:
            temporary = target.with_suffix(".whole")
            shutil.copyfile(path, temporary)
            # Overwrite in place, because hard links point to this file.
            with temporary.open("rb") as source, target.open("wb") as saved:
                shutil.copyfileobj(source, saved)
            temporary.unlink()
            return
        descriptor = os.open(target, os.O_RDWR | os.O_CREAT, 0o600)
        try:
            for position, data in changes:
                if data is None:
                    os.ftruncate(descriptor, position)
                else:
                    os.pwrite(descriptor, data, position)
        finally:
            os.close(descriptor)

    def save_names(self, name: str) -> None:
        """Make the names of one directory durable."""
        durable = self._tree / name
        durable.mkdir(parents=True, exist_ok=True)
        with self._lock:
            with os.scandir(self._data_dir / name) as entries:
                numbers = {
                    entry.name: entry.inode()
                    for entry in entries
                    if entry.is_file() and entry.name not in _FOREIGN
                }
            for path in durable.iterdir():
                if path.is_file() and path.name not in numbers:
                    path.unlink()
            for file, number in numbers.items():
                self._link(self._inode(number), durable / file)

    @staticmethod
    def _link(inode: Path, name: Path) -> None:
        inode.touch()
        if name.exists():
            if os.path.samefile(inode, name):
                return
            name.unlink()
        os.link(inode, name)


class PlatterFile(FaultyFile):
    """An open file whose writes reach the platter when they are synced."""

    def __init__(
        self, file: RealFile, path: str, platter: _Platter, fault_flags: FaultFlags
    ) -> None:
        super().__init__(file, path, fault_flags)
        self._platter = platter
        self._number = os.stat(path).st_ino
        self.truncate = self._truncate

    def write(self, data: bytes | bytearray | memoryview, position: int) -> None:
        super().write(data, position)
        self._platter.changed(self._number, position, bytes(data))

    def allocate(self, size: int) -> None:
        before = self._file.size()
        super().allocate(size)
        if size > before:
            self._platter.changed(self._number, before, bytes(size - before))

    def take(self, size: int) -> None:
        super().take(size)
        self._platter.changed(self._number, self._file.size(), None)

    def _truncate(self, size: int) -> None:
        self._file.truncate(size)
        self._platter.changed(self._number, size, None)

    def sync(self) -> None:
        changes = self._platter.take(self._number)
        super().sync()
        self._platter.save(self._number, self._path_now(), changes)

    def _path_now(self) -> str:
        """Return a path to the file that is valid even after a rename."""
        return f"/proc/self/fd/{self._file._descriptor}"


class PlatterDisk(FaultyDisk):
    """A data directory that tracks its synced state and injects the requested faults."""

    def __init__(self, directory: str, platter: Path, fault_flags: FaultFlags) -> None:
        super().__init__(directory, fault_flags)
        self._platter = _Platter(platter, Path(directory).resolve())

    def open(self, name: str, *, create: bool = False) -> PlatterFile:
        file = RealDisk.open(self, name, create=create)
        path = self.path(name)
        number = os.stat(path).st_ino
        if create:
            self._platter.created(number)
        else:
            self._platter.opened(number)
        return PlatterFile(file, path, self._platter, self._fault_flags)

    def make_directory(self, name: str) -> None:
        super().make_directory(name)
        self._platter.save_names(name)

    def sync_directory(self, directory: str) -> None:
        super().sync_directory(directory)
        self._platter.save_names(directory)


def plant(wishes_file: str, platter: str) -> None:
    """Install this disk and the lab's clock for the node that this process will run."""
    fault_flags = FaultFlags(Path(wishes_file))
    node.plant(fault_flags, lambda directory: PlatterDisk(directory, Path(platter), fault_flags))


def clear_directory(directory: Path) -> None:
    """Empty a data directory but keep the directory, which may be a mount point."""
    for path in directory.iterdir():
        if path.is_dir():
            shutil.rmtree(path)
        elif path.name != BALLAST:
            path.unlink()


def cut_power(data_dir: Path, platter: Path, *, torn: random.Random | None) -> int:
    """Reset a killed node's data to the synced state; return the number of bytes lost.

    Args:
        data_dir: Data directory of a stopped node.
        platter: That node's platter directory.
        torn: Chooses which unsynced sectors survive; with None, none do.
    """
    tree = platter / "tree"
    if not tree.exists():
        return 0
    lost_bytes = 0
    files: dict[Path, bytes] = {}
    for path in tree.rglob("*"):
        name = path.relative_to(tree)
        if path.is_file():
            durable = path.read_bytes()
            volatile = durable
            now = data_dir / name
            # If the file has been replaced since, the new file's sectors do not belong to it.
            with contextlib.suppress(FileNotFoundError):
                if path.samefile(platter / "inodes" / str(now.stat().st_ino)):
                    volatile = now.read_bytes()
            files[name], lost = _after_power_cut(durable, volatile, torn)
            lost_bytes += lost
    directories = [path.relative_to(tree) for path in tree.rglob("*") if path.is_dir()]
    clear_directory(data_dir)
    for directory in sorted(directories):
        (data_dir / directory).mkdir(mode=0o700, exist_ok=True)
    for name, data in files.items():
        (data_dir / name).write_bytes(data)
        (data_dir / name).chmod(0o600)
    forget_platter(platter)
    return lost_bytes


def forget_platter(platter: Path) -> None:
    """Make the next start treat the current files as durable, e.g. after a manual change."""
    shutil.rmtree(platter, ignore_errors=True)


def _after_power_cut(
    durable: bytes, volatile: bytes, torn: random.Random | None
) -> tuple[bytes, int]:
    """Return a file's contents after a power cut, and the number of bytes lost."""
    if durable == volatile:
        return durable, 0
    left = durable
    if torn is not None:
        size = torn.randint(*sorted((len(durable), len(volatile))))
        sectors = []
        for position in range(0, size, SECTOR_BYTES):
            end = min(size, position + SECTOR_BYTES)
            source = volatile if torn.random() < 0.5 else durable
            sectors.append(source[position:end].ljust(end - position, b"\0"))
        left = b"".join(sectors)
    same = sum(
        left[position : position + SECTOR_BYTES] == volatile[position : position + SECTOR_BYTES]
        for position in range(0, len(volatile), SECTOR_BYTES)
    )
    return left, max(0, len(volatile) - same * SECTOR_BYTES)
