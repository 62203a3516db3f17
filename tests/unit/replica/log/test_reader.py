"""Followers that are far behind catch up from the WAL files, but never from damaged ones."""

from __future__ import annotations

import pytest

from raftkv.config.schema import Limits
from raftkv.engine.ready import EntriesRead, WantedEntries
from raftkv.errors import DamagedDataError
from raftkv.replica.log.reader import LogReader
from raftkv.storage.wal import Wal
from raftkv.storage.wal_format import segment_name
from raftkv.types import Index
from tests.support.replica.fakes import StepWorker
from tests.support.sim.cluster import SimCluster
from tests.support.sim.healthy_cluster import append, healthy, leader_of, submit
from tests.support.sim.node import SimNode
from tests.support.storage.crashing_disk import CrashingDisk
from tests.support.storage.wal_steps import append_entries, mark, recover, sync

NOTHING_IN_MEMORY = Limits(
    wal_segment_bytes=64 * 1024,
    snapshot_log_bytes=1 << 30,
    append_bytes_max=4096,
    log_memory_bytes_max=0,
)


class Reading:
    """A reader on a real WAL, and its results."""

    def __init__(self, count: int) -> None:
        self.disk = CrashingDisk()
        self.wal: Wal
        self.wal, _ = recover(self.disk)
        append_entries(self.wal, count)
        sync(self.wal)
        self.worker = StepWorker()
        self.delivered: list[EntriesRead] = []
        self.failures: list[BaseException] = []
        self.reader = LogReader(
            disk=self.disk,
            wal=self.wal,
            background=self.worker,
            deliver=self.delivered.append,
            fail=self.failures.append,
        )

    def want(self, first: int, last: int, bytes_max: int = 1 << 20) -> None:
        self.reader.start([WantedEntries(Index(first), Index(last), bytes_max)])


def test_a_read_is_done_by_the_worker_and_bounded_in_bytes() -> None:
    reading = Reading(200)
    reading.want(50, 150, 1000)
    assert reading.delivered == []
    reading.worker.run_all()
    ((first, entries),) = reading.delivered
    assert first == 50
    assert [index for _, index, _ in entries] == list(range(50, 60))
    assert sum(len(command) for command, _, _ in entries) <= 1000


def test_segments_are_removed_after_a_read_that_was_planned_before() -> None:
    reading = Reading(200)
    mark(reading.wal)
    reading.want(1, 200)
    names = reading.wal.compact(Index(150))
    assert segment_name(1) in names
    reading.worker.submit(lambda: reading.wal.remove_segments(names), lambda outcome: None)
    reading.worker.run_all()
    assert [index for _, index, _ in reading.delivered[0].entries] == list(range(1, 201))
    assert reading.failures == []


def test_segment_compacted_during_a_read_is_not_reported_as_damage() -> None:
    reading = Reading(200)
    mark(reading.wal)
    reading.want(1, 200)
    reading.wal.remove_segments(reading.wal.compact(Index(150)))
    reading.worker.run_all()
    assert reading.delivered == [EntriesRead(Index(1), [])]
    assert reading.failures == []


def test_a_segment_deleted_from_outside_is_damage() -> None:
    reading = Reading(200)
    reading.want(1, 200)
    reading.disk.remove(segment_name(1))
    reading.worker.run_all()
    assert reading.delivered == []
    (failure,) = reading.failures
    assert type(failure) is DamagedDataError
    assert failure.file == reading.disk.path(segment_name(1))


def test_rot_found_by_a_read_is_damage_with_file_and_position() -> None:
    reading = Reading(30)
    reading.disk.flip_bit(segment_name(1), 2000, 1)
    reading.want(1, 30)
    reading.worker.run_all()
    assert reading.delivered == []
    (failure,) = reading.failures
    assert type(failure) is DamagedDataError
    assert failure.file == reading.disk.path(segment_name(1))
    assert 0 < failure.position <= 2000


# ------------------------------------------------------------- whole replicas


