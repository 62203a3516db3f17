"""An error in the report of a worker stops the node; nothing waits for it for ever."""

from __future__ import annotations

from typing import Any, NoReturn

import pytest

from raftkv.kv.snapshot.loader import SnapshotLoader
from raftkv.kv.snapshot.writer import StateSnapshot
from raftkv.kv.store import KvStore
from raftkv.replica.ports import EXIT_INTERNAL
from raftkv.storage.wal import Wal
from tests.support.sim.cluster import SimCluster, SimCompletion, SimNode
from tests.support.sim.healthy_cluster import follower_of, healthy, leader_of, write


def no_memory(*_: object, **__: object) -> NoReturn:
    raise MemoryError("planted")


def comes_back_after_a_stop(
    cluster: SimCluster, node: SimNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It stops for the planted error, and what it has is in order."""
    cluster.run_until(lambda: not node.alive, 5000)
    ((name, stopped),) = cluster.stops
    assert (name, stopped.exit_code, stopped.orderly) == (node.name, EXIT_INTERNAL, False)
    assert "MemoryError: planted" in stopped.reason
    monkeypatch.undo()
    node.start()
    cluster.run_until(cluster.converged)
    write(cluster)


def test_a_memory_error_while_taking_a_snapshot_stops_the_node(monkeypatch: pytest.MonkeyPatch):
    cluster = healthy()
    write(cluster)
    node = leader_of(cluster)
    store, start_snapshot, slices = node.replica.store, KvStore.start_snapshot, StateSnapshot.slices
    # Other nodes make images, too, for their checkpoints.
    own: list[StateSnapshot] = []

    def noted(of: KvStore) -> StateSnapshot:
        image = start_snapshot(of)
        if of is store:
            own.append(image)
        return image

    def cut_off(image: StateSnapshot) -> Any:
        # The first piece is taken in the turn, the next in the report on it.
        yield next(slices(image))
        no_memory()

    monkeypatch.setattr(KvStore, "start_snapshot", noted)
    monkeypatch.setattr(
        StateSnapshot, "slices", lambda image: (cut_off if image in own else slices)(image)
    )
    node.guarded(lambda: node.replica.snapshots.take(SimCompletion(lambda *_: None)))
    comes_back_after_a_stop(cluster, node, monkeypatch)


def test_a_memory_error_while_loading_a_snapshot_stops_the_node(monkeypatch: pytest.MonkeyPatch):
    cluster = healthy()
    node = follower_of(cluster)
    node.crash(power_cut=False)
    while "snapshot_taken" not in cluster.events:
        write(cluster, bytes(4096))
    node.start()
    monkeypatch.setattr(SnapshotLoader, "feed", no_memory)
    comes_back_after_a_stop(cluster, node, monkeypatch)


@pytest.mark.parametrize("on_loop", [True, False])
def test_a_memory_error_after_a_sync_stops_the_node(monkeypatch: pytest.MonkeyPatch, on_loop: bool):
    cluster = healthy()
    node = follower_of(cluster)
    node.syncer.share_on_loop = float(on_loop)
    node.syncer._on_thread_left = 0
    finished = Wal.finished

    def cut_off(wal: Wal, job: Any) -> None:
        if wal is node.replica.context.wal:
            no_memory()
        finished(wal, job)

    monkeypatch.setattr(Wal, "finished", cut_off)
    write(cluster)
    comes_back_after_a_stop(cluster, node, monkeypatch)


def test_a_memory_error_while_reading_old_entries_stops_the_node(monkeypatch: pytest.MonkeyPatch):
    cluster = healthy()
    leader = leader_of(cluster)
    monkeypatch.setattr(leader.replica.log.reader, "_deliver", no_memory)
    leader.guarded(lambda: leader.replica.log.reader.start([(1, 2, 1)]))
    comes_back_after_a_stop(cluster, leader, monkeypatch)


def test_a_node_stops_even_if_logging_the_failure_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = healthy()
    node = leader_of(cluster)
    monkeypatch.setattr(node.replica.context.observer, "event", no_memory)
    with pytest.raises(MemoryError):
        node.replica.context.fail(MemoryError("planted"))
    assert [name for name, _ in cluster.stops] == [node.name]
