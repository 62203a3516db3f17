"""Commands too large for one entry arrive whole and in order, without blocking other clients."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from raftkv.config.schema import Limits
from raftkv.kv.apply.chunked_commands import KEPT_MAX, KEPT_MS
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import Opcode, ScriptKind
from raftkv.replica.writes.chunked_proposals import ChunkedRuns
from raftkv.seams import DISK_FULL, NOT_LEADER, Failure
from tests.support.kv.commands import set_to
from tests.support.sim.cluster import SimCluster, SimCompletion
from tests.support.sim.healthy_cluster import healthy, leader_of

LIMITS = Limits(
    batch_bytes_max=4096, append_bytes_max=4096, wal_segment_bytes=1 << 20, disk_reserve_bytes_max=0
)
LARGE = b"x" * 200_000
GET = (int(Opcode.GET), b"k")
LENGTH = (int(Opcode.EVAL), int(ScriptKind.TEXT), b"return redis.call('strlen','k')", 0)


def upgraded(limits: Limits = LIMITS) -> SimCluster:
    cluster = healthy(2, limits=limits)
    cluster.run_until(
        lambda: leader_of(cluster).replica.store.cluster_version == cluster_version.NEWEST
    )
    return cluster


class Asker:
    """A client, whose commands must execute in the order in which it sends them."""

    def __init__(self, cluster: SimCluster) -> None:
        self.cluster = cluster
        self.answers: list[Any] = []

    def ask(self, *commands: tuple[Any, ...], node: Any = None) -> None:
        place = len(self.answers)
        self.answers.append(None)

        def answer(results: Any, failure: Failure | None) -> None:
            assert self.answers[place] is None, "answered twice"
            self.answers[place] = results if failure is None else failure

        completion = SimCompletion(answer)
        completion.asker = self
        (node or leader_of(self.cluster)).replica.writes.propose(list(commands), completion)

    def wait(self) -> list[Any]:
        self.cluster.run_until(lambda: None not in self.answers)
        return self.answers


def test_a_large_value_is_the_same_on_all_nodes() -> None:
    cluster = upgraded()
    asker = Asker(cluster)
    asker.ask(set_to(b"before"), set_to(LARGE), GET)
    assert asker.wait() == [["OK", "OK", LARGE]]
    cluster.run_until(cluster.converged)
    for node in cluster.nodes.values():
        assert node.replica.store.execute(GET) == LARGE


@pytest.mark.slow
def test_chunked_write_keeps_its_clients_order_without_blocking_other_clients() -> None:
    cluster = upgraded()
    asker, other = Asker(cluster), Asker(cluster)
    asker.ask(set_to(LARGE))
    asker.ask((int(Opcode.APPEND), b"k", b"1", 1 << 21))
    asker.ask(set_to(LARGE, b"second"))
    asker.ask((int(Opcode.APPEND), b"k", b"2", 1 << 21), GET)
    other.ask(set_to(b"small", b"other"))
    other.wait()
    assert asker.answers == [None] * 4, "who asks for little does not wait for the others"
    assert asker.wait() == [["OK"], [200_001], ["OK"], [200_002, LARGE + b"12"]]


@pytest.mark.slow
def test_no_more_is_read_while_much_waits_for_its_turn() -> None:
    limits = replace(LIMITS, uncommitted_bytes_max=3 * len(LARGE) - 1000)
    cluster = upgraded(limits)
    leader = leader_of(cluster).replica
    askers = [Asker(cluster) for _ in range(4)]
    for asker in askers[:3]:
        asker.ask(set_to(LARGE))
    cluster.run_until(lambda: leader.writes.batches._large.waiting)
    assert leader.accepting, "the first one is under way, so that only two wait"
    # A client's requests after its large command wait too.
    askers[2].ask(set_to(LARGE))
    assert not leader.accepting
    askers[3].ask(set_to(b"small"))
    for asker in askers:
        asker.wait()
    assert leader.accepting
    assert leader.writes.batches._large._size == 0


def test_scripts_find_large_values_in_order() -> None:
    cluster = upgraded()
    asker = Asker(cluster)
    length = b"return redis.call('STRLEN', KEYS[1])"
    script = (int(Opcode.EVAL), int(ScriptKind.TEXT), length, 1, b"k")
    asker.ask(set_to(LARGE))
    asker.ask(script)
    other = Asker(cluster)
    other.ask(script)
    other.ask(set_to(b"", b"k"))
    assert asker.wait()[0] == ["OK"]
    assert asker.answers[1][0] in (0, len(LARGE))
    assert other.wait()[0][0] in (0, len(LARGE))


@pytest.mark.slow
def test_a_leader_that_dies_amid_the_chunks_has_done_nothing() -> None:
    cluster = upgraded()
    old = leader_of(cluster)
    asker = Asker(cluster)
    asker.ask(set_to(LARGE))
    cluster.run_until(
        lambda: any(n.replica.store._keyspace.system.chunks for n in cluster.nodes.values())
    )
    others = [name for name in cluster.nodes if name != old.name]
    cluster.network.stall([(old.name, name) for name in others])
    cluster.run_until(lambda: any(cluster.nodes[name].replica.is_leader for name in others))
    (failure,) = asker.wait()
    assert isinstance(failure, Failure)
    assert failure.definite
    cluster.network.heal()
    cluster.run_until(cluster.converged)
    again = Asker(cluster)
    again.ask(GET, set_to(LARGE), GET)
    assert again.wait() == [[None, "OK", LARGE]]


def test_a_leader_that_loses_leadership_keeps_no_large_run_for_the_next_term() -> None:
    cluster = upgraded()
    batches = leader_of(cluster).replica.writes.batches
    asker = Asker(cluster)
    asker.ask(set_to(LARGE))
    batches.take(0, lambda _: b"x" * (LIMITS.batch_bytes_max + 1))
    batches.take(0, lambda _: b"x")
    assert not batches._large.is_due, "two parts are on their way"
    assert batches.has_new, "so that a turn without office fails it"
    batches.fail_new(NOT_LEADER)
    assert asker.answers == [NOT_LEADER]


def sent_in_parts(round_trip_ms: int) -> tuple[int, int]:
    """Return how long the largest value takes to send, and the size of its largest chunk."""
    limits = Limits()
    runs = ChunkedRuns(limits.append_bytes_max, 3000, lambda: 7, lambda: None)
    completion = SimCompletion(lambda _results, _failure: None)
    runs.add((completion, [set_to(bytes(limits.value_bytes_max))]), 0, lambda _: True)
    now_ms = largest = 0
    while runs.waiting:
        for run, part in runs.take(now_ms)[0]:
            largest = max(largest, len(part[-1]))
            run.resolve(["OK"])
        now_ms += round_trip_ms
    return now_ms, largest


def chunks_of_large(*, beside_writer: bool) -> int:
    """Return how many chunks a large value takes."""
    cluster = upgraded()
    asker, other, counts = Asker(cluster), Asker(cluster), [0]
    system = leader_of(cluster).replica.store._keyspace.system
    asker.ask(set_to(LARGE * 2))

    def is_answered() -> bool:
        if beside_writer and None not in other.answers:
            other.ask(set_to(b"small"))
        counts.extend(len(chunks) for _, chunks, _ in system.chunks.values())
        return asker.answers == [["OK"]]

    cluster.run_until(is_answered)
    return max(counts)


@pytest.mark.slow
def test_chunks_grow_only_while_no_other_client_is_active() -> None:
    assert chunks_of_large(beside_writer=True) > 2 * chunks_of_large(beside_writer=False)


def test_chunks_are_small_unless_the_request_would_run_out_of_time() -> None:
    bytes_max = Limits().append_bytes_max
    assert sent_in_parts(round_trip_ms=2)[1] == bytes_max // 4
    took_ms, largest = sent_in_parts(round_trip_ms=250)
    assert largest == bytes_max
    assert took_ms < 3000


@pytest.mark.slow
def test_an_idle_cluster_forgets_the_chunks_of_a_command_that_failed() -> None:
    cluster = upgraded()
    leader = leader_of(cluster).replica
    Asker(cluster).ask(set_to(LARGE))
    cluster.run_until(lambda: leader.store._keyspace.system.chunks)
    leader.writes.batches.fail_new(NOT_LEADER)
    stores = [node.replica.store for node in cluster.nodes.values()]
    cluster.run_until(
        lambda: not any(store._keyspace.system.chunks for store in stores), limit_ms=KEPT_MS + 2000
    )


@pytest.mark.slow
def test_a_snapshot_that_falls_due_waits_for_the_last_part() -> None:
    cluster = upgraded(
        replace(
            LIMITS, snapshot_log_bytes=1_100_000, snapshot_log_percent=0, snapshot_keep_log_bytes=0
        )
    )
    leader = leader_of(cluster).replica
    Asker(cluster).ask(set_to(LARGE * 10))
    cluster.run_until(lambda: leader.status().saving.in_progress)
    assert leader.store.status.key_count == 1


def test_a_script_in_the_same_pipeline_as_a_large_value_runs() -> None:
    asker = Asker(upgraded())
    asker.ask(LENGTH, set_to(LARGE), LENGTH)
    asker.ask(set_to(b"after"), LENGTH)
    assert asker.wait() == [[0, "OK", len(LARGE)], ["OK", 5]]


@pytest.mark.parametrize("ending", [GET, LENGTH], ids=["read", "script"])
def test_pipelines_with_more_large_commands_than_nodes_keep_are_executed_in_order(ending) -> None:
    cluster, count = upgraded(), 2 * KEPT_MAX + 1
    askers = [Asker(cluster), Asker(cluster)]
    for key, asker in zip((b"k", b"other"), askers, strict=True):
        asker.ask(*[(int(Opcode.APPEND), key, bytes(5000), 1 << 21)] * count, ending)
        asker.ask((int(Opcode.STRLEN), key))
    lengths = [5000 * number for number in range(1, count + 1)]
    for asker in askers:
        pipeline, later = asker.wait()
        assert (pipeline[:-1], later) == (lengths, lengths[-1:])


@pytest.mark.parametrize("count", [1400, 1800])
def test_a_command_whose_last_chunk_is_refused_is_not_executed(count) -> None:
    cluster = upgraded()
    replica, members = leader_of(cluster).replica, [b"%06d" % number for number in range(count)]
    proposals = replica._core._engine.proposals

    def propose_with_full_disk(proposal) -> None:
        is_last = members[-1] in proposal.payload
        replica._core._engine.local.disk_full = is_last
        propose(proposal)
        replica._core._engine.local.disk_full = False

    propose, proposals.propose = proposals.propose, propose_with_full_disk
    asker = Asker(cluster)
    asker.ask((int(Opcode.SADD), b"set", *members))
    assert getattr(asker.wait()[0], "reason", asker.answers) == DISK_FULL.reason
    assert replica.store.execute((int(Opcode.SCARD), b"set")) == 0
