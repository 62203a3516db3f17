"""Time advances in the log when a deadline needs it, and no more often."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.replica.clock.batch_clock import (
    FRESH_MS,
    FULL_DISKS_LEASE_MS,
    LEASE_FRESH_MS,
    SLEW_RATE,
    TICK_INTERVAL_MS,
    WALL_CLOCKS_WAIT_MS,
    BatchClock,
)
from raftkv.types import Term
from tests.support.fakes import FakeClock


class FakeStore:
    log_time_ms = 0
    lease_time_ms = 0
    wall_offset_ms = 0
    next_deadline_ms: int | None = None
    next_lease_deadline_ms: int | None = None
    lease_count = 0
    status = property(lambda self: self)

    @property
    def applied_index(self) -> int:
        """Differs whenever the deadlines do, since only an applied entry changes them."""
        return abs(hash((self.next_deadline_ms, self.next_lease_deadline_ms)))


class FakeCore:
    """A leader with given log time estimates and wall clocks."""

    term = Term(1)
    quorum_log_time_ms = 0
    voters_wall_ms: int | None = None
    all_wall_clocks_known = False
    takes_entries = True
    log = SimpleNamespace(last_index=0)
    configuration = SimpleNamespace(quorum=2)
    offsets: tuple[int, ...] = ()

    def wall_offsets(self, _since_ms: int) -> list[tuple[int, int]]:
        return [(one, one) for one in self.offsets]


def leading(core: Any = None) -> tuple[BatchClock, FakeClock, Any]:
    clock, store = FakeClock(now=50_000), FakeStore()
    batch_clock = BatchClock(clock, core or FakeCore())
    batch_clock.lead(Term(1), clock.wall, store)  # type: ignore[arg-type]
    return batch_clock, clock, store


def test_term_begins_at_the_log_time_of_the_quorum() -> None:
    clock, store, core = FakeClock(), FakeStore(), FakeCore()
    core.quorum_log_time_ms = 777
    batch_clock = BatchClock(clock, core)  # type: ignore[arg-type]
    assert batch_clock.begin(clock.now, store)  # type: ignore[arg-type]
    assert batch_clock.stamp(store) == (777, 0)  # type: ignore[arg-type]


def test_the_first_leader_of_all_waits_for_the_wall_clocks_but_not_for_ever() -> None:
    for patience_ms, all_known in ((0, True), (WALL_CLOCKS_WAIT_MS, False)):
        clock, core = FakeClock(), FakeCore()
        store: Any = FakeStore()
        batch_clock = BatchClock(clock, core)  # type: ignore[arg-type]
        assert not batch_clock.begin(clock.now, store)
        clock.advance(patience_ms)
        core.all_wall_clocks_known, core.voters_wall_ms = all_known, 5_000_000
        assert batch_clock.begin(clock.now, store)
        assert batch_clock.stamp(store) == (5_000_000, 0)


def test_only_a_leader_stamps() -> None:
    with pytest.raises(AssertionError, match="leader"):
        BatchClock(FakeClock(), FakeCore()).stamp(FakeStore())  # type: ignore[arg-type]


def test_stamps_are_never_below_what_the_store_has_seen() -> None:
    clockwork, clock, store = leading()
    store.log_time_ms = clock.wall + 10_000
    store.lease_time_ms = 99
    assert clockwork.stamp(store) == (clock.wall + 10_000, 99)


def test_time_goes_on_from_what_the_log_held_when_the_term_began() -> None:
    """An entry that was not applied yet has later times than the clock of the new leader."""
    clockwork, clock, store = leading()
    hour_ms = 3_600_000
    store.log_time_ms, store.lease_time_ms = clock.wall + hour_ms, 10_000
    first = clockwork.stamp(store)
    clock.advance(1000)
    log_time_ms, lease_time_ms = clockwork.stamp(store)
    assert log_time_ms - first[0] >= 900
    assert lease_time_ms - first[1] == 1000


def test_leading_the_same_term_twice_changes_nothing() -> None:
    clockwork, clock, store = leading()
    first = clockwork.stamp(store)
    clock.advance(100)
    clockwork.lead(Term(1), 10**15, store)
    assert clockwork.stamp(store) == (first[0] + 100, first[1] + 100)


def test_without_a_deadline_time_stands_still_in_the_log() -> None:
    clockwork, clock, store = leading()
    clock.advance(10**6)
    assert clockwork.next_tick_ms(store) is None
    assert not clockwork.tick_due(clock.now, store)


def test_tick_is_due_at_the_next_key_deadline() -> None:
    clockwork, clock, store = leading()
    clockwork.stamp(store)
    store.status.next_deadline_ms = clock.wall + 300
    assert clockwork.next_tick_ms(store) == clock.now + 300
    clock.advance(300)
    assert clockwork.tick_due(clock.now, store)


def test_a_far_deadline_still_keeps_time_fresh() -> None:
    clockwork, clock, store = leading()
    clockwork.stamp(store)
    store.status.next_deadline_ms = clock.wall + 10**9
    assert clockwork.next_tick_ms(store) == clock.now + FRESH_MS


def test_a_lease_is_over_when_it_is_due_and_keeps_lease_time_fresh() -> None:
    clockwork, clock, store = leading()
    clockwork.stamp(store)
    store.status.lease_count = 1
    store.status.next_lease_deadline_ms = 150
    assert clockwork.next_tick_ms(store) == clock.now + 150
    store.status.next_lease_deadline_ms = 10**9
    assert clockwork.next_tick_ms(store) == clock.now + LEASE_FRESH_MS
    store.status.next_lease_deadline_ms = 0  # revoked
    assert clockwork.next_tick_ms(store) == clock.now + TICK_INTERVAL_MS


def test_ticks_come_at_a_bounded_rate() -> None:
    clockwork, clock, store = leading()
    clockwork.stamp(store)
    store.status.next_deadline_ms = 1
    assert clockwork.next_tick_ms(store) == clock.now + TICK_INTERVAL_MS


def test_log_time_slews_toward_the_voters_clocks_not_the_local_clock() -> None:
    core = FakeCore()
    clockwork, clock, store = leading(core)
    first, _ = clockwork.stamp(store)
    clock.wall += 3_600_000
    clock.advance(1000)
    assert clockwork.stamp(store)[0] == first + 1000
    core.offsets = (clock.wall - clock.now,) * 2
    clockwork.steer(clock.now, store)
    clock.advance(1000)
    assert clockwork.stamp(store)[0] == first + 2000 + int(1000 * SLEW_RATE)


def test_a_deadline_in_lease_time_is_met_when_it_is_due_and_asks_for_nothing_before() -> None:
    clockwork, clock, store = leading()
    store.lease_time_ms = 500
    clockwork.lead(Term(2), clock.wall, store)
    clockwork.stamp(store)
    store.status.next_lease_deadline_ms = 500 + 60_000
    assert clockwork.next_tick_ms(store) == clock.now + 60_000
    clock.advance(59_999)
    assert not clockwork.tick_due(clock.now, store)
    clock.advance(1)
    assert clockwork.tick_due(clock.now, store)


def test_lease_time_stops_once_full_disks_have_refused_renewals_for_long() -> None:
    core = FakeCore()
    clockwork, clock, store = leading(core)
    core.takes_entries, stamps = False, []
    for _ in range(3):
        clock.advance(20_000)
        stamps.append(clockwork.stamp(store)[1])
    assert stamps == [20_000, FULL_DISKS_LEASE_MS, FULL_DISKS_LEASE_MS]
    core.takes_entries = True
    clock.advance(100)
    assert clockwork.stamp(store)[1] == FULL_DISKS_LEASE_MS + 100


def test_the_earlier_of_two_deadlines_counts() -> None:
    clockwork, clock, store = leading()
    clockwork.stamp(store)
    store.status.next_deadline_ms = clock.wall + 300
    store.status.next_lease_deadline_ms = 200
    assert clockwork.next_tick_ms(store) == clock.now + 200
    store.status.next_lease_deadline_ms = 400
    assert clockwork.next_tick_ms(store) == clock.now + 300
