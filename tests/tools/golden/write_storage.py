"""Writes the golden files of the on-disk formats.

    python -m tests.tools.golden.write_storage DIRECTORY               version 1
    python -m tests.tools.golden.write_storage DIRECTORY encrypted     version 2
    python -m tests.tools.golden.write_storage DIRECTORY roles         version 3
    python -m tests.tools.golden.write_storage DIRECTORY restart       the files added in 0.4.0

The identity is stored as `identity.bin`, so that tools treat it as binary. Never rewrite the files
of a released version: a new format gets a new version number and new files.
tests/unit/storage/test_golden.py describes each file.
"""

from __future__ import annotations

import dataclasses
import random
import sys
from pathlib import Path

from raftkv.engine.configuration import encode_configuration
from raftkv.engine.ready import (
    EntryRecord,
    HardStateRecord,
    SnapshotRecord,
    TruncateRecord,
    WalRecord,
)
from raftkv.seams import Disk
from raftkv.storage.apply_marker import MARKER_NAME, ApplyMarker
from raftkv.storage.disk import RealDisk
from raftkv.storage.encryption_keys import KeyRing, make_key
from raftkv.storage.identity import Identity, save_identity
from raftkv.storage.snapshots import SHUTDOWN_NAME, SnapshotStore
from raftkv.storage.wal import Wal
from raftkv.types import (
    ROLE_CODES,
    Configuration,
    Index,
    Member,
    MemberRole,
    NodeId,
    SnapshotMeta,
    Term,
    WriteSequence,
)
from tests.support.storage.wal_steps import sync

CLUSTER_ID = "0123456789abcdef0123456789abcdef"
DISK_ID = "fedcba9876543210fedcba9876543210"
SEGMENT_BYTES = 4096

IDENTITY = Identity(
    cluster_id=CLUSTER_ID, node_id="n1", disk_id=DISK_ID, admitted=True, wal_created=True
)

IDENTITY_WITH_SKIPS = dataclasses.replace(IDENTITY, skipped=((7, 2), (300, 5)))

META = SnapshotMeta(
    index=Index(9),
    term=Term(2),
    configuration=Configuration(
        CLUSTER_ID,
        (
            Member(
                id=NodeId("n1"),
                client="127.0.0.1:7001",
                peer="127.0.0.1:7101",
                disk_id=DISK_ID,
            ),
            Member(
                id=NodeId("n2"),
                client="127.0.0.1:7002",
                peer="127.0.0.1:7102",
                role=MemberRole.LEARNER,
            ),
        ),
    ),
    state_hash=bytes(range(16)),
    image_hash=bytes(range(16, 32)),
    log_time_ms=1_700_000_000_123,
    lease_time_ms=456_789,
    revision=42,
    keys=3,
)
WITNESS_IDENTITY = dataclasses.replace(IDENTITY_WITH_SKIPS, witness=True)
META_WITH_ROLES = dataclasses.replace(
    META,
    configuration=Configuration(
        CLUSTER_ID,
        tuple(
            Member(id=NodeId(f"n{code}"), client="c:1", peer="p:2", role=role, joining=joining)
            for code, (role, joining) in ROLE_CODES.items()
        ),
    ),
)
APPLYING = (300, 5)
KEY = make_key(bytes(range(32)))
PIECES = [b"first piece", b"", b"second piece " * 40]


def golden_keys() -> KeyRing:
    """Return keys whose salts and nonces are always the same."""
    return KeyRing([KEY], random_bytes=random.Random(2).randbytes)


class SilentObserver:
    """An observer that expects no events, since writing golden files drops nothing."""

    def event(self, name: str, /, **fields: object) -> None:
        """Fail on any event."""
        raise AssertionError(name)


def steps() -> list[list[WalRecord]]:
    """The records of each write: every kind of record, over two segments."""
    entries = [EntryRecord(Index(n), Term(2), b"\0entry %d " % n * 50) for n in range(10, 18)]
    return [
        [HardStateRecord(Term(1), NodeId("n2"))],
        [SnapshotRecord(Index(4), Term(1))],
        [EntryRecord(Index(n), Term(1), b"\1%d" % n) for n in range(5, 10)],
        [HardStateRecord(Term(2), None), TruncateRecord(Index(8))],
        [EntryRecord(Index(n), Term(2), b"\4%d" % n) for n in range(8, 10)],
        *([entry] for entry in entries),
    ]


def write_wal(disk: Disk) -> None:
    """Write two segments, each step synced, and a mark at the end."""
    wal, _ = Wal.recover(
        disk,
        segment_bytes=SEGMENT_BYTES,
        observer=SilentObserver(),
        cluster_id=CLUSTER_ID,
        disk_id=DISK_ID,
    )
    for number, records in enumerate(steps(), start=1):
        wal.append(WriteSequence(number * 10), records, Index(min(number, 7)))
        sync(wal)
    wal.mark(WriteSequence(1000))
    sync(wal)
    wal.close()


def write_all(disk: Disk) -> None:
    """Write one file of each format."""
    save_identity(disk, IDENTITY)
    write_wal(disk)
    write_snapshot(disk)


def write_snapshot(disk: Disk, meta: SnapshotMeta = META) -> None:
    """Write one snapshot of several chunks."""
    writer = SnapshotStore(disk, chunk_bytes=300).writer(dataclasses.replace(meta, image_hash=b""))
    for piece in PIECES:
        writer.write(piece)
    list(writer.finish(meta))


def write_roles(directory: Path) -> None:
    """Write the formats that have roles: an identity, a snapshot and a configuration entry."""
    disk = RealDisk(str(directory))
    save_identity(disk, WITNESS_IDENTITY)
    (directory / "identity").rename(directory / "identity.bin")
    write_snapshot(disk, META_WITH_ROLES)
    (directory / "configuration.bin").write_bytes(
        encode_configuration(META_WITH_ROLES.configuration)
    )


def write_restart_files(directory: Path) -> None:
    """Write what a process leaves for the next one: a shutdown snapshot and an apply marker."""
    writer = SnapshotStore(RealDisk(str(directory)), chunk_bytes=300).shutdown_writer(META, 0)
    for piece in PIECES:
        writer.write(piece)
    writer.close(META)
    marker = ApplyMarker()
    marker.open(str(directory / MARKER_NAME))
    marker.entry[0], marker.entry[1] = APPLYING
    marker.save()
    (directory / "applying.bin").write_bytes((directory / MARKER_NAME).read_bytes())
    marker.close()
    (directory / SHUTDOWN_NAME).rename(directory / f"{SHUTDOWN_NAME}.bin")


if __name__ == "__main__" and "restart" in sys.argv:
    write_restart_files(Path(sys.argv[1]))
elif __name__ == "__main__" and "roles" in sys.argv:
    write_roles(Path(sys.argv[1]))
elif __name__ == "__main__":
    data = RealDisk(sys.argv[1])
    directory = Path(sys.argv[1])
    if "encrypted" in sys.argv:
        data.keys = golden_keys()
    write_all(data)
    (directory / "identity").rename(directory / "identity.bin")
    if "encrypted" in sys.argv:
        save_identity(data, IDENTITY_WITH_SKIPS)
        (directory / "identity").replace(directory / "identity.bin")
