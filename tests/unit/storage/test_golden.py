"""Files that an earlier version wrote are read as they are."""

from __future__ import annotations

import hashlib
import shutil
import zlib
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from raftkv.engine.configuration import decode_configuration
from raftkv.storage.apply_marker import ApplyMarker
from raftkv.storage.disk import RealDisk
from raftkv.storage.encryption_keys import KeyRing
from raftkv.storage.identity import load_identity
from raftkv.storage.snapshots import SHUTDOWN_NAME, SnapshotStore
from raftkv.storage.wal import Wal
from tests.support.fakes import FakeObserver
from tests.support.repo import GOLDEN
from tests.tools.golden import write_storage as golden

CONTENT_ID = "9a2f61c8fd1a5a44d4d3e76330986afa"
VERSION_1 = GOLDEN / "storage-v1"
VERSION_2 = VERSION_1.with_name("storage-v2")
VERSION_3 = VERSION_1.with_name("storage-v3")


@pytest.fixture(params=[VERSION_1, VERSION_2], ids=["plain", "encrypted"])
def disk(request: pytest.FixtureRequest, tmp_path: Path) -> RealDisk:
    shutil.copytree(request.param, tmp_path / "data")
    disk = RealDisk(str(tmp_path / "data"))
    if request.param is VERSION_2:
        disk.keys = KeyRing([golden.KEY])
    return disk


def test_the_golden_identity_with_skipped_entries_loads(tmp_path: Path) -> None:
    shutil.copy(VERSION_2 / "identity.bin", tmp_path / "identity")
    assert load_identity(RealDisk(str(tmp_path)), node_id="n1") == golden.IDENTITY_WITH_SKIPS


def test_the_golden_files_with_roles_are_read_and_reproduced(tmp_path: Path) -> None:
    shutil.copytree(VERSION_3, tmp_path / "read")
    shutil.copy(VERSION_3 / "identity.bin", tmp_path / "read" / "identity")
    disk = RealDisk(str(tmp_path / "read"))
    assert load_identity(disk, node_id="n1") == golden.WITNESS_IDENTITY
    assert SnapshotStore(disk).newest() == golden.META_WITH_ROLES
    assert list(SnapshotStore(disk).reader(golden.META_WITH_ROLES)) == golden.PIECES
    entry = (VERSION_3 / "configuration.bin").read_bytes()
    assert decode_configuration(entry) == golden.META_WITH_ROLES.configuration
    golden.write_roles(tmp_path / "written")
    for name in ("identity.bin", "configuration.bin"):
        assert (tmp_path / "written" / name).read_bytes() == (VERSION_3 / name).read_bytes()


def test_the_golden_shutdown_snapshot_and_apply_marker_load(tmp_path: Path) -> None:
    data = shutil.copytree(GOLDEN / "storage-0.4.0", tmp_path / "data")
    (data / "snapshots" / "shutdown.bin").rename(data / "snapshots" / "shutdown")
    snapshots = SnapshotStore(RealDisk(str(data)))
    assert snapshots.meta(SHUTDOWN_NAME) == golden.META
    assert list(snapshots.reader(SHUTDOWN_NAME)) == golden.PIECES
    marker = ApplyMarker()
    assert marker.open(str(data / "applying.bin")) == golden.APPLYING
    marker.close()


def test_the_golden_identity_loads(tmp_path: Path) -> None:
    shutil.copy(VERSION_1 / "identity.bin", tmp_path / "identity")
    assert load_identity(RealDisk(str(tmp_path)), node_id="n1") == golden.IDENTITY


def test_the_golden_wal_is_recovered(disk: RealDisk) -> None:
    observer = FakeObserver()
    wal, log = Wal.recover(
        disk,
        segment_bytes=golden.SEGMENT_BYTES,
        observer=observer,
        cluster_id=golden.CLUSTER_ID,
        disk_id=golden.DISK_ID,
    )
    wal.close()
    assert observer.events == []
    assert (log.base_index, log.base_term) == (4, 1)
    assert log.hard_state == (2, None)
    assert log.commit_hint == 7
    assert log.sequence == 1000
    assert log.entries == [
        *((b"\x01%d" % index, index, 1) for index in range(5, 8)),
        *((b"\x04%d" % index, index, 2) for index in range(8, 10)),
        *((b"\x00entry %d " % index * 50, index, 2) for index in range(10, 18)),
    ]
    assert len(disk.names("wal")) == 2


def test_the_golden_snapshot_loads(disk: RealDisk) -> None:
    store = SnapshotStore(disk)
    assert store.newest() == golden.META
    assert list(store.reader(golden.META)) == golden.PIECES
    raw = store.open_raw(golden.META)
    # They were compressed by different packages.
    assert raw.content_id in (CONTENT_ID, "a12654b2891761499f2a501754e3ae62")


def test_this_version_writes_the_same_bytes(tmp_path: Path) -> None:
    """Not for the snapshot, whose compressed bytes depend on the zlib in use."""
    golden.write_all(RealDisk(str(tmp_path / "data")))
    (tmp_path / "data" / "identity").rename(tmp_path / "data" / "identity.bin")
    for pattern, count in (("identity.bin", 1), ("wal/*", 2)):
        files = sorted(VERSION_1.glob(pattern))
        assert len(files) == count
        for file in files:
            written = tmp_path / "data" / file.relative_to(VERSION_1)
            assert written.read_bytes() == file.read_bytes()


def test_this_version_writes_the_same_encrypted_log(tmp_path: Path) -> None:
    disk = RealDisk(str(tmp_path))
    disk.keys = golden.golden_keys()
    golden.write_wal(disk)
    files = sorted(VERSION_2.glob("wal/*"))
    assert len(files) == 2
    for file in files:
        assert (tmp_path / "wal" / file.name).read_bytes() == file.read_bytes()


