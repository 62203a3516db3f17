"""Reads wait for their round and for the store, and every failure is definite."""

from __future__ import annotations

from typing import Any

from raftkv.engine.ready import ReadsReady
from raftkv.kv.catalog.opcodes import ErrorReply, Opcode
from raftkv.replica.reads.linearizable import Read, ReadQueue
from raftkv.types import Index
from tests.support.replica.fakes import FakeCompletion
from tests.support.sim.cluster import SimCompletion
from tests.support.sim.healthy_cluster import healthy, leader_of


def reads_with(count: int) -> tuple[ReadQueue, list[FakeCompletion], list[Read]]:
    reads = ReadQueue(1000)
    return reads, [FakeCompletion() for _ in range(count)], []


def add(reads: ReadQueue, completion: FakeCompletion) -> None:
    reads.add(Read([(1, b"key")], completion, sliced=False))


def test_a_read_is_served_after_its_round_and_its_index() -> None:
    reads, (completion,), served = reads_with(1)
    add(reads, completion)
    assert reads.new
    reads.begin(7, 0)
    reads.serve(Index(99), lambda round_: served.extend(round_.reads))
    assert served == []
    reads.confirm(ReadsReady(7, Index(10)))
    reads.serve(Index(9), lambda round_: served.extend(round_.reads))
    assert served == []
    reads.serve(Index(10), lambda round_: served.extend(round_.reads))
    assert [read.completion for read in served] == [completion]


def test_a_confirmed_round_says_nothing_of_later_ones() -> None:
    reads, completions, served = reads_with(3)
    for ticket, completion in enumerate(completions, start=7):
        add(reads, completion)
        reads.begin(ticket, 0)
    reads.confirm(ReadsReady(8, Index(10)))
    reads.serve(Index(10), lambda round_: served.extend(round_.reads))
    assert [read.completion for read in served] == completions[:2]


def test_losing_leadership_fails_reads_in_every_stage_definitely_and_once() -> None:
    reads, completions, served = reads_with(3)
    add(reads, completions[0])
    reads.begin(1, 0)
    reads.confirm(ReadsReady(1, Index(50)))
    add(reads, completions[1])
    reads.begin(2, 0)
    add(reads, completions[2])
    reads.fail_all()
    reads.serve(Index(99), lambda round_: served.extend(round_.reads))
    reads.expire(10_000)
    assert served == []
    assert [
        (completion.answer.reason, completion.answer.definite) for completion in completions
    ] == [("not leader", True)] * 3


def test_read_timeout_is_a_definite_error_in_both_stages() -> None:
    reads, (first, second), served = reads_with(2)
    add(reads, first)
    reads.begin(1, 0)
    reads.confirm(ReadsReady(1, Index(50)))
    add(reads, second)
    reads.begin(2, 500)
    assert reads.next_deadline_ms() == 1000
    reads.expire(1000)
    assert first.answer.definite
    assert not second.answers
    assert reads.next_deadline_ms() == 1500
    reads.expire(1500)
    assert second.answer.definite
    assert reads.next_deadline_ms() is None
    assert served == []


def test_reads_of_all_kinds_share_a_round_and_each_gets_its_own_answer() -> None:
    cluster = healthy(3, size=3)
    leader = leader_of(cluster)
    replica = leader.replica
    answers: dict[str, Any] = {}

    def completion(name: str) -> SimCompletion:
        return SimCompletion(
            lambda results, failure: answers.update({name: failure or list(results)})
        )

    writes = [
        (int(Opcode.SET), b"a", b"1"),
        (int(Opcode.SET), b"b", b"2"),
        (int(Opcode.HSET), b"h", 0, b"field", b"value"),
    ]
    replica.writes.propose(writes, completion("written"))
    cluster.run_until(lambda: "written" in answers)
    get = int(Opcode.GET)
    replica.reads.read([(get, b"a")], completion("a"))
    replica.reads.read([(int(Opcode.HLEN), b"h")], completion("length"))
    replica.reads.read([(get, b"missing")], completion("missing"))
    replica.reads.read([(get, b"h")], completion("hash"))
    replica.reads.read([(get, b"b"), (get, b"a")], completion("two"))
    replica.reads.read([], completion("none"))
    replica.reads.read([(get, b"b")], completion("b"))
    cluster.run_until(lambda: len(answers) == 8)
    (wrong_type,) = answers.pop("hash")
    assert isinstance(wrong_type, ErrorReply)
    assert wrong_type.message.startswith("WRONGTYPE")
    del answers["written"]
    assert answers == {
        "a": [b"1"], "length": [1], "missing": [None], "two": [b"2", b"1"], "none": [], "b": [b"2"],
    }  # fmt: skip


def test_a_single_read_of_a_round_is_answered() -> None:
    cluster = healthy(4, size=1)
    leader = leader_of(cluster)
    answers: list[Any] = []
    completion = SimCompletion(lambda results, failure: answers.append(failure or list(results)))
    leader.replica.reads.read([(int(Opcode.GET), b"missing")], completion)
    cluster.run_until(lambda: bool(answers))
    assert answers == [[None]]
