"""Takes one backup from the first node that can serve it."""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Callable
from pathlib import Path
from typing import BinaryIO, Final

from raftkv.backup.backup_file import BackupHeader, Look, write_backup
from raftkv.backup.new_file import new_file
from raftkv.backup.nodes import Nodes
from raftkv.backup.records import BackupError, NodeFailedError
from raftkv.backup.s3.bucket import SCHEME, Prefix
from raftkv.backup.s3.new_object import new_object
from raftkv.seams import DataKeys
from raftkv.system.file_writing import link_target

RETRY_S: Final = 0.5


def create_file(
    nodes: Nodes, name: str, keys: DataKeys, *, replace: bool, deadline_s: float
) -> BackupHeader:
    """Write a backup that gets its name only when it is complete, verified and durable.

    Args:
        nodes: The cluster.
        name: Path of the file, or URL of the object.
        keys: The newest key, if any, encrypts it.
        replace: Whether the file may exist.
        deadline_s: How long to keep trying after a node, or a request to the store, has failed.

    Raises:
        BackupError: No backup was written, and an existing file is unchanged.
        ObjectStoreError: The store has not confirmed the backup.
    """
    exists = BackupError(f"{name} exists; choose another name, or give --force to replace it")
    if name.startswith(SCHEME):
        target = Prefix(name, deadline_s)
        with contextlib.closing(target), contextlib.suppress(FileExistsError):
            if not target.names_object or any(target.objects()):
                raise BackupError(f"{name} is a prefix; add a name such as monday.backup")
            if not target.own_object() or replace:
                return _on_any_node(
                    nodes, lambda: _upload(nodes, target, keys, replace=replace), deadline_s
                )
        raise exists
    path = link_target(name)
    if path.exists() and not path.is_file():
        raise BackupError(f"{name} is not a regular file; use - to write to standard output")
    if os.path.lexists(name) and not replace:
        raise exists
    try:
        return _on_any_node(nodes, lambda: _write(nodes, path, keys, replace=replace), deadline_s)
    except FileExistsError:
        raise exists from None
    except OSError as error:
        raise BackupError(f"cannot write {name}: {error.strerror}") from error


def create_stream(
    nodes: Nodes, stream: BinaryIO, keys: DataKeys, *, deadline_s: float
) -> BackupHeader:
    """Write a backup to a pipe. It cannot start over on another node once it has begun.

    Raises:
        BackupError: What was written, if anything, is incomplete, and no reader accepts it.
    """
    offer = _on_any_node(nodes, nodes.begin, deadline_s)
    try:
        header = write_backup(stream, offer.origin, nodes.blocks_of(offer), keys)
        stream.flush()
    except (NodeFailedError, OSError) as error:
        raise BackupError(f"the backup is incomplete: {error}") from error
    return header


def create_in(
    nodes: Nodes, file: BinaryIO, keys: DataKeys, *, deadline_s: float = 0,
    look: Look = lambda _pieces: None,
) -> BackupHeader:  # fmt: skip
    """Write a backup into an open file, trying every node. Raises like `create_stream`.

    `look` may read the snapshot data of each attempt as it passes.
    """

    def attempt() -> BackupHeader:
        file.seek(0)
        file.truncate()
        offer = nodes.begin()
        return write_backup(file, offer.origin, nodes.blocks_of(offer), keys, look)

    return _on_any_node(nodes, attempt, deadline_s)


def record_stored(nodes: Nodes, header: BackupHeader, *, deadline_s: float) -> None:
    """Have the cluster count a backup, as of the time at which it was taken.

    Raises:
        BackupError: No node has confirmed that.
    """
    _on_any_node(
        nodes, lambda: nodes.record_backup(header.time_ms), deadline_s, "record the backup"
    )


def _write(nodes: Nodes, path: Path, keys: DataKeys, *, replace: bool) -> BackupHeader:
    with new_file(path, replace=replace) as file:
        offer = nodes.begin()
        return write_backup(file, offer.origin, nodes.blocks_of(offer), keys)


def _upload(nodes: Nodes, target: Prefix, keys: DataKeys, *, replace: bool) -> BackupHeader:
    offer = nodes.begin()
    with new_object(target, offer.size, replace=replace) as stream:
        return write_backup(stream, offer.origin, nodes.blocks_of(offer), keys)


def _on_any_node[T](
    nodes: Nodes, attempt: Callable[[], T], deadline_s: float, task: str = "serve a backup"
) -> T:
    """Try the nodes in turn: each at least once, and again until the deadline."""
    end_s = time.monotonic() + deadline_s
    failures: dict[str, str] = {}
    while True:
        try:
            return attempt()
        except NodeFailedError as error:
            failures[nodes.addresses[0]] = str(error)
        if failures.keys() >= set(nodes.addresses):
            if time.monotonic() + RETRY_S > end_s:
                raise BackupError(f"no node can {task}: {'; '.join(failures.values())}")
            time.sleep(RETRY_S)
        nodes.rotate()
