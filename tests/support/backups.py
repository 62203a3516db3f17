"""A store with its log, from which tests make backups and log archives without a cluster."""

from __future__ import annotations

import dataclasses
import random
from io import BytesIO
from pathlib import Path

from raftkv.backup.archive import Block
from raftkv.backup.archive_writer import ArchiveWriter
from raftkv.backup.backup_file import Origin, write_backup
from raftkv.backup.nodes import Nodes
from raftkv.engine.ready import KIND_COMMANDS, KIND_NOOP, LogEntry
from raftkv.kv.apply.batch_codec import encode_batch
from raftkv.kv.catalog.cluster_version import WALL_OFFSET
from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.store import KvStore
from raftkv.storage.encryption_keys import NO_KEYS, KeyRing, make_key
from raftkv.storage.snapshots import SnapshotStore
from raftkv.types import Configuration, Index, Member, NodeId, SnapshotMeta, Term
from tests.support.kv.commands import parsed
from tests.support.storage.crashing_disk import CrashingDisk

CLUSTER_ID = "0123456789abcdef" * 2
START_MS = 1_700_000_000_000
KEY = make_key(bytes(range(32)))
_MEMBER = Member(id=NodeId("n1"), client="127.0.0.1:7001", peer="127.0.0.1:7101", disk_id="a" * 32)
# The smallest WAL segments, since each restored directory gets one.
SMALL_SEGMENTS = {
    "RAFTKV_LIMITS_VALUE_BYTES_MAX": "65536", "RAFTKV_LIMITS_REQUEST_BYTES_MAX": "196608",
    "RAFTKV_LIMITS_BATCH_BYTES_MAX": "131072", "RAFTKV_LIMITS_WAL_SEGMENT_BYTES": "589824",
}  # fmt: skip


def sample_keys() -> KeyRing:
    """Return keys whose salts and nonces are reproducible."""
    return KeyRing([KEY], random_bytes=random.Random(1).randbytes)


class LoggedStore:
    """A store of cluster version 3 that records its entries, which are one second apart."""

    def __init__(self, cluster_id: str = CLUSTER_ID) -> None:
        self.cluster_id = cluster_id
        self.store = KvStore()
        self.term = 1
        self.entries: list[LogEntry] = []
        self.hashes: dict[int, bytes] = {}
        self.write((int(Opcode.SET_LEVEL), 3))

    @property
    def time_ms(self) -> int:
        return START_MS + 1000 * self.store.applied_index

    def write(self, *commands: str | Command) -> None:
        """Apply one entry."""
        batch = [parsed(one) if isinstance(one, str) else one for one in commands]
        payload = encode_batch(self.time_ms + 1000, 0, 0, batch)
        index = self.store.applied_index + 1
        self.store.apply(index, payload)
        self.entries.append((bytes((KIND_COMMANDS,)) + payload, index, self.term))
        self.hashes[index] = self.store.state_hash

    def step(self, by_ms: int, *commands: str) -> None:
        """Apply one entry that begins with a step of the cluster's clock."""
        offset_ms = self.store.wall_offset_ms + by_ms
        level = (int(Opcode.SET_LEVEL), WALL_OFFSET)
        self.write(level, (int(Opcode.SET_WALL_OFFSET), offset_ms), *commands)

    def replayed(self, last: int, skipped: int = 0) -> LoggedStore:
        """Return another store with these entries up to an index, one of which may be skipped."""
        other = LoggedStore(self.cluster_id)
        for record, index, term in self.entries[1:last]:
            if index == skipped:
                other.store.skip(index)
            else:
                other.store.apply(index, record[1:])
            other.entries.append((bytes((KIND_NOOP,)) if index == skipped else record, index, term))
            other.hashes[index] = other.store.state_hash
        return other

    def snapshot(self) -> tuple[Origin, bytes]:
        """Return the snapshot file of the present state."""
        store, state = self.store, self.store.start_snapshot()
        meta = SnapshotMeta(
            index=Index(store.applied_index),
            term=Term(self.term),
            configuration=Configuration(self.cluster_id, (_MEMBER,)),
            state_hash=store.state_hash,
            image_hash=b"",
            log_time_ms=store.log_time_ms,
            lease_time_ms=store.lease_time_ms,
            revision=store.revision,
            keys=store.status.key_count,
        )
        snapshots = SnapshotStore(CrashingDisk(), chunk_bytes=128)
        writer = snapshots.writer(meta)
        for piece in state.slices():
            writer.write(piece)
        list(writer.finish(dataclasses.replace(meta, image_hash=state.image_hash)))
        raw = snapshots.open_raw(meta)
        origin = Origin(node="n1", version="0.3.0", taken_ms=self.time_ms, snapshot_bytes=raw.size)
        return origin, raw.read(0, raw.size)

    def backup(self, keys: KeyRing = NO_KEYS, block_bytes: int = 200) -> bytes:
        origin, data = self.snapshot()
        source, target = BytesIO(data), BytesIO()
        write_backup(target, origin, lambda: source.read(block_bytes), keys)
        return target.getvalue()

    def start_span(self, writer: ArchiveWriter) -> None:
        origin, data = self.snapshot()
        writer.expect_cluster(self.cluster_id)
        writer.start_span(writer.add_backup(self.store.applied_index, origin, BytesIO(data).read))

    def append_to(self, writer: ArchiveWriter) -> None:
        """Add the entries that the archive lacks, as one block."""
        block = Block(self.entries[writer.span.last_index :], self.store.state_hash)
        revision, offset_ms = self.store.revision, self.store.wall_offset_ms
        writer.append(block, until_ms=self.time_ms, revision=revision, wall_offset_ms=offset_ms)


