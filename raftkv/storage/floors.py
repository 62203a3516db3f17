"""The `floors` file: for each voter's disk, a committed entry that it is known to hold.

The file has two slots, which are overwritten in turn. So a save needs one sync and no free space,
and a torn save leaves the previous one. Without a usable slot, the node only knows less.

Layout: docs/internals/formats/files.md.
"""

from __future__ import annotations

from contextlib import closing
from typing import Annotated, Final

import msgspec

from raftkv.encoding.framing import HEADER_SIZE, decode_frame_header, encode_frame, verify_frame
from raftkv.seams import Disk
from raftkv.storage.incremental_sync import sync_disposable

FLOORS_NAME: Final = "floors"
KIND_FLOORS: Final = 66
VERSION: Final = 1
SLOT_BYTES: Final = 4096
# Limit: disks with a floor, including replaced ones. They fit into a slot.
DISKS_MAX: Final = 64

DiskId = Annotated[str, msgspec.Meta(max_length=32, pattern=r"\A[ -~]*\Z")]
_Number = Annotated[int, msgspec.Meta(ge=0)]
# By disk id: the term and the index of an entry. Committed entries have the order of these pairs.
FloorTable = Annotated[dict[DiskId, tuple[_Number, _Number]], msgspec.Meta(max_length=DISKS_MAX)]

_DECODER: Final = msgspec.msgpack.Decoder(tuple[int, _Number, FloorTable])


def load_floors(disk: Disk) -> tuple[int, FloorTable]:
    """Return the number and the floors of the latest intact save; 0 if there is none."""
    try:
        with closing(disk.open(FLOORS_NAME)) as file:
            slots = [file.read(position, SLOT_BYTES) for position in (0, SLOT_BYTES)]
    except FileNotFoundError:
        slots = []
    return max(map(_decode, slots), key=lambda save: save[0], default=(0, {}))


def _decode(slot: bytes) -> tuple[int, FloorTable]:
    header = decode_frame_header(slot)
    if header is None or header.kind != KIND_FLOORS:
        return 0, {}
    body = slot[HEADER_SIZE : HEADER_SIZE + header.length]
    try:
        version, number, floors = _DECODER.decode(body)
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return 0, {}
    return (number, floors) if version == VERSION and verify_frame(header, body) else (0, {})


def save_floors(disk: Disk, number: int, floors: FloorTable) -> None:
    """Save the floors durably, under the number after that of the last complete save. Blocks.

    Raises:
        DiskFullError: The previous save is still in place.
        DiskFailedError: The node must stop.
    """
    frame = encode_frame(KIND_FLOORS, msgspec.msgpack.encode((VERSION, number, floors)))
    with closing(disk.open(FLOORS_NAME, create=not disk.exists(FLOORS_NAME))) as file:
        if file.size() < 2 * SLOT_BYTES:
            disk.sync_directory("")
            file.allocate(2 * SLOT_BYTES)
        file.write(frame, number % 2 * SLOT_BYTES)
        sync_disposable(file)
