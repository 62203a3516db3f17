"""A node keeps estimating log time without a leader, and across a restart."""

from __future__ import annotations

import pytest

from raftkv.replica.clock.time_keeper import DECAY, WATCH_INTERVAL_MS, TimeKeeper
from raftkv.storage.clock_anchor import ANCHOR_NAME, ClockAnchor, load_anchor, save_anchor
from raftkv.storage.disk import RealDisk
from raftkv.types import CLOCK_ERROR_MS_MAX
from tests.support.fakes import FakeClock, FakeObserver

STAMP = 1_700_000_000_000
HOUR_MS = 3_600_000


class AtOnce:
    """A worker that runs jobs immediately."""

    def submit(self, job, done):
        done(job())


class FakeStore:
    def __init__(self, log_time_ms=0, wall_offset_ms=0, wall_stepped_ms=0):
        self.log_time_ms = log_time_ms
        self.wall_offset_ms, self.wall_stepped_ms = wall_offset_ms, wall_stepped_ms


@pytest.fixture
def disk(tmp_path):
    return RealDisk(str(tmp_path))


def keeper(disk, clock, *, log_time_ms=0, observer=None):
    def fail(error):
        raise error

    return TimeKeeper(
        disk=disk,
        background=AtOnce(),
        clock=clock,
        observer=observer or FakeObserver(),
        store=FakeStore(log_time_ms),
        fail=fail,
    )


def test_new_node_has_no_time_estimate_and_writes_no_anchor(disk):
    time = keeper(disk, FakeClock(now=5))
    assert time.log_time_ms(5) == time.error_ms(5) == 0
    time.turn(5, FakeStore())
    time.close()
    assert not disk.exists(ANCHOR_NAME)


def test_log_time_goes_on_with_the_boot_clock_whatever_the_wall_clock_does(disk):
    clock = FakeClock(now=1000, wall=STAMP)
    time = keeper(disk, clock)
    time.note(1, STAMP, 1000)
    clock.wall += HOUR_MS
    assert time.log_time_ms(61_000) == STAMP + 60_000


def test_estimate_resists_a_late_timestamp_but_follows_a_small_correction(disk):
    time = keeper(disk, FakeClock())
    time.note(1, STAMP, 0)
    time.note(2, STAMP + 1, 10_000)
    assert time.log_time_ms(10_000) == STAMP + 10_000 * (1 - DECAY)
    time.note(3, STAMP + 19_995, 20_000)
    assert time.log_time_ms(20_000) == STAMP + 19_995


def test_entries_older_than_the_link_do_not_set_the_estimate(disk):
    time = keeper(disk, FakeClock())
    time.note_old(7)
    time.note_old(3)
    time.note(7, STAMP, 0)
    assert time.log_time_ms(0) == 0
    time.note(8, STAMP, 0)
    assert time.log_time_ms(0) == STAMP


def test_estimate_survives_a_process_restart(disk):
    clock = FakeClock(now=1000, wall=STAMP)
    time = keeper(disk, clock)
    time.note(1, STAMP, 1000)
    time.turn(1000, FakeStore())
    clock.advance(30_000)
    clock.wall -= HOUR_MS
    assert keeper(disk, clock).log_time_ms(31_000) == STAMP + 30_000


def test_wall_clock_measures_the_downtime_after_a_reboot(disk):
    clock = FakeClock(now=500_000, wall=STAMP + 7)
    time = keeper(disk, clock)
    time.note(1, STAMP, 500_000)
    time.close()
    clock.boots, clock.now, clock.wall = 2, 900, STAMP + 7 + 40_000
    assert keeper(disk, clock).log_time_ms(900) == STAMP + 40_000
    clock.wall = STAMP - HOUR_MS
    assert keeper(disk, clock).log_time_ms(900) == STAMP
    assert keeper(disk, clock, log_time_ms=STAMP + 9).log_time_ms(900) == STAMP + 9


def test_leader_timestamp_overrides_a_wall_clock_estimate(disk):
    clock = FakeClock(now=500_000, wall=STAMP)
    time = keeper(disk, clock)
    time.note(1, STAMP, 500_000)
    time.close()
    clock.boots, clock.now, clock.wall = 2, 900, STAMP + HOUR_MS
    again = keeper(disk, clock)
    assert again.log_time_ms(900) == STAMP + HOUR_MS
    again.note(2, STAMP + 5000, 1000)
    assert again.log_time_ms(1000) == STAMP + 5000


@pytest.mark.parametrize(
    "change", [lambda data: data[:-1], lambda data: b"", lambda data: data[1:]]
)
def test_a_damaged_anchor_counts_as_none(disk, change, tmp_path):
    save_anchor(disk, ClockAnchor(1, 2, 3, "boot"))
    assert load_anchor(disk) == ClockAnchor(1, 2, 3, "boot")
    file = tmp_path / ANCHOR_NAME
    file.write_bytes(change(file.read_bytes()))
    assert load_anchor(disk) is None


def test_a_wall_clock_that_is_wrong_is_reported_and_so_is_its_end(disk):
    clock, observer = FakeClock(wall=STAMP), FakeObserver()
    time = keeper(disk, clock, observer=observer)
    time.note(1, STAMP, 0)
    for error_ms in (CLOCK_ERROR_MS_MAX, -5000, -5000, 0):
        clock.wall = STAMP + clock.now + error_ms
        time.turn(clock.now, FakeStore())
        clock.now += WATCH_INTERVAL_MS
    assert observer.events == [
        ("clock_error", {"error_ms": -5000}),
        ("clock_corrected", {"error_ms": 0}),
    ]


def test_a_step_is_logged_once_unless_it_is_old_and_ends_the_warning(disk):
    clock, observer = FakeClock(now=0, wall=STAMP - HOUR_MS), FakeObserver()
    time = keeper(disk, clock, observer=observer)
    time.note(1, STAMP, 0)
    stepped = FakeStore(STAMP, -HOUR_MS, STAMP)
    for store in (FakeStore(STAMP, 7, STAMP - HOUR_MS), stepped, stepped):
        time.turn(clock.now, store)
        clock.advance(WATCH_INTERVAL_MS)
    assert observer.events == [
        ("clock_error", {"error_ms": -HOUR_MS - 7}),
        ("clock_stepped", {"by_ms": -HOUR_MS - 7, "offset_ms": -HOUR_MS}),
        ("clock_corrected", {"error_ms": 0}),
    ]


def test_a_guess_after_a_reboot_is_still_a_guess_after_a_restart(disk):
    save_anchor(disk, ClockAnchor(STAMP, 0, STAMP, "an earlier boot"))
    clock = FakeClock(now=0, wall=STAMP + HOUR_MS)
    keeper(disk, clock).close()
    again = keeper(disk, clock)
    again.note(1, STAMP + 5000, 0)
    assert again.log_time_ms(0) == STAMP + 5000


def test_a_long_read_earlier_in_the_turn_is_no_clock_error(disk):
    clock, observer = FakeClock(now=0, wall=STAMP), FakeObserver()
    time = keeper(disk, clock, observer=observer)
    time.note(1, STAMP, 0)
    clock.now, clock.wall = 5000, STAMP + 5000
    time.turn(0, FakeStore())
    assert not observer.events


def test_stamps_that_a_long_command_delayed_do_not_set_the_estimate_back(disk):
    time = keeper(disk, FakeClock())
    time.note(1, STAMP, 0)
    time.note_delayed(3, STAMP + 1, 180_000)
    time.note(3, STAMP + 90_000, 180_000)
    time.note(4, STAMP + 90_001, 180_000)
    assert time.log_time_ms(180_000) == STAMP + 180_000