class StoreNodes(Nodes):
    """A node that serves a `LoggedStore`, three entries at a time.

    Attributes:
        first_index: It has compacted the entries before this one.
        knows_hashes: False if it knows no state hash but its newest, as after a restart.
    """

    def __init__(self, logged: LoggedStore) -> None:
        super().__init__(["n1"])
        self.logged, self.first_index, self.knows_hashes = logged, 1, True
        self.on_request = lambda _verb: None

    @property
    def connection(self):
        return self.logged

    def _ask(self, verb, *arguments):
        self.on_request(verb)
        self._meanwhile()
        logged, store = self.logged, self.logged.store
        fields = {"cluster_id": logged.cluster_id.encode(), "time_ms": logged.time_ms}
        if verb == "READ":
            return self._file[arguments[1] :][:4096]
        if verb == "BEGIN":
            _, self._file = logged.snapshot()
            fields |= {"node": b"n1", "version": b"0.4.0", "index": store.applied_index}
            fields["size"] = len(self._file)
        else:
            (first,) = arguments
            entries = logged.entries[first - 1 : first + 2] if first >= self.first_index else []
            fields |= {
                "first_index": self.first_index, "previous_term": logged.term,
                "applied_index": store.applied_index, "revision": store.revision,
                "state_hash": store.state_hash, "terms": [one[2] for one in entries],
                "records": [one[0] for one in entries],
            }  # fmt: skip
            hashes = logged.hashes if self.knows_hashes else {}
            fields |= {"apply_ms": 0, "previous_hash": hashes.get(first - 1, b"")}
            fields["wall_offset_ms"] = store.wall_offset_ms
            fields["last_hash"] = hashes.get(entries[-1][1], b"") if entries else b""
        return [one for name, value in fields.items() for one in (name.encode(), value)]


def flip_bit(path: Path, position: int = -5) -> None:
    data = bytearray(path.read_bytes())
    data[position] ^= 1
    with path.open("r+b") as file:
        file.write(data)


def sample() -> LoggedStore:
    logged = LoggedStore()
    logged.write("SET greeting hello", "SET soon gone EX 3600", "HSET user:7 name ada")
    logged.write("RPUSH queue a b c", "ZADD scores 1.5 ada")
    return logged


def write_sample_archive(directory: Path, keys: KeyRing = NO_KEYS) -> LoggedStore:
    """Write entries 4 to 7 in two files, a gap, a second backup at entry 9, and entry 10."""
    logged = sample()
    for runs, lines in enumerate((("SET a 1", "INCR a"), ("FLUSHALL", "SET b 2"))):
        writer = ArchiveWriter(directory, keys)
        if not runs:
            logged.start_span(writer)
        for line in lines:
            logged.write(line)
            logged.append_to(writer)
        writer.close()
    logged.term = 2
    logged.write("SET missed 1")
    logged.write("SET missed 2")
    writer = ArchiveWriter(directory, keys)
    logged.start_span(writer)
    logged.write("DEL b")
    logged.append_to(writer)
    writer.close()
    return logged
