"""Writes the data directories of stopped nodes with given logs.

Entry 1 is the configuration. Every other entry sets the key `k<index>` to its term, ten seconds
after the entry before it.
"""

from __future__ import annotations

from dataclasses import replace

from raftkv.engine.configuration import encode_configuration
from raftkv.engine.ready import KIND_COMMANDS, KIND_CONFIGURATION, EntryRecord, SnapshotRecord
from raftkv.kv.apply.batch_codec import encode_batch
from raftkv.kv.catalog.cluster_version import WALL_OFFSET
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.store import KvStore
from raftkv.replica.replay import replay_entry
from raftkv.replica.snapshots.snapshotter import snapshot_meta
from raftkv.storage.identity import Identity, save_identity
from raftkv.storage.snapshots import SnapshotStore
from raftkv.storage.wal import SEGMENT_BYTES_MIN, Wal
from raftkv.types import Configuration, Member, MemberRole
from tests.support.fakes import FakeObserver
from tests.support.kv.commands import command
from tests.support.storage.wal_steps import mark, sync

START_MS = 1_700_000_000_000
_ROLES = {"w": MemberRole.WITNESS, "o": MemberRole.OBSERVER}
MEMBERS = tuple(
    Member(
        id=name,
        client=f"{name}:1",
        peer=f"{name}:2",
        disk_id=f"disk of {name}",
        role=_ROLES.get(name, MemberRole.VOTER),
    )
    for name in "abow"
)


def time_of(index):
    return START_MS + 10_000 * index


def _record(index, term, configuration, offset_ms):
    if index == 1:
        return bytes((KIND_CONFIGURATION,)) + encode_configuration(configuration)
    commands = [command("SET", f"k{index}", term), command("EXISTS", "padding" * 40)]
    if offset_ms and index == 2:
        commands += [(int(Opcode.SET_LEVEL), WALL_OFFSET), (int(Opcode.SET_WALL_OFFSET), offset_ms)]
    return bytes((KIND_COMMANDS,)) + encode_batch(time_of(index), 0, 0, commands)


def write_directory(
    disk, node, terms, *, commit=None, snapshots=(), base=0, cluster="c" * 32, offset_ms=0
):
    """Write a node's directory, and return the disk.

    Args:
        disk: An empty disk.
        node: `a`, `b`, the observer `o` or the witness `w`.
        terms: One digit per entry, from entry 1.
        commit: The commit index that the node knows; by default, the last.
        snapshots: Indexes at which it has snapshots.
        base: Its WAL starts after this index.
        cluster: The cluster id.
        offset_ms: The offset of wall time from entry 2 on.
    """
    configuration = Configuration(cluster, MEMBERS)
    identity = Identity(
        cluster_id=cluster,
        node_id=node,
        disk_id=f"disk of {node}",
        admitted=True,
        wal_created=True,
        witness=node == "w",
    )
    save_identity(disk, identity)
    wal, _ = Wal.recover(
        disk,
        segment_bytes=SEGMENT_BYTES_MIN,
        observer=FakeObserver(),
        cluster_id=cluster,
        disk_id=identity.disk_id,
    )
    store = KvStore()
    for index, term in enumerate(map(int, terms), 1):
        record = _record(index, term, configuration, offset_ms)
        if node == "w":
            store.skip(index)
        else:
            replay_entry(store, (index, term), record, ())
        if index in snapshots:
            _write_snapshot(disk, store, term, configuration)
        if index >= base:
            one = EntryRecord(index, term, record) if index > base else SnapshotRecord(index, term)
            wal.append(
                wal.last_sequence + 1, [one], index if commit is None else min(commit, index)
            )
            sync(wal)
    mark(wal)
    wal.close()
    return disk


def _write_snapshot(disk, store, term, configuration):
    snapshot = store.start_snapshot()
    meta = snapshot_meta(snapshot, term, configuration)
    writer = SnapshotStore(disk).writer(meta)
    for piece in snapshot.slices():
        writer.write(piece)
    list(writer.finish(replace(meta, image_hash=snapshot.image_hash)))


def terms_in(store):
    """Return the terms of the entries that a store has applied, in the form of `terms`."""
    keys = (f"k{index}" for index in range(2, store.status.key_count + 2))
    return "1" + b"".join(store.execute(command("GET", key)) for key in keys).decode()
