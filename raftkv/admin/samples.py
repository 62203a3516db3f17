"""The figures behind the live page's charts: one sample a second, for the last ten minutes.

A sample is the growth of counters that exist anyway, and holds no key, value or name of a client.
A series is the samples of one process. Its times are relative to the start of that process, and
each node places them by its own monotonic clock, so a wrong wall clock shifts no chart.

Invariant: memory is bounded by `SERIES_MAX` series of `SAMPLES_MAX` samples. No I/O and no clock.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping, Sequence
from typing import Annotated, Final, NamedTuple

import msgspec

INTERVAL_S: Final = 1.0
KEPT_S: Final = 600
# Limits: samples per series, and series. Each restart of a node begins a new series.
SAMPLES_MAX: Final = KEPT_S + 1
SERIES_MAX: Final = 256
# How far the clocks of two machines may drift apart between two samples.
_DRIFT_S: Final = 0.001

type _Count = Annotated[int, msgspec.Meta(ge=0, le=2**53)]
# Bucket number, count, ... for the buckets of `observe.latencies` that are not empty.
type _Histogram = Annotated[tuple[_Count, ...], msgspec.Meta(max_length=128)]
# A node's id, and the Unix time in milliseconds at which the process started.
type ProcessId = tuple[Annotated[str, msgspec.Meta(max_length=256)], _Count]


class Reading(NamedTuple):
    """A node's counters and gauges at one moment.

    Attributes:
        commands: Commands since the start.
        writes: Writes per latency bucket since the start; `reads` and `syncs` likewise.
        uncommitted: Entries that a majority does not hold yet; 0 unless the node leads.
        held: Clients with requests that wait for a leader.
        led_term: The term of the leader that the node knows; 0 if it knows none.
    """

    commands: int = 0
    writes: tuple[int, ...] = ()
    reads: tuple[int, ...] = ()
    syncs: tuple[int, ...] = ()
    uncommitted: int = 0
    held: int = 0
    led_term: int = 0


class Sample(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What happened on a node between two readings. Later versions may append fields.

    Attributes:
        from_ms: Time of the first reading, since the start of the series.
        to_ms: Time of the second reading; more than a second later if the node stalled.
        had_leader: The node knew the same leader throughout.
    """

    from_ms: _Count
    to_ms: _Count
    had_leader: bool
    commands: _Count
    uncommitted: _Count
    held: _Count
    writes: _Histogram
    reads: _Histogram
    syncs: _Histogram


class SampleSeries(msgspec.Struct, frozen=True):
    """Consecutive samples of one process, as they are sent to peers and pages.

    Attributes:
        age_ms: Time from the start of the series until it was sent.
    """

    process: ProcessId
    age_ms: _Count
    samples: Annotated[list[Sample], msgspec.Meta(min_length=1, max_length=SAMPLES_MAX)]


def sample_between(before: Reading, now: Reading, from_ms: int, to_ms: int) -> Sample:
    """Return what happened between two readings."""
    return Sample(
        from_ms=from_ms,
        to_ms=to_ms,
        # Each election raises the term, so even one between two readings is seen.
        had_leader=before.led_term == now.led_term != 0,
        commands=_growth(before.commands, now.commands),
        uncommitted=now.uncommitted,
        held=now.held,
        writes=_histogram(before.writes, now.writes),
        reads=_histogram(before.reads, now.reads),
        syncs=_histogram(before.syncs, now.syncs),
    )


def _growth(before: int, now: int) -> int:
    """Return how much a counter grew; it starts again at 0 after CONFIG RESETSTAT."""
    return now - before if now >= before else now


def _histogram(before: Sequence[int], now: Sequence[int]) -> tuple[int, ...]:
    pairs: list[int] = []
    for bucket, (earlier, later) in enumerate(zip(before, now, strict=True)):
        if grown := _growth(earlier, later):
            pairs += (bucket, grown)
    return tuple(pairs)


class _Kept(NamedTuple):
    """One series in memory; `origin_s` is its start by this node's monotonic clock."""

    origin_s: float
    samples: deque[Sample]

    def end_s(self, position: int) -> float:
        return self.origin_s + self.samples[position].to_ms / 1000


class SampleStore:
    """The recent samples of all processes that this node has heard of."""

    def __init__(self) -> None:
        self._kept: dict[ProcessId, _Kept] = {}

    def ends(self) -> dict[ProcessId, int]:
        """Return the `to_ms` of each series' newest sample."""
        return {process: kept.samples[-1].to_ms for process, kept in self._kept.items()}

    def continues(self, series: SampleSeries) -> bool:
        """Whether `series` can be added without leaving a gap."""
        kept = self._kept.get(series.process)
        return series.samples[0].from_ms <= (kept.samples[-1].to_ms if kept is not None else 0)

    def add(self, series: SampleSeries, now_s: float) -> int:
        """Keep the samples that are newer than those of that process so far; return how many."""
        origin_s = now_s - series.age_ms / 1000
        kept = self._kept.get(series.process) or _Kept(origin_s, deque(maxlen=SAMPLES_MAX))
        end_ms = kept.samples[-1].to_ms if kept.samples else -1
        news = [sample for sample in series.samples if sample.to_ms > end_ms]
        kept.samples.extend(news)
        # A delayed frame makes a series seem younger, so the earlier estimate is the better one.
        self._kept[series.process] = _Kept(min(origin_s, kept.origin_s + _DRIFT_S), kept.samples)
        if len(self._kept) > SERIES_MAX:
            del self._kept[min(self._kept, key=lambda process: self._kept[process].end_s(-1))]
        return len(news)

    def expire(self, now_s: float) -> None:
        """Drop the samples that are older than `KEPT_S`."""
        for process, kept in list(self._kept.items()):
            while kept.samples and kept.end_s(0) < now_s - KEPT_S:
                kept.samples.popleft()
            if not kept.samples:
                del self._kept[process]

    def after(self, ends: Mapping[ProcessId, int], now_s: float) -> list[SampleSeries]:
        """Return the samples that a store with the given `ends` lacks."""
        found = []
        for process, kept in self._kept.items():
            end_ms = ends.get(process, -1)
            if samples := [sample for sample in kept.samples if sample.to_ms > end_ms]:
                found.append(SampleSeries(process, round((now_s - kept.origin_s) * 1000), samples))
        return found
