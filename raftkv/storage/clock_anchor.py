"""What time it was in the log when this machine's clocks were last read: the file `clock`.

A node that starts again goes on from there, and so needs no wall clock to know how much
time has passed. The file is a help and no promise: it is not synced, and one that is
missing, torn or of another version counts as none.

Layout: docs/reference/formats.md. Who calls: replica.time_keeper.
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
# Limit: of the name of a boot.
_BOOT_BYTES_MAX = 64


class Anchor(NamedTuple):
    """Three clocks at one moment.

    Attributes:
        log_time_ms: As this node took it to be.
        boot_ms: Of the boot clock.
        wall_ms: Of the wall clock.
        boot: Names the time since the machine was started; empty where that has no name.
    """

    log_time_ms: int
    boot_ms: int
    wall_ms: int
    boot: str


def load_anchor(disk: Disk) -> Anchor | None:
    """Read the last anchor; None where there is none that can be used."""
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
    return Anchor(log_time_ms, boot_ms, wall_ms, body[_FIXED.size :].decode("ascii", "replace"))


def save_anchor(disk: Disk, anchor: Anchor) -> None:
    """Replace the anchor, without a sync. Blocks.

    Raises:
        DiskFullError: The old one may be gone.
        DiskFailedError: The node must stop.
    """
    *times, boot = anchor
    body = _FIXED.pack(VERSION, *times) + boot.encode("ascii", "replace")[:_BOOT_BYTES_MAX]
    if disk.exists(_TEMPORARY_NAME):
        disk.remove(_TEMPORARY_NAME)
    file = disk.open(_TEMPORARY_NAME, create=True)
    try:
        file.write(encode_frame(KIND_ANCHOR, body), 0)
    finally:
        file.close()
    disk.rename(_TEMPORARY_NAME, ANCHOR_NAME)
