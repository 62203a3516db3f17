"""A leadership transfer request gets its outcome exactly once."""

from __future__ import annotations

from raftkv.replica.cluster.leader_transfer import TransferTracker
from raftkv.seams import SHUTTING_DOWN
from raftkv.types import NodeId
from tests.support.engine.harness import SETTINGS, CoreCluster
from tests.support.replica.fakes import FakeCompletion

PATIENCE_MS = 1000


def begun(cluster: CoreCluster, target: str = "C") -> tuple[TransferTracker, FakeCompletion]:
    leader_transfer, completion = TransferTracker(cluster["A"].core, PATIENCE_MS), FakeCompletion()
    leader_transfer.begin(NodeId(target), completion)
    return leader_transfer, completion


def test_the_answer_names_the_new_leader() -> None:
    cluster = CoreCluster.led_by_first()
    leader_transfer, completion = begun(cluster)
    assert leader_transfer._core.transfer_target is not None, "proposals wait"
    cluster.step("A")
    cluster.settle()
    cluster.beat()
    leader_transfer.turn(cluster.now_ms)
    assert completion.answer == [b"C"]
    assert leader_transfer._core.transfer_target is None


def test_a_target_that_does_not_take_over_is_a_definite_failure() -> None:
    cluster = CoreCluster.led_by_first()
    cluster.propose("A", b"one")
    leader_transfer, completion = begun(cluster)
    for _ in range(SETTINGS.election_timeout_max_ms // SETTINGS.heartbeat_ms + 2):
        cluster.beat({("A", "C")})
        leader_transfer.turn(cluster.now_ms)
    assert completion.answer.definite
    assert "C did not take over" in completion.answer.reason


def test_a_leader_that_is_gone_without_a_successor_is_an_indefinite_failure() -> None:
    cluster = CoreCluster.led_by_first()
    leader_transfer, completion = begun(cluster)
    # The target starts an election, and no node learns that it won.
    cluster.step("A")
    cluster.deliver("A", "C")
    cluster.deliver("C", "A")
    assert cluster.leaders() == []
    leader_transfer.turn(cluster.now_ms)
    assert not completion.answers
    leader_transfer.turn(cluster.now_ms + PATIENCE_MS + 1)
    assert not completion.answer.definite


def test_second_transfer_is_refused_while_the_first_continues() -> None:
    cluster = CoreCluster.led_by_first()
    leader_transfer, first = begun(cluster)
    second = FakeCompletion()
    leader_transfer.begin(NodeId("B"), second)
    assert second.answer.definite
    assert not first.answers


def test_shutdown_fails_a_pending_transfer() -> None:
    leader_transfer, completion = begun(CoreCluster.led_by_first())
    leader_transfer.close(SHUTTING_DOWN)
    leader_transfer.close(SHUTTING_DOWN)
    assert completion.answer == SHUTTING_DOWN
