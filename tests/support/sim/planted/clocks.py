"""Planted bugs in following a correction of the wall clocks."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from raftkv.engine import voter_clocks
from raftkv.engine.voter_clocks import VoterClocks
from raftkv.replica.clock import wall_clocks
from raftkv.replica.clock.batch_clock import BatchClock
from raftkv.replica.clock.time_keeper import TimeKeeper
from raftkv.replica.writes import wall_offset
from raftkv.replica.writes.wall_offset import WallOffsetProposal
from tests.support.sim.mix import FIRST_MISHAP_SEED
from tests.support.sim.planted.registry import mutant, patched

_STEER, _PRESENT_MS, _OFFSETS = BatchClock.steer, BatchClock._present_ms, VoterClocks.wall_offsets


def _bug(name: str, rule: str, owner: Any, **replacements: Any) -> None:
    mutant(name, rule, FIRST_MISHAP_SEED)(lambda: patched(owner, **replacements))


def _seen_as(store: Any, **changes: int) -> Any:
    names = ("log_time_ms", "lease_time_ms", "wall_offset_ms", "applied_index")
    return SimpleNamespace(**{name: getattr(store, name) for name in names} | changes)


def _steer_without_offset(clock: Any, now_ms: int, store: Any) -> None:
    _STEER(clock, now_ms, _seen_as(store, wall_offset_ms=0))


def _begin_without_offset(clock: Any, now_ms: int, store: Any) -> int:
    return _PRESENT_MS(clock, now_ms, _seen_as(store, wall_offset_ms=0))


def _begin_before_the_log(clock: Any, now_ms: int, store: Any) -> int:
    return _PRESENT_MS(clock, now_ms, _seen_as(store, applied_index=1 << 60))


def _offsets_without_delay(clocks: Any, since_ms: int) -> list[tuple[int, int]]:
    return [(least, least) for least, _ in _OFFSETS(clocks, since_ms)]


def _agreed_by_one(errors: Any, _quorum: int) -> int:
    return wall_clocks.agreed_error_ms(errors, 1)


_bug("no clock step", "the cluster's time follows corrected clocks",
     WallOffsetProposal, _wanted=lambda *_: None)  # fmt: skip
_bug("step by one clock", "a step needs a majority of the clocks",
     wall_offset, agreed_error_ms=_agreed_by_one)  # fmt: skip
_bug("step by any majority", "a step needs clocks that agree with each other",
     wall_clocks, agrees=lambda *_: True)  # fmt: skip
_bug("step at once", "the clocks must agree for several seconds", wall_offset, AGREED_MS=0)
_bug("late clock is behind", "the delay of a clock's report is no error of that clock",
     VoterClocks, wall_offsets=_offsets_without_delay)  # fmt: skip
_bug("dead clock counts", "the clock of a silent voter does not count",
     voter_clocks, REPORT_AGE_MS_MAX=1 << 40)  # fmt: skip
_bug("slew without offset", "slewing aims at wall time minus the offset",
     BatchClock, steer=_steer_without_offset)  # fmt: skip
_bug("begin without offset", "a leader without an estimate starts at wall time minus the offset",
     BatchClock, _present_ms=_begin_without_offset)  # fmt: skip
_bug("begin before step", "a leader without an estimate first applies its log",
     BatchClock, _present_ms=_begin_before_the_log)  # fmt: skip
_bug("jump as downtime", "a jump of the wall clock is saved at once",
     TimeKeeper, _has_jumped=lambda *_: False)  # fmt: skip
