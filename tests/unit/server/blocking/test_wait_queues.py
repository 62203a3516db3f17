"""The order of those who wait: per key, with attempts on their way, deadlines and a limit."""

from __future__ import annotations

from raftkv.server.blocking.wait_queues import WaitList


class FakeWaiter:
    """Waits, and is nothing else."""

    def __init__(self, *keys: bytes, type_name: str = "list", deadline_ms: int = 0) -> None:
        self.keys = keys
        self.type_name = type_name
        self.deadline_ms = deadline_ms
        self.number = 0
        self.user = b"default"
        self.is_absent = False
        self.tried: bytes | None = None
        self.size = sum(map(len, keys))


def list_of(*waiters: FakeWaiter, keys_max: int = 100) -> WaitList[FakeWaiter]:
    waits: WaitList[FakeWaiter] = WaitList(keys_max, 1000)
    for waiter in waiters:
        assert waits.add(waiter)
    return waits


def test_waiters_are_in_arrival_order_for_each_key() -> None:
    first, second, third = FakeWaiter(b"a", b"b"), FakeWaiter(b"b"), FakeWaiter(b"a")
    waits = list_of(first, second, third)
    assert waits.first(b"a", "list", 9) == [first, third]
    assert waits.first(b"b", "list", 9) == [first, second]
    assert waits.first(b"b", "list", 1) == [first]
    assert waits.first(b"c", "list", 1) == []
    assert list(waits) == [first, second, third]


def test_pop_in_flight_reserves_an_element_of_its_key_only() -> None:
    first, second = FakeWaiter(b"a", b"b"), FakeWaiter(b"a", b"b")
    waits = list_of(first, second)
    first.tried = b"a"
    assert waits.first(b"a", "list", 1) == []
    assert waits.first(b"a", "list", 2) == [second]
    assert waits.first(b"b", "list", 1) == [second]
    first.tried = None
    assert waits.first(b"a", "list", 1) == [first]


def test_first_returns_only_waiters_for_the_given_type() -> None:
    for_list, for_set = FakeWaiter(b"a"), FakeWaiter(b"a", type_name="zset")
    waits = list_of(for_list, for_set)
    assert waits.first(b"a", "zset", 5) == [for_set]


def test_await_any_matches_both_key_and_type() -> None:
    waits = list_of(FakeWaiter(b"a"), FakeWaiter(b"b", type_name="zset"))
    assert waits.await_any((b"x", b"a"), "list")
    assert waits.await_any((b"b",), "zset")
    assert not waits.await_any((b"b", b"c"), "list")


def test_waiter_added_twice_keeps_its_place() -> None:
    first, second = FakeWaiter(b"a"), FakeWaiter(b"a")
    waits = list_of(first, second)
    assert waits.add(first)
    assert waits.first(b"a", "list", 1) == [first]
    waits.remove(first)
    waits.remove(first)
    assert waits.add(first)
    assert waits.first(b"a", "list", 1) == [second]


def test_deadlines_come_in_order_and_only_once() -> None:
    late, early, never = (
        FakeWaiter(b"a", deadline_ms=30),
        FakeWaiter(b"a", deadline_ms=10),
        FakeWaiter(b"a"),
    )
    waits = list_of(late, early, never)
    assert waits.due(9) == []
    assert waits.due(10) == [early]
    assert waits.due(99) == [early, late]
    waits.remove(early)
    assert waits.due(99) == [late]


def test_total_keys_are_limited_and_freed_when_a_waiter_is_removed() -> None:
    waits = list_of(FakeWaiter(b"a", b"a", b"b"), keys_max=3)
    second, third = FakeWaiter(b"c", b"d"), FakeWaiter(b"c")
    assert not waits.add(second)
    assert second.number == 0
    assert waits.add(third)
    assert b"c" in waits.keys
    waits.remove(third)
    assert b"c" not in waits.keys
    assert waits.add(FakeWaiter(b"e"))
    assert len(waits) == 2


def test_long_keys_have_a_limit_together() -> None:
    first, second = FakeWaiter(b"a" * 600), FakeWaiter(b"b" * 500)
    waits = list_of(first)
    assert not waits.add(second)
    assert second.number == 0
    waits.remove(first)
    assert waits.add(second)
