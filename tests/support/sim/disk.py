"""The crashing disk with the simulator's random process crashes, power cuts and failed syncs.

A write is visible at once, and durable after a `sync` that began after it. A power cut keeps each
non-durable write whole, torn (a prefix or random sectors) or not at all, and a prefix of the
directory operations.

A write or sync can be made to fail. As on Linux, a failed sync persists part of its data and marks
the rest clean: that data is still readable or reverts to the disk's contents, and no later sync
saves it unless it is rewritten. A failed directory sync persists a prefix of the operations. The
rest stays pending, or the file system fails until it is remounted after the process ends, which
acts like a power cut.

`wal_durable_to` and `is_all_durable` let the invariants verify the nodes' claims of durability.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

from raftkv.errors import DiskFailedError, DiskFullError
from raftkv.storage.snapshots import index_of
from tests.support.sim.world import World
from tests.support.storage.crashing_disk import Change, Content, CrashingDisk, Write

SECTOR_BYTES = 512
_SEGMENT_SUFFIX = ".segment"
# Counter names: writes that a power cut kept in part, and the subset torn by sector. The latter are
# rare, because few writes are longer than a sector.
TORN_WRITE = "torn_write"
TORN_BY_SECTORS = "torn_by_sectors"


class SimDisk(CrashingDisk):
    """The data directory of one node, which outlives the node's process.

    Attributes:
        sync_fails: The next sync fails.
        write_fails: The next write fails halfway.
        directory_sync_fails: The next directory sync fails.
        directory_failures: Number of failed directory syncs.
        failed: A write or sync has failed, so the node must stop.
        rotten: A durable bit was flipped, which the node must detect.
        is_ill: It became `rotten` under a running node, so a start may not meet the damage.
        effect: Called before each effect; may crash the process.
        happened: Counts of `TORN_WRITE` and `TORN_BY_SECTORS`.
        wal_durable_to: All writes to WAL segments up to this number are durable, as are the
            segments' names.
        snapshot_index: Index of the newest snapshot that was durable at the last directory sync.
    """

    def __init__(self, world: World, name: str) -> None:
        self._world = world
        self._name = name
        super().__init__()
        self.write_fails = False
        self.directory_sync_fails = False
        self.directory_failures = 0
        self._mounts_again = False
        self.failed = False
        self.rotten = self.is_ill = False
        self.wal_durable_to = self.snapshot_index = 0
        # A running sync covers the writes before its submission, and those of its own job.
        self._sync_limit: tuple[int, int] | None = None
        self.effect: Callable[[str], None] = lambda _kind: None
        self.happened: Counter[str] = Counter()

    def begin_job(self, limit: int) -> None:
        """Start a sync job that was submitted when `limit` was the last write."""
        self._sync_limit = limit, self.number

    def end_job(self) -> None:
        self._sync_limit = None

    def is_covered(self, number: int) -> bool:
        """Return whether a sync running now would make this write durable."""
        if self._sync_limit is None:
            return True
        asked, begun = self._sync_limit
        return number <= asked or number > begun

    def note_synced(self) -> None:
        """Update `wal_durable_to`."""
        first = self.number + 1
        for name, content in self.seen.items():
            if name.endswith(_SEGMENT_SUFFIX) and content.unsynced:
                # Writes before the rename only prepared the file, and are not part of the log.
                first = min(first, max(content.unsynced[0].number, content.renamed))
        for change in self.changes:
            if change.target.endswith(_SEGMENT_SUFFIX):
                first = min(first, change.number)
        self.wal_durable_to = max(self.wal_durable_to, first - 1)

    def is_all_durable(self, directory: str) -> bool:
        """Whether a power cut now would leave all files of a directory as they are."""
        return all(
            self.durable.get(name) is content and content.seen == content.durable
            for name, content in self.seen.items()
            if name.startswith(f"{directory}/")
        )

    def path(self, name: str) -> str:
        return f"{self._name}/{name}"

    def step(self, kind: str) -> None:
        self.effect(kind)

    def write(self, content: Content, position: int, data: bytes) -> None:
        if self.write_fails and not self._missing_bytes(content, position + len(data)):
            self.record(content, position, data[: len(data) // 2])
            self.fail("write failed")
        self.store(content, position, data)
        self._world.note(data)

    def store(self, content: Content, position: int, data: bytes) -> None:
        """Store all of the bytes, or none."""
        if self._missing_bytes(content, position + len(data)):
            raise DiskFullError("simulated: no space")
        self.record(content, position, data)

    def sync(self, content: Content) -> None:
        writes, covered, content.unsynced = content.unsynced, [], []
        for write in writes:
            (covered if self.is_covered(write.number) else content.unsynced).append(write)
        if self.sync_fails:
            self.lose_some(content, covered)
            self.fail("fsync failed")
        for write in covered:
            write.apply(content.durable)
        self.note_synced()

    def sync_directory(self, directory: str) -> None:
        """Sync the changes of all directories, as a file system with one journal does."""
        self.step("sync")
        covered = [change for change in self.changes if self.is_covered(change.number)]
        if self.directory_sync_fails:
            random = self._world.random
            self._persist(covered[: random.randrange(len(covered) + 1)])
            self._mounts_again = random.random() < 0.5
            self.directory_failures += 1
            self.fail("fsync of a directory failed")
        self._persist(covered)
        self.note_synced()
        indexes = [
            index_of(name)
            for name, content in self.durable.items()
            if name.endswith(".snapshot") and content.seen == content.durable
        ]
        self.snapshot_index = max(indexes, default=0)

    def _persist(self, changes: list[Change]) -> None:
        super()._persist([one._replace(created=one.created and self._find(one)) for one in changes])

    def _find(self, creation: Change) -> Content:
        """Return the file that now has a created file's name, following renames, or a new one."""
        name = creation.target
        for later in self.changes:
            if name and later.number > creation.number and later.source == name:
                name = later.target
        return self.seen.get(name, Content())

    # -------------------------------------------------------------------- faults

    def fail(self, what: str) -> None:
        """Fail the current operation, once."""
        self.sync_fails = self.write_fails = self.directory_sync_fails = False
        self.failed = True
        raise DiskFailedError(f"simulated: {what}")

    def lose_some(self, content: Content, writes: list[Write]) -> None:
        """Persist a random subset of a failed sync's writes; the rest is never retried."""
        random = self._world.random
        forgets = random.random() < 0.5
        for write in writes:
            if random.random() < 0.5:
                write.apply(content.durable)
        if forgets:
            content.seen = bytearray(content.durable)
            for write in content.unsynced:
                write.apply(content.seen)

    def crash_process(self) -> None:
        """End the process. The page cache keeps all writes, unless a remount is due."""
        self._end_process()
        if self._mounts_again:
            self.cut_power()

    def _end_process(self) -> None:
        self._sync_limit = None
        self.sync_fails = self.write_fails = self.directory_sync_fails = self.failed = False
        self.effect = lambda _kind: None

    def cut_power(self) -> None:
        """Lose what is not durable, except for a random selection."""
        self._end_process()
        self._mounts_again = False
        random = self._world.random
        self._persist(self.changes[: random.randrange(len(self.changes) + 1)])
        self.changes = []
        self.seen = self.durable
        self.durable = dict(self.seen)
        for content in self.seen.values():
            for write in content.unsynced:
                if random.random() < 0.5:
                    continue
                if not write.truncate and write.data and random.random() < 0.3:
                    self._tear(content.durable, write)
                else:
                    write.apply(content.durable)
            content.seen, content.unsynced = bytearray(content.durable), []

    def _tear(self, data: bytearray, write: Write) -> None:
        """Apply part of a write: a prefix, or random sectors."""
        random = self._world.random
        size = len(write.data)
        if size <= SECTOR_BYTES or random.random() < 0.5:
            kept = random.randrange(size)
            write.part(0, kept).apply(data)
            if kept:
                self.happened[TORN_WRITE] += 1
            return
        first = write.position // SECTOR_BYTES * SECTOR_BYTES
        sectors = range(first, write.position + size, SECTOR_BYTES)
        if len(sectors) > 64:
            sectors = range(first, write.position + size, SECTOR_BYTES * (len(sectors) // 64))
        kept = 0
        for begin in sectors:
            if random.random() < 0.5:
                start = begin - write.position
                write.part(max(0, start), start + sectors.step).apply(data)
                kept += 1
        if 0 < kept < len(sectors):
            self.happened[TORN_WRITE] += 1
            self.happened[TORN_BY_SECTORS] += 1

    @property
    def is_blank(self) -> bool:
        return not self.seen

    def wipe(self) -> None:
        """Delete all files."""
        self.seen, self.durable, self.changes = {}, {}, []
        self.snapshot_index = 0
        self.rotten = self.is_ill = self._mounts_again = False
