"""Errors and operator advice for corrupt or missing durable data.

The advice is the same for every file. A node with an empty directory gets its data from the other
nodes, and does not vote until a committed configuration names its new disk. Removing a directory is
therefore safe if, and only if, a majority of the other nodes is healthy.
"""

from __future__ import annotations

import shlex
from typing import Final

from raftkv.errors import DamagedDataError, FileLostError
from raftkv.seams import Disk

# The errors of one file, which a running node can repair.
FILE_DAMAGE: Final = (DamagedDataError, FileLostError)


class StrayBytesError(DamagedDataError):
    """Preallocated space is not zero, unless the WAL has reached that position by now."""


class UnknownVersionError(Exception):
    """A snapshot or WAL segment has a later format version.

    Attributes:
        version: The version in the file.
    """

    def __init__(self, version: int) -> None:
        super().__init__(f"format version {version}")
        self.version = version


def repair_advice(directory: str) -> str:
    """Return recovery instructions for damaged data in `directory`."""
    return (
        "This node must not run with this data. If a majority of the other nodes is healthy, "
        f"move {directory} away and start the node again; the cluster will restore its data. Do "
        "this for one node at a time. Otherwise change nothing: this directory may hold the only "
        "copy of some writes. If the majority cannot be brought back, "
        f"`raftkv recover {shlex.quote(directory)}` shows what can be saved."
    )


def contradiction_advice(directory: str) -> str:
    """Return recovery instructions for a node whose committed log conflicts with the cluster's."""
    return (
        "A node has lost writes that it had acknowledged, perhaps because its data directory was "
        "restored from an old copy. This node has changed nothing, and may hold the only copy of "
        f"those writes. {_saving_advice(directory)}"
    )


def diverged(disk: Disk, name: str, detail: str) -> DamagedDataError:
    """Build the error for a state hash that differs. A conflicting log may show this way first."""
    advice = (
        "The cause may be faulty hardware or a bug. But if another node was started on an old copy "
        "of its data directory, this node may hold the only copy of some writes. "
    )
    return DamagedDataError(disk.path(name), 0, detail, advice + _saving_advice(disk.path("")))


def _saving_advice(directory: str) -> str:
    return (
        "Delete nothing yet. Copy the directory, and save its keys with "
        f"`raftkv export --data-dir {directory} FILE`. Compare the export with the cluster, import "
        "what is missing, and only then move the directory away and start the node again. Do this "
        "for one node at a time, while a majority of the others is healthy. To start a new "
        "cluster from this node's data instead, see `raftkv recover --help`."
    )


def upgrade_advice() -> str:
    """Return instructions for data written by a later version."""
    return (
        "A later version of raftkv wrote this file. Start the node with that version or a "
        "later one; the data is not damaged."
    )


def damaged(disk: Disk, name: str, position: int, detail: str) -> DamagedDataError:
    """Build the error for a damaged or missing file.

    Args:
        disk: The data directory.
        name: File name within it.
        position: Byte offset of the first frame or field that cannot be trusted.
        detail: A phrase that describes the damage.
    """
    return DamagedDataError(disk.path(name), position, detail, repair_advice(disk.path("")))


def too_new(disk: Disk, name: str, *, version: int, supported: int) -> DamagedDataError:
    """Build the error for a file whose format version this code does not know."""
    return DamagedDataError(
        disk.path(name),
        0,
        f"format version {version}; this raftkv reads up to {supported}",
        upgrade_advice(),
    )


def is_too_new(error: DamagedDataError) -> bool:
    """Whether `too_new` built this error, so that the file is not damaged."""
    return error.advice == upgrade_advice()