def test_the_wal_layout_matches_the_formats_page() -> None:
    """Read version 1 as docs/internals/formats/files.md has it, without our code."""
    text = (VERSION_1 / "wal" / "00000000000000000002.segment").read_bytes()
    first = (VERSION_1 / "wal" / "00000000000000000001.segment").read_bytes()

    def number(data: bytes, offset: int, size: int) -> int:
        return int.from_bytes(data[offset : offset + size], "little")

    def frames(data: bytes) -> list[tuple[int, int, bytes]]:
        found = []
        position = 0
        while data[position : position + 4] == bytes.fromhex("f5526b56"):
            length = number(data, position + 8, 4)
            body = data[position + 16 : position + 16 + length]
            assert data[position + 5 : position + 8] == bytes(3)
            assert number(data, position + 12, 4) == zlib.crc32(
                data[position : position + 12] + body
            )
            found.append((data[position + 4], position, body))
            position += 16 + length
        assert data[position:] == bytes(len(data) - position)
        return found

    old, new = frames(first), frames(text)
    assert [kind for kind, _, _ in old] == [32, *[33] * (len(old) - 2), 34]
    assert [kind for kind, _, _ in new] == [32, *[33] * (len(new) - 2), 34]
    body = new[0][2]
    fields = [number(body, offset, 8) for offset in range(8, 88, 8)]
    sequence = number(old[-2][2], 16, 8)
    assert fields == [2, 4096, sequence, body[32], 2, 7, 2, 1, old[-1][1], old[-1][1]]
    digest = hashlib.blake2b(digest_size=16)
    for _, position, _ in old[:-1]:
        digest.update(first[position : position + 16])
    assert body[88:104] == digest.digest()
    assert body[104:108] == bytes((32, 32, 0, 0))
    assert body[112:] == (golden.CLUSTER_ID + golden.DISK_ID).encode()
    header_end = new[1][1]
    tag = hashlib.blake2b(text[:header_end], digest_size=8).digest()
    index = number(body, 32, 8)
    for kind, position, batch in new[1:-1]:
        index += 1
        assert kind == 33
        assert batch[:8] == tag
        assert number(batch, 8, 8) == position
        assert number(batch, 48, 4) == 1
        record = batch[56:]
        assert (record[0], record[1], number(record, 8, 8), number(record, 16, 8)) == (
            1,
            0,
            index,
            2,
        )
        assert record[24:] == b"\x00entry %d " % index * 50
        assert number(record, 4, 4) == len(record) - 24
    # Both marks: the one that ends the first segment speaks of the second.
    assert (number(old[-1][2], 24, 8), number(new[-1][2], 24, 8)) == (2, 2)
    assert number(new[-1][2], 32, 8) == new[-1][1]


def test_the_snapshot_layout_matches_the_formats_page() -> None:
    (path,) = VERSION_1.glob("snapshots/*")
    data = path.read_bytes()
    footer = data[-88:]
    assert (footer[4], footer[24 + 16 : 40 + 16]) == (50, golden.META.image_hash)
    assert footer[56:88] == hashlib.blake2b(data[:-88], digest_size=32).digest()
    assert hashlib.blake2b(footer, digest_size=16).hexdigest() == CONTENT_ID
    assert data[16 + 56 : 16 + 72] == golden.META.state_hash
    assert int.from_bytes(data[16 + 8 : 16 + 16], "little") == golden.META.index
    header_end = 16 + int.from_bytes(data[8:12], "little")
    size = int.from_bytes(data[header_end + 8 : header_end + 12], "little")
    chunk = data[header_end + 16 : header_end + 16 + size]
    unpacked = zlib.decompress(chunk[8:])
    assert (int.from_bytes(chunk[:4], "little"), int.from_bytes(chunk[4:8], "little")) == (
        0,
        len(unpacked),
    )
    assert unpacked == b"\x0b\0\0\0first piece\0\0\0\0"


def test_the_encryption_matches_the_formats_page() -> None:
    """Read version 2 as docs/internals/formats/files.md has it, without our code."""
    secret = bytes(range(32))
    key_id = hashlib.blake2b(b"data key of raftkv", key=secret, digest_size=8).digest()

    def file_key(label: bytes) -> AESGCM:
        assert label[:8] == key_id
        return AESGCM(HKDF(SHA256(), 32, label[8:], b"file of raftkv").derive(secret))

    plain = (VERSION_1 / "wal" / "00000000000000000001.segment").read_bytes()
    data = (VERSION_2 / "wal" / "00000000000000000001.segment").read_bytes()
    header_end = 16 + int.from_bytes(data[8:12], "little")
    assert data[16:18] == b"\2\0"
    cipher = file_key(data[header_end - 24 : header_end])
    batch = data[
        header_end + 16 : header_end + 16 + int.from_bytes(data[header_end + 8 :][:4], "little")
    ]
    records = cipher.decrypt(batch[56:68], batch[68:], batch[:56])
    plain_end = 16 + int.from_bytes(plain[8:12], "little")
    assert records == plain[plain_end + 16 + 56 :][: len(records)]
    (path,) = VERSION_2.glob("snapshots/*")
    data = path.read_bytes()
    assert data[4] == 48
    assert data[16:24] == b"\2\0\0\0" + (65536).to_bytes(4, "little")
    body = data[48 + 16 :]
    assert (data[48 + 4], int.from_bytes(data[48 + 8 : 48 + 12], "little")) == (51, len(body))
    inside = file_key(data[24:48]).decrypt(body[:12], body[12:], bytes(8))
    footer = inside[-88:]
    assert footer[56:88] == hashlib.blake2b(inside[:-88], digest_size=32).digest()
