"""The meter's verdicts, from a fake clock and fake memory sizes."""

import resource
import sys
from types import SimpleNamespace

import pytest

from raftkv.config.schema import Limits
from raftkv.kv.guard import GUARD
from raftkv.supervision.command_meter import CommandMeter
from tests.support.fakes import FakeClock, FakeObserver

MB = 1_000_000


@pytest.fixture
def process():
    limits = Limits(command_memory_bytes_max=500 * MB)
    config = SimpleNamespace(limits=limits, timing=SimpleNamespace(command_timeout_ms=1000))
    process = SimpleNamespace(clock=FakeClock(0), sizes=(100 * MB, 0, 0))
    process.meter = CommandMeter(
        config, process.clock, FakeObserver(), lambda: process.sizes, (sys.maxsize,) * 3
    )
    GUARD.baseline = None
    with process.meter.installed():
        yield process
        process.meter.release()
    GUARD.end()


def verdict(process, resident_mb, ms=0):
    GUARD.begin()
    process.sizes = (resident_mb * MB, 0, 0)
    process.meter.tick()
    process.clock.advance(ms)
    process.meter.tick()
    return GUARD.end()


def test_each_command_has_its_own_time(process):
    assert [verdict(process, 100, 1000) for _ in range(3)] == [None] * 3
    assert "1000 ms (timing.command_timeout_ms)" in verdict(process, 100, 1001)


def test_a_pipeline_shares_its_memory_and_continues_once_that_is_free(process):
    assert verdict(process, 400) is None
    assert "(limits.command_memory_bytes_max)" in verdict(process, 700)
    GUARD.begin()
    assert GUARD.end(), "a command too short for a tick"
    process.sizes = (400 * MB, 0, 0)
    assert verdict(process, 400) is None


def test_half_of_what_the_cgroup_leaves_may_be_used(process):
    process.meter.bounds = (500 * MB, sys.maxsize, sys.maxsize)
    assert verdict(process, 300) is None
    assert "200000000 bytes" in verdict(process, 301)


def test_a_full_process_still_executes_ordinary_commands(process):
    process.meter.bounds = (90 * MB, sys.maxsize, sys.maxsize)
    assert verdict(process, 110) is None


def test_the_kernel_limit_is_lifted_for_a_rollback(process):
    before, process.sizes = resource.getrlimit(resource.RLIMIT_DATA), (100 * MB, 1 << 40, 0)
    process.meter.tick()
    GUARD.begin()
    process.meter.tick()
    assert resource.getrlimit(resource.RLIMIT_DATA)[0] == (1 << 40) + 750 * MB
    process.clock.advance(2000)
    process.meter.tick()
    assert resource.getrlimit(resource.RLIMIT_DATA) == before


def test_memory_allocated_between_turns_is_not_charged_to_a_command(process):
    assert verdict(process, 400) is None
    process.sizes = (2000 * MB, 0, 0)
    process.meter.tick()
    assert verdict(process, 2100) is None
    assert verdict(process, 2300)
