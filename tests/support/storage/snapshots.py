"""Writes and reads sample snapshot files."""

from __future__ import annotations

import dataclasses
import random

from raftkv.storage.snapshots import SnapshotStore, snapshot_name
from raftkv.types import Configuration, Index, Member, MemberRole, NodeId, SnapshotMeta, Term
from tests.support.storage.crashing_disk import CrashingDisk

MEMBERS = (
    Member(id=NodeId("n1"), client="127.0.0.1:7001", peer="127.0.0.1:7101", disk_id="a" * 32),
    Member(id=NodeId("n2"), client="[::1]:7002", peer="[::1]:7102", role=MemberRole.LEARNER),
)


def meta_at(index: int, term: int = 3) -> SnapshotMeta:
    return SnapshotMeta(
        index=Index(index),
        term=Term(term),
        configuration=Configuration("c" * 32, MEMBERS),
        state_hash=bytes(range(16)),
        image_hash=b"",
        log_time_ms=1_700_000_000_000,
        lease_time_ms=12_345,
        revision=77,
        keys=1_000,
    )


WHOLE_META = dataclasses.replace(meta_at(6), image_hash=b"i" * 16)


def pieces_of(seed: int, count: int = 30, size: int = 2_000) -> list[bytes]:
    chance = random.Random(seed)
    return [bytes(chance.choices(b"abcdefgh", k=chance.randrange(size))) for _ in range(count)]


def write(
    disk: CrashingDisk, index: int, pieces: list[bytes] | None = None, chunk_bytes: int = 4096
) -> SnapshotMeta:
    store = SnapshotStore(disk, chunk_bytes=chunk_bytes)
    meta = meta_at(index)
    writer = store.writer(meta)
    for piece in pieces_of(index) if pieces is None else pieces:
        writer.write(piece)
    *_, finished = writer.finish(dataclasses.replace(meta, image_hash=b"i" * 16))
    assert finished is not None
    return finished


def read(disk: CrashingDisk, name: str) -> list[bytes]:
    reader = SnapshotStore(disk).reader(name)
    try:
        return list(reader)
    finally:
        reader.close()


def sent(disk: CrashingDisk, index: int) -> tuple[str, bytes]:
    """Content id and bytes of a snapshot on another node."""
    raw = SnapshotStore(disk).open_raw(snapshot_name(meta_at(index)))
    data = b"".join(raw.read(offset, 1000) for offset in range(0, raw.size, 1000))
    assert raw.read(raw.size, 10) == b""
    assert len(data) == raw.size
    return raw.content_id, data
