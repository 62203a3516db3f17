"""The `clock` file, which records log time together with this machine's clock readings.

A restarted node continues from this anchor, so it can tell how much time has passed without relying
on the wall clock. The file is only a hint: it is rarely synced, and it is ignored if it is
missing, torn or of another version.

Layout: docs/internals/formats/files.md.
"""

from __future__ import annotations

import struct
from typing import NamedTuple

from raftkv.encoding.framing import HEADER_SIZE, decode_frame_header, encode_frame, verify_frame
from raftkv.seams import Disk

ANCHOR_NAME = "clock"
KIND_ANCHOR = 65
VERSION = 1

_TEMPORARY_NAME = "clock.new"
_FIXED = struct.Struct("<HxxQQQ")
# Maximum length of a boot id.
_BOOT_BYTES_MAX = 64


class ClockAnchor(NamedTuple):
    """Saved clock readings, from which a restarted node works out how long it was down.

    All three times were read at the same moment.

    Attributes:
        log_time_ms: This node's estimate of the cluster's clock, which timestamps log entries.
        boot_ms: Time since the machine booted.
        wall_ms: Wall clock time.
        boot: The operating system's boot id, to detect a reboot; empty if there is none, or if
            the log time is only a guess.
    """

    log_time_ms: int
    boot_ms: int
    wall_ms: int
    boot: str


def load_anchor(disk: Disk) -> ClockAnchor | None:
    """Read the saved clock readings; return None if they are missing or unusable."""
    try:
        file = disk.open(ANCHOR_NAME)
    except OSError:
        return None
    try:
        data = file.read(0, HEADER_SIZE + _FIXED.size + _BOOT_BYTES_MAX)
    finally:
        file.close()
    header = decode_frame_header(data)
    body = data[HEADER_SIZE:]
    if header is None or header.kind != KIND_ANCHOR or not verify_frame(header, body):
        return None
    if len(body) < _FIXED.size or int.from_bytes(body[:2], "little") != VERSION:
        return None
    _, log_time_ms, boot_ms, wall_ms = _FIXED.unpack_from(body)
    return ClockAnchor(
        log_time_ms, boot_ms, wall_ms, body[_FIXED.size :].decode("ascii", "replace")
    )


def save_anchor(disk: Disk, anchor: ClockAnchor, *, syncs: bool = False) -> None:
    """Replace the saved clock readings. Blocks.

    Raises:
        DiskFullError: The old anchor may be lost.
        DiskFailedError: The node must stop.
    """
    *times, boot = anchor
    body = _FIXED.pack(VERSION, *times) + boot.encode("ascii", "replace")[:_BOOT_BYTES_MAX]
    if disk.exists(_TEMPORARY_NAME):
        disk.remove(_TEMPORARY_NAME)
    file = disk.open(_TEMPORARY_NAME, create=True)
    try:
        file.write(encode_frame(KIND_ANCHOR, body), 0)
        if syncs:
            file.sync()
    finally:
        file.close()
    disk.rename(_TEMPORARY_NAME, ANCHOR_NAME)
    if syncs:
        disk.sync_directory("")
