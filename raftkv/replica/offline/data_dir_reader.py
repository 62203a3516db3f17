"""Reads a stopped node's data directory, without the cluster and without modifying it.

This is for disaster recovery, when one node has data that no other has. Every entry in its log is
applied, whether or not the node knew that it was committed. The result may therefore include a
write that was acknowledged at the last moment, and also one that never was.

The reader works on a copy of the log, and only reads snapshots. All functions block.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import sys
import tempfile
from collections.abc import Iterator
from typing import NamedTuple

from raftkv.engine.core import join_log
from raftkv.engine.ready import RecoveredLog
from raftkv.errors import DamagedDataError, RaftKvError
from raftkv.kv.store import KvStore
from raftkv.replica.offline.new_cluster import NullObserver
from raftkv.replica.recovery import load_store
from raftkv.replica.writes.apply import EntryFailedError, replay_entry
from raftkv.storage.disk import LOCK_NAME, RealDisk
from raftkv.storage.encryption_keys import NO_KEYS, DataKeys
from raftkv.storage.identity import IDENTITY_NAME, Identity, read_identity
from raftkv.storage.snapshots import DIRECTORY as SNAPSHOTS
from raftkv.storage.snapshots import SnapshotStore
from raftkv.storage.wal import SEGMENT_BYTES_MIN, Wal


class DataDirContents(NamedTuple):
    """The contents of a data directory.

    Attributes:
        node_id: The node that owns the directory.
        store: State after the last readable entry.
        damage: Why the log could not be read to its end; empty if it could.
    """

    node_id: str
    store: KvStore
    damage: str


def read_data_dir(directory: str, keys: DataKeys = NO_KEYS) -> DataDirContents:
    """Read the data directory of a stopped node.

    Args:
        directory: The node's `node.data_dir`.
        keys: Encryption keys of its files.

    Raises:
        ConfigError: An encryption key is missing.
        DirectoryInUseError: The node is running.
        DamagedDataError: The identity or the newest snapshot is damaged.
        RaftKvError: This is not a node's data directory.
    """
    with _copy_of(directory, keys) as (disk, identity):
        return _read(disk, identity)


def read_log(directory: str, keys: DataKeys) -> tuple[int, RecoveredLog]:
    """Return the newest snapshot index (or 0) and the log. Raises like `read_data_dir`."""
    with _copy_of(directory, keys) as (disk, identity):
        newest = SnapshotStore(disk).newest()
        wal, log = _recover(disk, identity)
        wal.close()
        return 0 if newest is None else newest.index, log


@contextlib.contextmanager
def _copy_of(directory: str, keys: DataKeys) -> Iterator[tuple[RealDisk, Identity]]:
    """Lock a data directory, and yield a temporary copy of it."""
    if not os.path.isfile(os.path.join(directory, IDENTITY_NAME)):
        raise RaftKvError(f"{directory} is not a node's data directory")
    lock = RealDisk(directory)
    has_lock = lock.exists(LOCK_NAME)
    if has_lock:
        lock.lock()
    try:
        with tempfile.TemporaryDirectory(prefix="raftkv-") as place:
            disk = RealDisk(_copied(directory, os.path.join(place, "data")))
            disk.keys = keys
            identity = read_identity(disk)
            if identity is None:
                raise RaftKvError(f"{directory} has no node identity")
            yield disk, identity
    finally:
        if has_lock:
            lock.unlock()


def _copied(directory: str, target: str) -> str:
    """Copy a data directory, using symlinks for the snapshots, which may be large."""
    ignored = shutil.ignore_patterns(LOCK_NAME, SNAPSHOTS, "next", "urgent")
    shutil.copytree(directory, target, ignore=ignored)
    os.mkdir(os.path.join(target, SNAPSHOTS))
    source = os.path.join(os.path.abspath(directory), SNAPSHOTS)
    for name in os.listdir(source) if os.path.isdir(source) else ():
        if name.endswith(".snapshot"):
            os.symlink(os.path.join(source, name), os.path.join(target, SNAPSHOTS, name))
    return target


def _read(disk: RealDisk, identity: Identity) -> DataDirContents:
    snapshots = SnapshotStore(disk)
    newest = snapshots.newest()
    store = KvStore() if newest is None else load_store(disk, snapshots, newest)
    damage = ""
    cuts: set[tuple[str, int]] = set()
    while True:
        try:
            wal, log = _recover(disk, identity)
            break
        except DamagedDataError as error:
            damage = damage or error.detail
            place = (error.file, error.position)
            if place in cuts or not _cut(error):
                return DataDirContents(identity.node_id, store, damage)
            cuts.add(place)
    wal.close()
    log, _ = join_log(log, newest)
    _apply(store, log, identity)
    return DataDirContents(identity.node_id, store, damage)


def _recover(disk: RealDisk, identity: Identity) -> tuple[Wal, RecoveredLog]:
    return Wal.recover(
        disk,
        segment_bytes=SEGMENT_BYTES_MIN,
        observer=NullObserver(),
        cluster_id=identity.cluster_id,
        disk_id=identity.disk_id,
        must_exist=identity.wal_created,
        memory_bytes_max=sys.maxsize,
    )


def _cut(error: DamagedDataError) -> bool:
    """Truncate the copied log at its damage; return False if nothing precedes the damage."""
    if not error.position or not os.path.isfile(error.file):
        return False
    directory, name = os.path.split(error.file)
    with open(error.file, "r+b") as file:
        size = file.seek(0, os.SEEK_END)
        file.truncate(error.position)
        file.truncate(size)
    for later in os.listdir(directory):
        if later > name and later.endswith(".segment"):
            os.remove(os.path.join(directory, later))
    return True


def _apply(store: KvStore, log: RecoveredLog, identity: Identity) -> None:
    for command, index, term in log.entries:
        if index <= store.applied_index:
            continue
        try:
            replay_entry(store, (index, term), command, identity.skipped)
        except EntryFailedError as error:
            raise RaftKvError(
                f"{error}: {type(error.cause).__name__}. To read a copy of the directory without "
                f"it: raftkv wal skip COPY --index {index} --term {term}"
            ) from error
        while store.free_slice():
            pass
