"""The checks of live_move.py find each violation, and accept requests that are in doubt."""

from __future__ import annotations

import pytest

from tests.support.chaos import move_ledger
from tests.support.chaos.move_data import STREAM, OldData, ask
from tests.support.chaos.move_ledger import Jobs, Request
from tests.support.cluster.wire import Wire
from tests.support.differential.redis_process import running_redis
from tests.support.programs import require_tool


def at(start_s, operation, subject=None, reply=None, error="") -> Request:
    return Request(operation, subject, start_s, start_s + 0.5, reply, error)


@pytest.mark.parametrize(
    ("values", "final", "found"),
    [
        ([1, None, 2], 2, []),
        ([1, None, 3], 3, []),
        ([1, None, 2], 3, []),
        ([1, 2, 2], 2, ["1 increments lost after the value 2"]),
        ([1, 2], 1, ["1 increments lost after the value 2"]),
        ([1, 3], 3, ["1 increments applied twice after the value 1"]),
        ([1, None, 3], 4, ["1 increments applied twice after the value 3"]),
    ],
)
def test_a_counter_is_exact_but_for_increments_in_doubt(values, final, found) -> None:
    assert list(move_ledger.check_counter(values, final)) == found


@pytest.mark.parametrize(
    ("stored", "found"),
    [
        ([1, 3], []),
        ([1, 3, 2], []),
        ([1, 2], ["the write of 3 was lost"]),
        ([1, 2, 2, 3], ["the write of 2 was applied twice"]),
        ([1, 3, 4], ["nobody wrote 4"]),
        ([3, 1], ["the writes are out of order"]),
    ],
)
def test_a_list_has_each_acknowledged_number_once(stored, found) -> None:
    requests = [at(1, "write", 1), at(2, "write", 2, error="ConnectionError"), at(3, "write", 3)]
    assert list(move_ledger.check_appends(requests, stored)) == found


def test_a_read_is_stale_only_if_it_began_after_the_acknowledgement() -> None:
    writes = [at(1, "write", reply=1), at(2, "write", reply=2)]
    reads = [at(0, "read"), at(2.2, "read", reply="1"), at(3, "read", reply="1")]
    assert list(move_ledger.check_counter_reads(writes, reads)) == ["stale read of 1 after 2"]


def test_a_session_has_its_latest_value_or_one_in_doubt() -> None:
    requests = [
        at(1, "write", ["s", 1]), at(2, "write", ["s", 2]), at(3, "write", ["s", 3], error="Error"),
        at(4, "read", "s", "2"), at(5, "read", "s", "3"), at(6, "read", "s", "1"),
    ]  # fmt: skip
    assert list(move_ledger.check_sessions(requests, {})) == [
        "stale read of 1 from s after 2",
        "the write of 2 to s was lost",
    ]


def test_two_holders_of_the_lock_are_found() -> None:
    requests = [at(1, "acquire", "a"), at(2, "release", "a"), at(3, "acquire", "b")]
    assert not list(move_ledger.check_locks(requests, 0))
    found = move_ledger.check_locks([*requests, at(4, "acquire", "a")], 0)
    assert list(found) == ["a got the lock while b held it"]


def test_a_group_that_forgets_its_state_is_found() -> None:
    requests = [
        at(1, "new", reply=["1-0", "2-0"]), at(2, "ack", ["1-0"]),
        at(3, "pending", reply=["1-0", "2-0"]), at(4, "new", reply=["2-0"]),
    ]  # fmt: skip
    assert list(move_ledger.check_deliveries(requests, ["1-0", "2-0", "3-0"])) == [
        "2-0 was new twice",
        "the XACK of 1-0 was lost",
        "3-0 was never delivered",
    ]


def test_only_an_acknowledged_job_must_run() -> None:
    added = [at(1, "add", "a"), at(2, "add", "b"), at(3, "add", "c", error="Error")]
    jobs = Jobs(added, ["a 3", "a 9"])
    assert (jobs.never_ran, jobs.ran_twice, jobs.delay_s) == (["b"], ["a"], 2)


@pytest.mark.parametrize(
    ("db", "damage", "found"),
    [
        (1, ("DEL", "old:string:21"), "old:string:21 in database 1 is None"),
        (1, ("PERSIST", "old:string:21"), "old:string:21 in database 1 has the deadline -1"),
        (0, ("RPUSH", "old:list:25", "more"), "old:list:25 in database 0 is"),
        (0, ("SET", "old:string:0", "stale"), "old:string:0 in database 0 was deleted and is back"),
        (0, ("XDEL", STREAM, "200-0"), "found None in place of"),
        (0, ("XACK", STREAM, "audit", "1-0"), "the pending entries of the group audit"),
    ],
)
def test_damage_to_the_preloaded_data_is_found(db, damage, found) -> None:
    data = OldData(keys=100, entries=200)
    with running_redis(require_tool("redis-server")) as redis, Wire(redis.address) as wire:
        data.load(wire)
        data.delete_some(wire)
        ask(wire, db, [damage])
        (only,) = [*data.check_keys(wire), *data.check_stream(wire)]
    assert only.startswith(found)
