"""Snapshots are taken when due, reported to their requesters, and never cut the log too early."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import count
from typing import Any

import pytest

from raftkv.config.schema import Limits
from raftkv.errors import DiskFailedError, DiskFullError
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.snapshot.writer import PIECE_BYTES_MAX, StateSnapshot
from raftkv.kv.state import views
from raftkv.replica.snapshots import snapshotter
from raftkv.replica.snapshots.interval import UNKNOWN_REPLAY_MS
from raftkv.replica.snapshots.snapshotter import PACED_MAX, PIECE_INTERVAL_MS, PRESSED_PIECES
from raftkv.seams import NO_LEADER
from raftkv.storage.encryption_keys import KeyRing, make_key
from raftkv.storage.key_report import keys_in_use
from raftkv.storage.snapshots import SnapshotWriter
from raftkv.types import Index
from tests.support.sim.cluster import SimCluster, SimCompletion, SimNode
from tests.support.sim.healthy_cluster import append, call, healthy, leader_of


def led(limits: Limits | None = None) -> tuple[SimCluster, SimNode]:
    cluster = healthy(11, limits=limits)
    leader = leader_of(cluster)
    return cluster, leader


def keep_busy(node: SimNode) -> None:
    """Let a client of this node send all the time."""
    node.replica.context.demand.client_input = count().__next__


def request(node: SimNode, into: list[Any]) -> None:
    node.replica.snapshots.take(
        SimCompletion(lambda results, failure: into.append(results or failure))
    )


def test_a_request_is_answered_with_the_index_of_a_durable_snapshot() -> None:
    cluster, leader = led()
    append(cluster, leader, 5)
    answers: list[Any] = []
    request(leader, answers)
    cluster.run_until(lambda: bool(answers))
    index = leader.replica.status().snapshot_index
    assert answers == [[index]]
    name = leader.disk.names("snapshots")[-1]
    assert name.startswith(f"{index:020d}")


def test_log_with_an_old_key_is_not_kept_for_those_who_are_late() -> None:
    cluster, _ = led()
    old, new = (make_key(letter * 32) for letter in (b"o", b"n"))
    node = cluster.nodes["n1"]
    for keys in ([old], [new, old]):
        node.crash(power_cut=False)
        node.disk.keys = KeyRing(keys)
        node.start()
        cluster.run_until(cluster.converged)
        leader = leader_of(cluster)
        append(cluster, leader, 5)
    for _ in range(2):
        answers: list[Any] = []
        append(cluster, leader, 1)
        cluster.run_until(cluster.converged)
        request(node, answers)
        cluster.run_until(lambda answers=answers: bool(answers))
    cluster.run(1000)
    assert list(keys_in_use(node.disk)) == [new.id.hex()]


def test_a_request_during_an_attempt_does_not_swallow_the_one_under_way() -> None:
    cluster, leader = led()
    append(cluster, leader, 5)
    first: list[Any] = []
    second: list[Any] = []
    leader.slow_disk = 20.0
    request(leader, first)
    cluster.run_until(lambda: leader.replica.snapshots.snapshotter._attempt is not None)
    append(cluster, leader, 1)
    request(leader, second)
    cluster.run_until(lambda: bool(first) and bool(second), limit_ms=5000)
    assert first[0][0] <= second[0][0]


def test_a_request_with_nothing_new_is_answered_at_once() -> None:
    cluster, leader = led()
    append(cluster, leader, 2)
    answers: list[Any] = []
    request(leader, answers)
    cluster.run_until(lambda: len(answers) == 1)
    request(leader, answers)
    cluster.run_until(lambda: len(answers) == 2)
    assert answers[0] == answers[1]


def test_the_log_is_cut_only_behind_a_durable_snapshot() -> None:
    cluster, leader = led()
    seen: list[tuple[int, int]] = []
    append(cluster, leader, 400, size=200)
    status = leader.replica.status()
    assert status.snapshot_index > 0
    assert status.first_index - 1 <= status.snapshot_index
    seen.append((status.first_index, status.snapshot_index))
    leader.crash(power_cut=True)
    leader.start()
    cluster.run_until(cluster.converged)
    assert leader.replica.status().snapshot_index >= seen[0][1]


def test_a_full_disk_ends_the_attempt_and_not_the_node() -> None:
    cluster, leader = led()
    append(cluster, leader, 5)
    real: Callable[..., Any] = leader.replica.snapshots.snapshotter._snapshots.writer

    def refuse(*_: Any, **__: Any) -> Any:
        raise DiskFullError("no space")

    leader.replica.snapshots.snapshotter._snapshots.writer = refuse  # type: ignore[method-assign]
    answers: list[Any] = []
    request(leader, answers)
    cluster.run_until(lambda: bool(answers))
    assert answers[0].reason == "disk full"
    assert leader.alive
    leader.replica.snapshots.snapshotter._snapshots.writer = real  # type: ignore[method-assign]
    request(leader, answers)
    cluster.run_until(lambda: len(answers) == 2)
    assert isinstance(answers[1], list)


def test_an_attempt_that_is_given_up_does_not_take_the_file_of_the_next_one() -> None:
    """The worker that removes the old file may be slow, and all attempts use the same name."""
    cluster, leader = led()
    for node in cluster.nodes.values():
        keep_busy(node)
    append(cluster, leader, 5)
    first: list[Any] = []
    second: list[Any] = []
    snapshotter = leader.replica.snapshots.snapshotter
    request(leader, first)
    cluster.run_until(lambda: snapshotter._attempt is not None and snapshotter._attempt.is_written)
    leader.slow_disk = 500.0
    assert snapshotter._attempt is not None
    # As if a snapshot had arrived from a leader in the meantime.
    snapshotter._schedule.snapshot_index = snapshotter._attempt.index
    leader.wake()
    cluster.run_until(lambda: bool(first))
    leader.slow_disk = 1.0
    append(cluster, leader, 2)
    request(leader, second)
    cluster.run_until(lambda: bool(second) or not leader.alive, limit_ms=30_000)
    assert leader.alive
    assert second[0][0] > first[0][0]


def test_waiting_requests_fail_when_the_node_stops() -> None:
    cluster, leader = led()
    append(cluster, leader, 2)
    answers: list[Any] = []
    request(leader, answers)
    leader.replica.close()
    assert [answer.reason for answer in answers] == ["shutting down"]
    assert cluster.nodes


@pytest.mark.slow
@pytest.mark.parametrize("keep", [0, 1 << 20])
def test_a_tail_is_kept_for_followers_that_lag_a_little(keep: int) -> None:
    limits = Limits(snapshot_keep_log_bytes=keep)
    cluster, leader = led(limits)
    append(cluster, leader, 10)
    answers: list[Any] = []
    request(leader, answers)
    cluster.run_until(lambda: bool(answers))
    status = leader.replica.status()
    assert status.first_index == (1 if keep else status.snapshot_index + 1)


def fill_pieces(cluster: SimCluster, node: SimNode, pieces: int) -> None:
    """Write values that each fill one piece of the snapshot."""
    for number in range(pieces):
        command = (int(Opcode.SET), b"large%d" % number, bytes(PIECE_BYTES_MAX - 100))
        call(cluster, node.replica.writes.propose, [command])


def begun(cluster: SimCluster, node: SimNode) -> tuple[snapshotter._Attempt, list[Any]]:
    """Start a snapshot on this node; return the attempt and the list that receives the reply."""
    answers: list[Any] = []
    request(node, answers)
    snapshotter = node.replica.snapshots.snapshotter
    cluster.run_until(lambda: snapshotter._attempt is not None)
    assert snapshotter._attempt is not None
    return snapshotter._attempt, answers


def snapshot_ms(cluster: SimCluster, node: SimNode, *, log_bytes: int = 0) -> tuple[float, float]:
    """Take a snapshot on this node, immediately followed by the given amount of log.

    Returns:
        The time taken to write it, and the time from its confirmation to its end.
    """
    keep_busy(node)
    attempt, answers = begun(cluster, node)
    node.replica.snapshots.schedule.note_applied(log_bytes)
    began_ms = cluster.world.now_ms
    cluster.run_until(lambda: attempt.is_written or attempt.steps is not None)
    written_ms = cluster.world.now_ms
    cluster.run_until(lambda: attempt.steps is not None)
    confirmed_ms = cluster.world.now_ms
    cluster.run_until(lambda: bool(answers))
    assert isinstance(answers[0], list)
    return written_ms - began_ms, cluster.world.now_ms - confirmed_ms


@pytest.mark.slow
def test_a_snapshot_pauses_between_its_pieces_unless_writes_press_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    limits = Limits(snapshot_log_bytes=1 << 30, snapshot_chunk_bytes=1 << 16)
    cluster, leader = led(limits)
    fill_pieces(cluster, leader, 20)
    pauses_ms = 19 * PIECE_INTERVAL_MS
    assert min(snapshot_ms(cluster, leader)) >= pauses_ms
    jobs: list[int] = []
    write_all = snapshotter._write_all

    def noted(writer: SnapshotWriter, pieces: Sequence[bytes]) -> None:
        jobs.append(len(pieces))
        write_all(writer, pieces)

    monkeypatch.setattr(snapshotter, "_write_all", noted)
    append(cluster, leader, 1)
    snapshot_ms(cluster, leader)
    assert set(jobs) == {1}
    jobs.clear()
    monkeypatch.setattr(views, "NOTED_ENTRIES_MAX", 0)
    append(cluster, leader, 1)
    writing_ms, reading_ms = snapshot_ms(cluster, leader)
    assert writing_ms < 0.5 * pauses_ms
    assert jobs[0] == PRESSED_PIECES
    # By then the snapshot retains no memory, so it pauses again.
    assert reading_ms >= pauses_ms


@pytest.mark.slow
def test_a_snapshot_does_not_pause_when_the_next_one_is_overdue() -> None:
    limits = Limits(snapshot_log_bytes=1 << 30, snapshot_chunk_bytes=1 << 16)
    cluster, leader = led(limits)
    fill_pieces(cluster, leader, 20)
    # At its usual speed, the disk alone may take nearly as long as the pauses.
    leader.slow_disk = 0.5
    writing_ms, reading_ms = snapshot_ms(cluster, leader, log_bytes=2 << 30)
    pauses_ms = 19 * PIECE_INTERVAL_MS
    assert writing_ms < 0.5 * pauses_ms
    # Still step by step, but without pauses.
    assert reading_ms < 0.9 * pauses_ms


@pytest.mark.parametrize(
    ("replay_ms", "apply_ms", "pieces", "chunks"),
    [
        pytest.param(0, 4, 1, 1, id="short log"),
        pytest.param(3000, 0, 1, 1, id="idle"),
        pytest.param(3000, 4, 2, 4, id="busy"),
        pytest.param(3000, 100, PACED_MAX, PACED_MAX, id="very busy"),
        pytest.param(6000, 0, PRESSED_PIECES, 1, id="log of several crashes"),
        pytest.param(UNKNOWN_REPLAY_MS, 0, 1, 1, id="after a shutdown snapshot"),
    ],
)
def test_a_snapshot_keeps_pace_with_the_writes_once_the_replay_is_long(
    monkeypatch: pytest.MonkeyPatch, replay_ms: int, apply_ms: int, pieces: int, chunks: int
) -> None:
    cluster = healthy(size=1, limits=Limits(wal_segment_bytes=1 << 20, disk_reserve_bytes_max=0))
    node = leader_of(cluster)
    fill_pieces(cluster, node, PACED_MAX + 1)
    schedule = node.replica.snapshots.schedule

    def sizes_of(name: str, size: Callable[[Any], int]) -> list[int]:
        sizes, job = [], getattr(snapshotter, name)

        def noted(target: Any, work: Any) -> Any:
            sizes.append(size(work))
            schedule.note_apply_time(apply_ms)
            return job(target, work)

        monkeypatch.setattr(snapshotter, name, noted)
        return sizes

    written, read = sizes_of("_write_all", len), sizes_of("_take_steps", int)
    schedule.note_apply_time(replay_ms)
    assert call(cluster, node.replica.snapshots.take) == [schedule.snapshot_index]
    assert (max(written), max(read)) == (pieces, chunks)


@pytest.mark.parametrize(("encoding_ms", "cost_ms"), [(50, 50), (70, 70), (1, 47)])
def test_the_next_snapshot_is_due_at_a_multiple_of_the_time_to_encode_the_last(
    monkeypatch: pytest.MonkeyPatch, encoding_ms: int, cost_ms: int
) -> None:
    """The 4.7 MB count as 47 ms at least."""
    limits = Limits(wal_segment_bytes=1 << 20, disk_reserve_bytes_max=0, snapshot_replay_ms=100)
    cluster = healthy(size=1, limits=limits)
    node, later_pieces = leader_of(cluster), StateSnapshot._later_pieces
    fill_pieces(cluster, node, 9)

    def slow(state: StateSnapshot) -> Any:
        node.clock._boot_offset_ms += encoding_ms
        return later_pieces(state)

    with monkeypatch.context() as patch:
        patch.setattr(StateSnapshot, "_later_pieces", slow)
        call(cluster, node.replica.snapshots.take)
    cluster.run(200)
    schedule = node.replica.snapshots.schedule
    schedule.note_apply_time(cost_ms * limits.snapshot_replay_percent // 100)
    assert schedule.intervals == pytest.approx(1, abs=0.03)


@pytest.mark.slow
def test_the_largest_request_does_not_hurry_a_snapshot() -> None:
    limits = Limits(snapshot_chunk_bytes=1 << 16)
    cluster, leader = led(limits)
    fill_pieces(cluster, leader, 20)
    writing_ms, _ = snapshot_ms(cluster, leader, log_bytes=limits.request_bytes_max)
    assert writing_ms >= 19 * PIECE_INTERVAL_MS


@pytest.mark.slow
def test_a_snapshot_that_one_of_the_leader_overtakes_is_given_up_at_once() -> None:
    limits = Limits(snapshot_log_bytes=1 << 30, snapshot_chunk_bytes=1 << 16)
    cluster, leader = led(limits)
    fill_pieces(cluster, leader, 20)
    attempt, answers = begun(cluster, leader)
    leader.replica.snapshots.schedule.snapshot_index = Index(attempt.index + 1)
    cluster.run_until(lambda: bool(answers), limit_ms=100)
    assert answers == [[attempt.index + 1]]
    assert not leader.replica.store.status.is_viewed
    cluster.run_until(lambda: not leader.disk.names("snapshots"), limit_ms=100)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("error", "stops"), [(DiskFailedError("no such device"), True), (DiskFullError("full"), False)]
)
def test_a_disk_that_fails_when_an_overtaken_file_is_removed_stops_the_node(
    error: Exception, stops: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    limits = Limits(snapshot_log_bytes=1 << 30, snapshot_chunk_bytes=1 << 16)
    cluster, leader = led(limits)
    fill_pieces(cluster, leader, 2)
    attempt, answers = begun(cluster, leader)

    def fail(_: SnapshotWriter) -> None:
        raise error

    failures: list[BaseException] = []
    snapshotter = leader.replica.snapshots.snapshotter
    monkeypatch.setattr(snapshotter._compactor, "_fail", failures.append)
    monkeypatch.setattr(SnapshotWriter, "abort", fail)
    snapshotter._schedule.snapshot_index = Index(attempt.index + 1)
    cluster.run_until(
        lambda: bool(answers) and not snapshotter._compactor.is_clearing, limit_ms=100
    )
    assert failures == ([error] if stops else [])


def fill_disk(node: SimNode) -> None:
    """Simulate another program using up the free space of a leader that has no fit successor."""
    for other in node.cluster.nodes.values():
        if other is not node:
            other.replica.cluster.fitness.report("lua", "it lacks Lua")
    node.cluster.run(200)
    node.disk.capacity_bytes = node.disk.used_bytes


@pytest.mark.slow
def test_a_full_disk_is_relieved_by_a_snapshot_into_the_reserve() -> None:
    limits = Limits(wal_segment_bytes=64 * 1024, snapshot_log_bytes=1 << 30)
    cluster = healthy(11, limits=limits, keeps_reserve=True)
    leader = leader_of(cluster)
    append(cluster, leader, 200, size=1000)
    assert leader.disk.exists("snapshots/reserve")
    fill_disk(leader)
    before = leader.replica.status().snapshot_index
    # More than the last segments have room for, and no space is freed from outside.
    for _ in range(300):
        cluster.run_until(lambda: not leader.replica.status().disk_full, limit_ms=20_000)
        append(cluster, leader, 1, size=1000)
    assert leader.replica.status().snapshot_index > before
    assert leader.alive


@pytest.mark.slow
def test_without_a_reserve_a_full_disk_stays_full() -> None:
    cluster, leader = led(Limits(wal_segment_bytes=64 * 1024, snapshot_log_bytes=1 << 30))
    append(cluster, leader, 200, size=1000)
    fill_disk(leader)
    refused: list[Any] = []
    for _ in range(300):
        append(cluster, leader, 1, size=1000)
        if leader.replica.status().disk_full:
            refused.append(leader)
            break
    assert refused
    cluster.run(20_000)
    assert leader.replica.status().disk_full


def test_status_describes_the_last_snapshot() -> None:
    cluster, leader = led()
    append(cluster, leader, 5)
    before = leader.replica.status().saving
    assert (before.in_progress, before.duration_ms, before.changes) == (False, -1, 5)
    _, answers = begun(cluster, leader)
    assert leader.replica.status().saving.in_progress
    cluster.run_until(lambda: bool(answers))
    append(cluster, leader, 2)
    saving = leader.replica.status().saving
    assert saving.saved_ms > before.saved_ms
    assert (saving.in_progress, saving.changes, saving.failed) == (False, 2, False)
    assert saving.duration_ms >= 0


def test_a_node_that_may_return_to_an_older_release_refuses_a_request() -> None:
    cluster = SimCluster(0)
    cluster.start()
    (alone, *others), answers = cluster.nodes.values(), []
    for node in others:
        node.crash(power_cut=False)
    request(alone, answers)
    cluster.run(1000)
    assert answers == [NO_LEADER]
