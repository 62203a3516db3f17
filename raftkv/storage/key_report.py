"""Reports which encryption keys the files of a data directory need.

Operators use this before retiring a key, or to find unencrypted files. It reads only the
unencrypted labels, modifies nothing, and needs no key or lock, so the node may be running. A
deleted file that the report omits cannot reappear, even after a power loss.
"""

from __future__ import annotations

import contextlib

from raftkv.seams import Disk
from raftkv.storage.damage import UnknownVersionError
from raftkv.storage.encrypted_file import read_label
from raftkv.storage.encryption_keys import key_id
from raftkv.storage.snapshots import DIRECTORY as SNAPSHOTS
from raftkv.storage.wal_format import (
    DIRECTORY,
    SEGMENT_HEADER_SIZE_MAX,
    decode_segment_header,
    parse_segment_name,
)

# Reported for a segment whose header is damaged, torn, or of a later version.
UNKNOWN = "unknown"


def keys_in_use(disk: Disk) -> dict[str, list[str]]:
    """Return file names grouped by key id, with `plain` for unencrypted files. Blocks.

    Raises:
        DiskFailedError: A read or sync failed, so deletions may not be durable.
    """
    found: dict[str, list[str]] = {}
    directories = [one for one in (DIRECTORY, SNAPSHOTS) if disk.names(one)]
    for short in disk.names(DIRECTORY):
        if parse_segment_name(short) is not None:
            name = f"{DIRECTORY}/{short}"
            # Compaction may delete a segment at any moment.
            with contextlib.suppress(FileNotFoundError):
                found.setdefault(_key_of_segment(disk, name), []).append(name)
    for short in disk.names(SNAPSHOTS):
        name = f"{SNAPSHOTS}/{short}"
        with contextlib.suppress(FileNotFoundError):
            label = read_label(disk, name)
            if label is not None:
                found.setdefault(key_id(label), []).append(name)
    # Make recent deletions durable, or a power loss could bring those files back.
    for directory in directories:
        disk.sync_directory(directory)
    return found


def _key_of_segment(disk: Disk, name: str) -> str:
    file = disk.open(name)
    try:
        decoded = decode_segment_header(file.read(0, SEGMENT_HEADER_SIZE_MAX))
    except UnknownVersionError:
        decoded = None
    finally:
        file.close()
    return UNKNOWN if decoded is None else key_id(decoded[0].label)