def led(limits: Limits = NOTHING_IN_MEMORY, seed: int = 5) -> tuple[SimCluster, SimNode, SimNode]:
    """A cluster, its leader, and a follower."""
    cluster = healthy(seed, limits=limits)
    leader = leader_of(cluster)
    return cluster, leader, next(node for node in cluster.nodes.values() if node is not leader)


@pytest.mark.slow
def test_a_follower_that_was_away_is_fed_from_the_disk_without_a_snapshot() -> None:
    cluster, leader, follower = led()
    follower.crash(power_cut=False)
    append(cluster, leader, 300, size=300)
    status = leader.replica.status()
    assert status.log_memory_bytes == status.log_memory_entries == 0
    assert status.first_index == 1
    follower.start()
    cluster.run_until(cluster.converged)
    assert cluster.events.get("snapshot_sending", 0) == 0
    assert follower.replica.store.state_hash == leader.replica.store.state_hash


@pytest.mark.slow
@pytest.mark.parametrize("budget", [0, 20_000])
def test_a_restart_applies_what_does_not_fit_into_memory(budget: int) -> None:
    limits = Limits(
        wal_segment_bytes=64 * 1024, snapshot_log_bytes=1 << 30, log_memory_bytes_max=budget
    )
    cluster, leader, follower = led(limits)
    append(cluster, leader, 200, size=300)
    cluster.run(500)
    before = follower.replica.status()
    follower.crash(power_cut=True)
    follower.start()
    core = follower.replica._core
    assert core.log.last_index == before.last_index
    assert core.log.base_index == 0
    assert core.log.evicted_index > 0
    assert follower.replica.store.applied_index == core.log.evicted_index
    # Entries not known to be committed stay in memory, even above the budget.
    assert core.log.memory_bytes <= budget or core.log.evicted_index == core.commit_index
    assert core.configuration == before.configuration
    assert [core.log.term_at(index) for index in range(before.last_index + 1)] == [
        leader.replica._core.log.term_at(index) for index in range(before.last_index + 1)
    ]
    cluster.run_until(cluster.converged)


@pytest.mark.slow
def test_damage_in_an_old_segment_is_repaired_and_never_sent() -> None:
    cluster, leader, follower = led()
    follower.crash(power_cut=False)
    append(cluster, leader, 300, size=300)
    leader.disk.flip_bit(segment_name(1), 20_000, 3)
    follower.start()
    cluster.run_until(lambda: cluster.converged() and "file_repaired" in cluster.events)
    assert not leader.disk.exists(segment_name(1))
    assert not cluster.stops


def test_a_snapshot_leaves_the_log_that_a_linked_follower_is_still_sent() -> None:
    limits = Limits(
        wal_segment_bytes=64 * 1024,
        snapshot_log_bytes=64 * 1024,
        snapshot_log_percent=0,
        snapshot_keep_log_bytes=0,
        log_memory_bytes_max=0,
    )
    cluster, leader, follower = led(limits)
    compactor = leader.replica.snapshots.compactor
    engine = leader.replica._core._engine
    state = engine.members.peers[follower.name]
    append(cluster, leader, 20)
    applied = Index(leader.replica.store.applied_index)
    engine.raft.match_indexes[state.node] = applied - 10
    assert compactor.keep_from(applied) == applied - 9
    engine.raft.match_indexes[state.node] = 0
    bound = leader.replica._core.log.first_within(applied, 2 * limits.snapshot_log_bytes)
    assert compactor.keep_from(applied) == bound
    state.connected = False
    assert compactor.keep_from(applied) > applied - 9


@pytest.mark.slow
def test_a_read_for_entries_that_a_snapshot_covers_meanwhile_is_harmless() -> None:
    cluster, leader, follower = led()
    follower.crash(power_cut=False)
    append(cluster, leader, 300, size=300)
    leader.slow_disk = 50.0
    follower.start()
    engine = leader.replica._core._engine
    cluster.run_until(lambda: engine.members.peers[follower.name].reading > 0)
    answers = submit(leader.replica.snapshots.take)
    leader.slow_disk = 1.0
    cluster.run_until(lambda: bool(answers))
    cluster.run_until(cluster.converged)
    assert follower.replica.store.state_hash == leader.replica.store.state_hash
    assert isinstance(answers[0], list)
