"""Writes the directories of a restored cluster.

Invariants: nothing that exists is overwritten. A restore that fails removes what it wrote, and one
that is killed leaves nothing that starts: a directory has a marker until it is complete, and a
local cluster gets its config files last.
"""

from __future__ import annotations

import contextlib
import glob
import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from raftkv.backup.new_file import sync_file
from raftkv.backup.offline.new_cluster import NewCluster, with_disk_ids, write_node
from raftkv.backup.records import BackupError
from raftkv.config.schema import Config
from raftkv.config.writer import quoted
from raftkv.deploy.cluster_files import DATA_DIRECTORY, RoleCounts, write_cluster
from raftkv.errors import RaftKvError
from raftkv.seams import DataKeys
from raftkv.storage.apply_marker import MARKER_NAME
from raftkv.storage.disk import LOCK_NAME, RealDisk
from raftkv.storage.identity import read_identity
from raftkv.storage.read_only import ReadOnlyDisk
from raftkv.storage.replacement import RESTORE_MARKER, unfinished_restore
from raftkv.system.file_writing import create_file, sync_directory
from raftkv.types import MemberRole

# What a new file system and a node that failed to start leave in a directory.
_HARMLESS: Final = frozenset(("lost+found", LOCK_NAME, MARKER_NAME))


def check_empty(directory: Path, *, own: str = "") -> None:
    """Raise `BackupError` unless a directory is missing, or has nothing but the file `own`."""
    names = sorted({*os.listdir(directory)} - _HARMLESS - {own}) if directory.exists() else []
    if RESTORE_MARKER in names:
        raise BackupError(unfinished_restore(directory))
    if names:
        raise BackupError(
            f"{directory} must be empty or missing, but contains {names[0]}; a restore never "
            "overwrites"
        )


def write_local_cluster(
    directory: Path, cluster: NewCluster, *, base_port: int, keys: DataKeys, key_file: str
) -> None:
    """Write a cluster that `raftkv up` serves; durable on return.

    Args:
        directory: Missing or empty.
        cluster: Its members are the `local_members` for `base_port`.
        base_port: Client port of the first node.
        keys: Encrypt the data directories.
        key_file: Where the nodes find these keys; empty for none.

    Raises:
        OSError, RaftKvError: The directory is not empty or cannot be written.
    """
    cluster = with_disk_ids(cluster)
    members = cluster.configuration.members
    roles = [member.role for member in members]
    marker = directory / RESTORE_MARKER
    directory.mkdir(parents=True, exist_ok=True)
    create_file(marker).close()
    try:
        check_empty(directory, own=RESTORE_MARKER)
    except BaseException:
        marker.unlink()
        raise
    with _emptied_on_failure(directory):
        sync_directory(directory)
        sync_directory(directory.absolute().parent)
        for member in members:
            disk = RealDisk(str(directory / DATA_DIRECTORY / member.id))
            disk.keys = keys
            write_node(disk, cluster, member.id)
        files = write_cluster(
            directory,
            nodes=len(members),
            roles=RoleCounts(roles.count(MemberRole.OBSERVER), roles.count(MemberRole.WITNESS)),
            base_port=base_port,
            working_directory=directory,
            routing="proxy",
        )
        for path in files.configs:
            _finish_config(path, key_file)
        for path in (files.peer_secret.parent, directory):
            sync_directory(path)
    marker.unlink()
    sync_directory(directory)


def _finish_config(path: Path, key_file: str) -> None:
    """Name the key file in a new config, whose last section is [security], and sync it."""
    with path.open("ab") as file:
        if key_file:
            file.write(os.fsencode(f"data_key_file = {quoted(os.path.abspath(key_file))}\n"))
        sync_file(file)


def check_first_restore(config: Config, cluster_id: str) -> None:
    """Raise `RaftKvError` if the runbook has moved this node's data of that cluster aside.

    Restored again, the node might count at once, without the writes that it has acknowledged.
    """
    directory = Path(config.node.data_dir)
    for old in directory.parent.glob(f"{glob.escape(directory.name)}.old.*"):
        try:
            found = (
                None if (old / RESTORE_MARKER).exists() else read_identity(ReadOnlyDisk(str(old)))
            )
        except OSError, RaftKvError:
            continue
        if found is not None and (found.node_id, found.cluster_id) == (config.node.id, cluster_id):
            raise RaftKvError(
                f"{found.node_id} was already restored with this token, and a second restore could "
                f"lose acknowledged writes. Move the files of {old} back and delete "
                f"{directory / RESTORE_MARKER}, or replace the node"
            )


@contextlib.contextmanager
def writing_member(
    config: Config, keys: DataKeys, *, waits_for_all: bool
) -> Iterator[Callable[[NewCluster], None]]:
    """Claim the data directory of the node with this config; yield a function that writes it.

    The node cannot start until the block has ended, so read the backup within it. The marker of an
    earlier attempt stays if this one fails too.

    Raises:
        OSError, RaftKvError: The directory is in use, is not empty or cannot be written.
    """
    directory = Path(config.node.data_dir)
    marker = directory / RESTORE_MARKER
    check_empty(directory, own=RESTORE_MARKER)
    disk = RealDisk(config.node.data_dir)
    disk.keys = keys
    disk.lock()
    try:
        check_empty(directory, own=RESTORE_MARKER)
        was_marked = marker.exists()
        with _emptied_on_failure(directory, keeps_marker=was_marked):
            if not was_marked:
                create_file(marker).close()
            sync_directory(directory)
            yield lambda cluster: write_node(
                disk, cluster, config.node.id, waits_for_all=waits_for_all, limits=config.limits
            )
        marker.unlink()
        sync_directory(directory)
    finally:
        disk.unlock()


def remove_unfinished(directory: Path) -> None:
    """Remove what an unfinished restore has written, but not its marker."""
    for name in {*os.listdir(directory)} - _HARMLESS - {RESTORE_MARKER}:
        path = directory / name
        shutil.rmtree(path) if path.is_dir() else path.unlink()


@contextlib.contextmanager
def _emptied_on_failure(directory: Path, *, keeps_marker: bool = False) -> Iterator[None]:
    """Remove what a failed block wrote into an empty directory, and the marker last."""
    try:
        yield
    except BaseException:
        with contextlib.suppress(OSError):
            remove_unfinished(directory)
            if not keeps_marker:
                (directory / RESTORE_MARKER).unlink()
        raise
