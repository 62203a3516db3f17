"""The `identity` file, which ties a data directory to a cluster, a node and a disk id.

The file is one checksummed frame, replaced atomically. It is synced before the node's first vote,
so a directory without it has never voted.

The disk id identifies the directory, not the node. A node whose directory was wiped returns with a
new disk id, which the cluster must admit before its votes and acknowledgements count. An old
copy of a directory takes a new disk id too.

Layout: docs/internals/formats/files.md.
"""

from __future__ import annotations

import re
import struct
from dataclasses import dataclass

from raftkv.encoding.framing import HEADER_SIZE, decode_frame_header, encode_frame, verify_frame
from raftkv.errors import IdentityRefusedError
from raftkv.seams import Disk
from raftkv.storage.damage import damaged, too_new
from raftkv.storage.incremental_sync import sync_disposable
from raftkv.types import SKIPPED_ENTRIES_MAX, EntryId
from raftkv.types.addresses import NOT_READDRESSED, Readdressing

IDENTITY_NAME = "identity"
KIND_IDENTITY = 64
# Written once an old copy has taken a new disk id.
VERSION = 5
# Written after `member readdress`: an older release would dial the old addresses.
_VERSION_WITH_ADDRESSES = 4
# Written for a witness, whose directory an older release would take for an empty store.
_VERSION_OF_WITNESS = 3
_VERSION_WITH_SKIPS = 2
# Written unless entries are skipped. Older releases reject version 2, so they cannot ignore skips.
_VERSION_WITHOUT_SKIPS = 1

_TEMPORARY_NAME = "identity.new"
_FIXED = struct.Struct("<HBBBBH")  # version, flags, three lengths, skipped entries
_SKIPPED = struct.Struct("<QQ")  # index, term
_FLAG_ADMITTED = 1
_FLAG_WAL_CREATED = 2
_FLAG_WITNESS = 4
# Far more than the addresses of all members that a config file may list.
_ADDRESS_BYTES_MAX = 1 << 16
# Ids are at most 255 bytes, so without addresses the whole file is about 1 KiB.
_SIZE_MAX = HEADER_SIZE + _FIXED.size + 4 * 256 + SKIPPED_ENTRIES_MAX * _SKIPPED.size


@dataclass(frozen=True, slots=True, kw_only=True)
class Identity:
    """The content of the `identity` file.

    Attributes:
        cluster_id: 32 hex digits, or empty during cluster bootstrap.
        node_id: Name of the node that owns this directory.
        disk_id: 32 random hex digits, generated with the directory.
        first_disk_id: The id that it was generated with, if it has taken another since; else empty.
        admitted: Whether the cluster counts this disk's votes and acknowledgements.
        wal_created: Whether the WAL was created. If so, a missing WAL means data loss.
        skipped: Sorted entries that must not be applied (`raftkv wal skip`).
        witness: Whether this is a witness's directory, whose snapshots hold no keys. Never changes.
        readdressing: The latest `raftkv member readdress`.
    """

    cluster_id: str
    node_id: str
    disk_id: str
    first_disk_id: str = ""
    admitted: bool = False
    wal_created: bool = False
    skipped: tuple[EntryId, ...] = ()
    witness: bool = False
    readdressing: Readdressing = NOT_READDRESSED

    @property
    def wal_disk_id(self) -> str:
        """The disk id in the headers of the WAL, which never changes."""
        return self.first_disk_id or self.disk_id


def load_identity(disk: Disk, *, node_id: str) -> Identity | None:
    """Read the identity, and check that the directory belongs to `node_id`.

    Returns:
        None if the directory is new and has no identity.

    Raises:
        DamagedDataError: The file is damaged or of a later version.
        IdentityRefusedError: The directory belongs to another node.
    """
    identity = read_identity(disk)
    if identity is not None and identity.node_id != node_id:
        raise IdentityRefusedError(
            f"{disk.path('')} belongs to node {identity.node_id!r}, not to {node_id!r}"
        )
    return identity


def read_identity(disk: Disk) -> Identity | None:
    """Read the identity without checking its owner; return None if there is none.

    Raises:
        DamagedDataError: The file is damaged or of a later version.
    """
    try:
        file = disk.open(IDENTITY_NAME)
    except FileNotFoundError:
        return None
    try:
        data = file.read(0, _SIZE_MAX + _ADDRESS_BYTES_MAX + 1)
    finally:
        file.close()
    return _decode(disk, data)


