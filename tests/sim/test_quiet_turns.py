"""A turn that only replicates skips the store and the listener; one with results never does."""

from __future__ import annotations

import pytest

from raftkv.kv.catalog.opcodes import Opcode
from raftkv.replica.replica import Replica
from tests.support.sim.checks.invariants import Violation
from tests.support.sim.cluster import SimCompletion
from tests.support.sim.healthy_cluster import healthy
from tests.support.sim.planted.registry import patched

READS = 20


class CountingListener:
    def __init__(self) -> None:
        self.turns = 0

    def turn_ended(self) -> None:
        self.turns += 1


def started():
    cluster = healthy(5, size=3)
    return cluster, cluster.leader()


def read_one_by_one(cluster, leader) -> None:
    done = []

    def read_next(*outcome) -> None:
        done.append(outcome)
        if len(done) <= READS:
            leader.replica.reads.read(
                [(int(Opcode.GET), b"key")], SimCompletion(read_next, asked=leader)
            )

    read_next()
    cluster.run_until(lambda: len(done) > READS)
    assert done[1:] == [([None], None)] * READS


def test_followers_confirm_reads_without_their_listeners() -> None:
    cluster, leader = started()
    follower = next(node for node in cluster.nodes.values() if node is not leader)
    listener = follower.replica.listener = CountingListener()
    turn, turns = follower.replica._turn, []
    follower.replica._turn = lambda: turns.append(turn())
    read_one_by_one(cluster, leader)
    assert 0 < listener.turns < len(turns) / 2


def test_a_reply_that_the_listener_does_not_hear_of_is_noticed() -> None:
    cluster, leader = started()
    answer = Replica._answer

    def answer_silently(replica, ready, now_ms) -> bool:
        answer(replica, ready, now_ms)
        return False

    with patched(Replica, _answer=answer_silently), pytest.raises(Violation, match="silently"):
        read_one_by_one(cluster, leader)
