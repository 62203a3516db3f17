"""Reads a stopped node's data directory, without the cluster and without modifying it.

This is for disaster recovery, when one node has data that no other has. Every entry in its log is
applied, whether or not the node knew that it was committed. The result may therefore include a
write that was acknowledged at the last moment, and also one that never was. All functions block.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from typing import NamedTuple

from raftkv.backup.offline.stored_log import StoredLog
from raftkv.backup.offline.survey import apply_log, require_identity, survey
from raftkv.errors import RaftKvError
from raftkv.kv.store import KvStore
from raftkv.seams import DataKeys
from raftkv.storage.encryption_keys import NO_KEYS
from raftkv.storage.read_only import ReadOnlyDisk, ScratchDisk
from raftkv.storage.snapshots import SnapshotStore
from raftkv.types import EntryId


class DataDirContents(NamedTuple):
    """The contents of a data directory.

    Attributes:
        node_id: The node that owns the directory.
        store: State after the last readable entry.
        damage: What could not be read, so that writes may be missing; empty if nothing.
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
        DamagedDataError: The identity is damaged, or a snapshot that nothing can replace.
        RaftKvError: This is not a node's data directory, or it is a witness's.
    """
    with locked(directory, keys) as disk:
        found = survey(disk)
        if found.is_witness:
            raise RaftKvError(f"{directory} belongs to a witness, which holds no keys")
        if found.snapshot is None and found.wal.base_index:
            raise found.damage[0]
        store = found.load_snapshot()
        apply_log(store, found.log, found.log.last_index, found.identity.skipped)
    damage = found.damage[0].detail if found.damage else ""
    return DataDirContents(found.identity.node_id, store, damage)


def read_entry(directory: str, keys: DataKeys, entry: EntryId) -> tuple[int, bytes | None]:
    """Return the newest snapshot index (or 0), and an entry in its WAL form if the log has it.

    Raises like `read_data_dir`, and for any damage in the WAL.
    """
    with locked(directory, keys) as disk:
        identity, scratch = require_identity(disk), ScratchDisk(disk)
        newest = SnapshotStore(scratch).newest()
        found = StoredLog.open(scratch, identity).entries(entry[0] - 1, entry[0])
        record = next((record for record, _, term in found if term == entry[1]), None)
    return 0 if newest is None else newest.index, record


@contextlib.contextmanager
def locked(directory: str, keys: DataKeys = NO_KEYS) -> Iterator[ReadOnlyDisk]:
    """Open a data directory for reading, and keep its node from starting meanwhile.

    Raises:
        DirectoryInUseError: The node is running.
        RaftKvError: There is no such directory.
    """
    if not os.path.isdir(directory):
        raise RaftKvError(f"{directory} is not a node's data directory")
    disk = ReadOnlyDisk(directory)
    disk.keys = keys
    disk.lock()
    try:
        yield disk
    finally:
        disk.unlock()
