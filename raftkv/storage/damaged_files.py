"""The directory `damaged/`, where a running node keeps the files that it has replaced.

Nothing reads them again. They are evidence of a failing disk, and the operator deletes them.
"""

from __future__ import annotations

from posixpath import basename, dirname
from typing import Final

from raftkv.errors import StorageError
from raftkv.seams import Disk

DIRECTORY: Final = "damaged"
# Limit: a disk that keeps failing must not fill up with its own damage.
FILES_MAX: Final = 4


def set_aside(disk: Disk, name: str) -> None:
    """Durably move a file to `damaged/` if it exists, or delete it if it cannot be moved. Blocks.

    Raises:
        DiskFailedError: The node must stop.
    """
    if not disk.exists(name):
        return
    kept = sorted(
        (int(number), one)
        for one in disk.names(DIRECTORY)
        if (number := one.rpartition(".")[2]).isdecimal()
    )
    for _, oldest in kept[: 1 - FILES_MAX]:
        disk.remove(f"{DIRECTORY}/{oldest}")
    try:
        disk.make_directory(DIRECTORY)
        disk.rename(name, f"{DIRECTORY}/{basename(name)}.{kept[-1][0] + 1 if kept else 1}")
    except StorageError:
        # The disk may be full, or the file on another file system.
        disk.remove(name)
    else:
        disk.sync_directory(DIRECTORY)
    disk.sync_directory(dirname(name))
