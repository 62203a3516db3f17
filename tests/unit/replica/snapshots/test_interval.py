"""The log between two snapshots grows with the store, within bounds."""

from __future__ import annotations

import random
from dataclasses import replace
from typing import Any

import pytest

from raftkv.config.schema import Limits
from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.replica.log.disk_reserve import store_bytes
from raftkv.replica.snapshots.interval import (
    ENTRY_BYTES,
    REVISION_BYTES,
    UncoveredLog,
    interval_bytes,
)
from raftkv.replica.snapshots.schedule import MEASURE_MS
from raftkv.storage.snapshots import SnapshotWriter
from raftkv.types import Index, MemberRole
from tests.support.sim.cluster import SimCluster, SimCompletion, SimNode
from tests.support.sim.healthy_cluster import call, leader_of

KIB = 1 << 10
GIB = 1 << 30
LIMITS = Limits(
    wal_segment_bytes=64 * KIB,
    snapshot_log_bytes=64 * KIB,
    snapshot_keep_log_bytes=0,
    log_memory_bytes_max=16 * KIB,
    history_bytes_max=16 * KIB,
)
VALUE_BYTES = 4 * KIB
BATCH_KEYS = 4


def interval(size: int, log: UncoveredLog, *, free: int = 100 * GIB, percent: int = 100) -> int:
    return interval_bytes(Limits(snapshot_log_percent=percent), size, log, lambda: free)


def test_the_interval_is_a_share_of_the_store_and_at_least_the_setting() -> None:
    log, least = UncoveredLog(10**7, 10, 100), Limits().snapshot_log_bytes
    assert interval(GIB, log) == interval(GIB, UncoveredLog(0, 0, 0)) == GIB
    assert interval(GIB, log, percent=25) == GIB // 4
    assert interval(GIB, log, percent=0) == interval(KIB, log) == least


