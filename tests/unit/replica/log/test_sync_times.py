"""The measured durations of the log's syncs."""

from __future__ import annotations

from types import SimpleNamespace

from raftkv.replica.log.durability import SyncTimes


def test_a_sync_runs_until_its_thread_ends_it() -> None:
    now_ms = iter([1000, 1300])
    times = SyncTimes(SimpleNamespace(now_ms=now_ms.__next__))
    times.begin()
    assert times.running_ms(1200) == 200
    times.run(lambda: None)
    assert times.running_ms(1900) == 0
    assert times.finish() == 1300
    assert times.latest_ms == 300


def test_a_finished_sync_is_not_running_even_if_its_worker_skipped_it() -> None:
    times = SyncTimes(SimpleNamespace(now_ms=lambda: 1000))
    times.begin()
    times.finish()
    assert (times.running_ms(9000), times.latest_ms) == (0, 0)