def save_identity(disk: Disk, identity: Identity) -> None:
    """Replace the identity atomically and durably.

    Raises:
        DiskFullError: The old identity is still in place.
        DiskFailedError: The node must stop.
    """
    if disk.exists(_TEMPORARY_NAME):
        disk.remove(_TEMPORARY_NAME)
    file = disk.open(_TEMPORARY_NAME, create=True)
    try:
        file.write(_encode(identity), 0)
        sync_disposable(file)
    finally:
        file.close()
    disk.rename(_TEMPORARY_NAME, IDENTITY_NAME)
    disk.sync_directory("")


def _encode(identity: Identity) -> bytes:
    cluster_id = identity.cluster_id.encode()
    node_id = identity.node_id.encode()
    disk_id = identity.disk_id.encode()
    flags = _FLAG_ADMITTED * identity.admitted | _FLAG_WAL_CREATED * identity.wal_created
    version = _VERSION_WITH_SKIPS if identity.skipped else _VERSION_WITHOUT_SKIPS
    if identity.witness:
        version, flags = _VERSION_OF_WITNESS, flags | _FLAG_WITNESS
    change, addresses = identity.readdressing, b""
    if change.token:
        version = _VERSION_WITH_ADDRESSES
        addresses = "\n".join((change.token, *map(" ".join, change.addresses))).encode()
    first = identity.first_disk_id.encode()
    if first:
        version, first = VERSION, bytes((len(first),)) + first
    lengths = (len(cluster_id), len(node_id), len(disk_id), len(identity.skipped))
    skipped = b"".join(_SKIPPED.pack(*entry) for entry in identity.skipped)
    fixed = _FIXED.pack(version, flags, *lengths)
    parts = (fixed, cluster_id, node_id, disk_id, skipped, first, addresses)
    return encode_frame(KIND_IDENTITY, b"".join(parts))


def _decode(disk: Disk, data: bytes) -> Identity:
    header = decode_frame_header(data)
    body = data[HEADER_SIZE:]
    if header is None or header.kind != KIND_IDENTITY or not verify_frame(header, body):
        raise damaged(disk, IDENTITY_NAME, 0, "the identity frame is damaged")
    version = int.from_bytes(body[:2], "little")
    if version > VERSION:
        raise too_new(disk, IDENTITY_NAME, version=version, supported=VERSION)
    try:
        return _decode_body(body)
    except (struct.error, ValueError) as error:
        detail = f"the identity is malformed: {error}"
        raise damaged(disk, IDENTITY_NAME, HEADER_SIZE, detail) from error


def _decode_body(body: bytes) -> Identity:
    """Decode a verified frame body; raise `struct.error` or `ValueError` if it is malformed."""
    version, flags, *lengths, count = _FIXED.unpack_from(body)
    skipped_bytes = count * _SKIPPED.size if version > _VERSION_WITHOUT_SKIPS else 0
    end = _FIXED.size + sum(lengths) + skipped_bytes
    if len(body) < end or (len(body) > end) != (version >= _VERSION_WITH_ADDRESSES):
        raise ValueError("field lengths do not match the frame size")
    first_end = end + 1 + body[end] if version == VERSION else end
    if len(body) < first_end:
        raise ValueError("field lengths do not match the frame size")
    texts = []
    position = _FIXED.size
    for length in lengths:
        texts.append(body[position : position + length].decode())
        position += length
    return Identity(
        cluster_id=texts[0],
        node_id=texts[1],
        disk_id=texts[2],
        first_disk_id=body[end + 1 : first_end].decode(),
        admitted=bool(flags & _FLAG_ADMITTED),
        wal_created=bool(flags & _FLAG_WAL_CREATED),
        skipped=tuple(_SKIPPED.iter_unpack(body[position:end])),
        witness=bool(flags & _FLAG_WITNESS),
        readdressing=_decode_addresses(body[first_end:]) if body[first_end:] else NOT_READDRESSED,
    )


def _decode_addresses(data: bytes) -> Readdressing:
    token, *lines = data.decode().split("\n")
    if not re.fullmatch("[0-9a-f]{32}", token):
        raise ValueError("the address token is not 32 hex digits")
    rows = (line.split(" ") for line in lines)
    return Readdressing(token, tuple((name, client, peer) for name, client, peer in rows))