def test_small_commands_and_entries_shorten_the_interval() -> None:
    assert interval(GIB, UncoveredLog(1000 * REVISION_BYTES // 4, 0, 1000)) == GIB // 4
    assert interval(GIB, UncoveredLog(1000 * ENTRY_BYTES // 8, 1000, 0)) == GIB // 8


def test_the_log_leaves_room_for_the_snapshot() -> None:
    log = UncoveredLog(10**7, 10, 100)
    assert interval(GIB, log, free=GIB + GIB // 2) == GIB // 2
    assert interval(GIB, log, free=0) == Limits().snapshot_log_bytes


class Filled:
    """A cluster whose keys are overwritten in turn with values that do not compress."""

    def __init__(self, keys: int, limits: Limits = LIMITS, **shape: Any) -> None:
        self.cluster = cluster = SimCluster(11, limits=limits, **shape)
        cluster.start()
        cluster.run_until(cluster.converged)
        leader = leader_of(cluster)
        self.leader: SimNode = leader
        self._keys = keys
        self._random = random.Random(1)
        self.writes = 0
        self.write(keys)
        self.snapshot()

    def send(self, commands: list[Command]) -> None:
        done: list[Any] = []
        self.leader.replica.writes.propose(
            commands, SimCompletion(lambda results, _: done.append(results))
        )
        self.cluster.run_until(lambda: bool(done))
        assert done[0]

    def write(self, count: int) -> None:
        for _ in range(count // BATCH_KEYS):
            numbers = range(self.writes, self.writes + BATCH_KEYS)
            self.send([
                (Opcode.SET, b"%d" % (number % self._keys), self._random.randbytes(VALUE_BYTES))
                for number in numbers
            ])  # fmt: skip
            self.writes += BATCH_KEYS
            # Slowly enough for each snapshot to end long before the next is due.
            self.cluster.run(MEASURE_MS // 2)

    def snapshot(self) -> None:
        call(self.cluster, self.leader.replica.snapshots.take)

    def writes_until_snapshot(self) -> int:
        before, writes = self.snapshot_index(), self.writes
        while self.snapshot_index() == before:
            assert self.writes - writes < 3 * self._keys + 100
            self.write(BATCH_KEYS)
        return self.writes - writes

    def snapshot_index(self) -> int:
        return self.leader.replica.status().snapshot_index


@pytest.fixture
def written(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The sizes of all writes to snapshot files."""
    sizes: list[int] = []
    put = SnapshotWriter._put

    def counted(writer: SnapshotWriter, frame: bytes) -> None:
        sizes.append(len(frame))
        put(writer, frame)

    monkeypatch.setattr(SnapshotWriter, "_put", counted)
    return sizes


def snapshot_bytes_per_byte(keys: int, limits: Limits, written: list[int]) -> float:
    filled = Filled(keys, limits, size=1)
    filled.writes_until_snapshot()
    written.clear()
    writes = filled.writes_until_snapshot()
    return sum(written) / (writes * VALUE_BYTES)


@pytest.mark.parametrize("keys", [32, 128, pytest.param(512, marks=pytest.mark.slow)])
def test_bytes_written_for_each_byte_do_not_grow_with_the_store(
    keys: int, written: list[int]
) -> None:
    assert 0.75 < snapshot_bytes_per_byte(keys, LIMITS, written) <= 1


@pytest.mark.slow
def test_a_fixed_interval_writes_more_for_a_larger_store(written: list[int]) -> None:
    fixed = replace(LIMITS, snapshot_log_percent=0)
    assert snapshot_bytes_per_byte(128, fixed, written) > 3


@pytest.mark.slow
def test_a_store_that_shrinks_drops_its_long_log() -> None:
    filled = Filled(128, size=1)
    before = filled.snapshot_index()
    filled.write(96)
    assert filled.snapshot_index() == before
    filled.send([(Opcode.FLUSH,)])
    filled.cluster.run(10 * MEASURE_MS)
    assert filled.snapshot_index() > before
    assert filled.leader.disk.used_bytes < 128 * VALUE_BYTES + 4 * LIMITS.wal_segment_bytes


@pytest.mark.slow
def test_a_small_disk_is_not_filled_by_the_log() -> None:
    filled = Filled(128, size=1)
    filled.writes_until_snapshot()
    disk = filled.leader.disk
    disk.capacity_bytes = disk.used_bytes + store_bytes(filled.leader.replica.store) * 3 // 2
    for _ in range(100):
        filled.write(BATCH_KEYS)
        assert not filled.leader.replica.log.space.missing_bytes
    assert filled.writes_until_snapshot() < 96


@pytest.mark.slow
def test_a_long_log_stays_on_disk_and_serves_a_restart_and_a_follower() -> None:
    filled = Filled(256)
    cluster, leader = filled.cluster, filled.leader
    cluster.run(2000)
    follower = next(node for node in cluster.nodes.values() if node is not leader)
    before = follower.replica.status().snapshot_index
    filled.write(100)
    follower.crash(power_cut=True)
    filled.write(100)
    assert leader.replica._core.log.memory_bytes <= 2 * LIMITS.log_memory_bytes_max + 16 * KIB
    follower.start()
    cluster.run_until(cluster.converged)
    assert follower.replica.status().snapshot_index == before
    assert follower.replica.store.state_hash == leader.replica.store.state_hash


@pytest.mark.slow
def test_a_reader_that_is_a_whole_interval_behind_keeps_its_log() -> None:
    filled = Filled(128, size=1)
    position = Index(filled.leader.replica.store.applied_index)
    filled.leader.replica.snapshots.backups.pinned_index = lambda: position
    filled.writes_until_snapshot()
    assert filled.leader.replica._core.log.base_index <= position
    for _ in range(2):
        filled.writes_until_snapshot()
    assert filled.leader.replica._core.log.base_index > position


@pytest.mark.slow
def test_the_log_of_a_witness_does_not_grow_with_the_store() -> None:
    roles = {"n1": MemberRole.VOTER, "n2": MemberRole.VOTER, "n3": MemberRole.WITNESS}
    filled = Filled(256, roles=roles)
    before = filled.snapshot_index()
    filled.write(200)
    assert filled.snapshot_index() == before
    assert filled.cluster.nodes["n3"].disk.used_bytes <= 6 * LIMITS.wal_segment_bytes
