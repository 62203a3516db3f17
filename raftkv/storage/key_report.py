"""Which keys the files of a data directory need, read from what they say in the clear.

For whoever wants to take an old key away, or to know whether anything is plain. Changes
nothing, and needs no key and no lock: the node may be running. What is not told of is gone
for good, also after a power cut.

Who calls: node at start, and cli.data_keys. Blocks.
"""

from __future__ import annotations

import contextlib

from raftkv.seams import Disk
from raftkv.storage.encrypted_file import read_label
from raftkv.storage.encryption_keys import key_id
from raftkv.storage.snapshots import DIRECTORY as SNAPSHOTS
from raftkv.storage.wal_format import (
    DIRECTORY,
    SEGMENT_HEADER_SIZE_MAX,
    UnknownVersionError,
    decode_segment_header,
    parse_segment_name,
)

# Key of a segment whose header is damaged, torn, or of a later version.
UNKNOWN = "unknown"


def keys_in_use(disk: Disk) -> dict[str, list[str]]:
    """Return the files by the id of their key, `plain` for those that are not encrypted.

    Raises:
        DiskFailedError: Nobody can say what is gone.
    """
    found: dict[str, list[str]] = {}
    directories = [one for one in (DIRECTORY, SNAPSHOTS) if disk.names(one)]
    for short in disk.names(DIRECTORY):
        if parse_segment_name(short) is not None:
            name = f"{DIRECTORY}/{short}"
            # Those that a snapshot covers may go at any moment.
            with contextlib.suppress(FileNotFoundError):
                found.setdefault(_key_of_segment(disk, name), []).append(name)
    for short in disk.names(SNAPSHOTS):
        name = f"{SNAPSHOTS}/{short}"
        with contextlib.suppress(FileNotFoundError):
            label = read_label(disk, name)
            if label is not None:
                found.setdefault(key_id(label), []).append(name)
    # Files that were deleted just now could come back.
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
