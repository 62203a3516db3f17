"""Measures the commands of each client and the accesses to each key, for RAFT TOP.

The first report starts the measurement, and it ends `IDLE_MS` after the last one. Viewers have no
state here, so they cannot disturb each other. In between, every connection has a request hook;
at other times nothing here sees a request.

Requests count when they arrive, on the node of their client, so a forwarded one counts once. The
figures of clients are exact: they are differences of the counters that CLIENT LIST shows. Those of
keys come from `hot_keys`. A report covers the last few intervals of about a second, each of which
keeps a bounded number of rows.

Runs only on the event loop thread.
"""

from __future__ import annotations

import heapq
import random
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple, Protocol

from raftkv.resp.parser import Request
from raftkv.seams import Clock
from raftkv.server.clients.request_hooks import HookOrder
from raftkv.server.clients.select_db import database_chosen_by
from raftkv.server.diagnostics.client_info import ListedConnection
from raftkv.server.diagnostics.hot_keys import KeyCount, KeyCounts, KeyName, KeySampler, hottest
from raftkv.server.push.monitor import Monitored

IDLE_MS: Final = 5000
INTERVAL_MS: Final = 1000
_INTERVALS: Final = 3
# Limit: rows of each kind that an interval keeps, and that a report has.
ROWS_MAX: Final = 1000
# Limit: bytes kept of a connection's name, and of its user's.
NAME_BYTES_MAX: Final = 128
# Limit: waiting requests that each sample searches for a SELECT, which usually is among the first.
_BACKLOG_MAX: Final = 32


class Measured(Monitored, ListedConnection, Protocol):
    """The connection interface that the measurement needs."""


class Source(NamedTuple):
    """What the connections of one application have in common."""

    host: str
    name: bytes
    user: bytes
    gateway: str


@dataclass(slots=True)
class Traffic:
    """The requests and replies of one connection, or of several.

    Attributes:
        connections: Those that were active, whether or not they are still open.
        closed: Those of them that have closed.
    """

    commands: int = 0
    bytes_in: int = 0
    bytes_out: int = 0
    connections: int = 0
    closed: int = 0

    def add(self, other: Traffic) -> None:
        self.commands += other.commands
        self.bytes_in += other.bytes_in
        self.bytes_out += other.bytes_out


@dataclass(slots=True)
class _Interval:
    """The counts of about one second; `clients` has the open connections, by CLIENT ID."""

    span_ms: int = 0
    total: Traffic = field(default_factory=Traffic)
    clients: dict[int, Traffic] = field(default_factory=dict)
    sources: dict[Source, Traffic] = field(default_factory=dict)
    keys: KeyCounts = field(default_factory=dict)
    is_sampled: bool = False


class ActivityReport(NamedTuple):
    """The activity of the last `span_ms`, which is 0 during the first interval.

    Each list has the busiest first.

    Attributes:
        clients: By CLIENT ID; some may have closed since.
        is_sampled: The counts of keys are estimates.
    """

    span_ms: int
    total: Traffic
    clients: list[tuple[int, Traffic]]
    sources: list[tuple[Source, Traffic]]
    keys: list[tuple[KeyName, KeyCount]]
    is_sampled: bool


class _Tap:
    """The request hook of one connection, and its counters at the start of the interval."""

    __slots__ = ("_before", "_client", "_sampler")

    def __init__(self, client: Measured, sampler: KeySampler) -> None:
        self._client = client
        self._sampler = sampler
        usage = client.usage
        self._before = (usage.request_count, usage.bytes_received, usage.bytes_sent)

    def see(self, requests: list[Request]) -> list[Request]:
        sampler = self._sampler
        skip = sampler.skip - len(requests)
        if skip >= 0:
            sampler.skip = skip
            return requests
        database, start = self._next_database(), 0
        for position in sampler.pick(len(requests)):
            database, start = _database_after(requests[start:position], database), position
            sampler.add(database, requests[position])
        return requests

    def _next_database(self) -> int:
        """Return the database of the next request; the client's first SELECT may still wait."""
        settings = self._client.settings
        if settings.selected is not None:
            return settings.selected.database
        return _database_after(
            self._client.pipeline.backlog.requests[:_BACKLOG_MAX], settings.database
        )

    def take(self) -> Traffic | None:
        """Return the traffic since the last call; None if there was none."""
        usage, before = self._client.usage, self._before
        now = (usage.request_count, usage.bytes_received, usage.bytes_sent)
        if now == before:
            return None
        self._before = now
        return Traffic(now[0] - before[0], now[1] - before[1], now[2] - before[2])


def _database_after(requests: list[Request], database: int) -> int:
    for args in requests:
        # The test of the lengths saves a call for nearly every request.
        may_select = len(args) <= 2 and len(args[0]) >= len(b"RESET")
        if may_select and (chosen := database_chosen_by(args)) is not None:
            database = chosen
    return database


class Activity:
    """The measurement of one node; truthy while it runs."""

    def __init__(self, clock: Clock, clients: Callable[[], Sequence[Measured]]) -> None:
        """Start switched off; `clients` returns the open connections."""
        self._clock = clock
        self._clients = clients
        self._sampler: KeySampler | None = None
        self._taps: dict[Measured, _Tap] = {}
        self._current = _Interval()
        self._intervals: deque[_Interval] = deque(maxlen=_INTERVALS)
        self._report: ActivityReport | None = None
        self._started_ms = self._asked_ms = 0

    def __bool__(self) -> bool:
        return self._sampler is not None

    def report(self) -> ActivityReport:
        """Return the recent activity, and keep measuring for another `IDLE_MS`."""
        self._asked_ms = self._clock.now_ms()
        if self._sampler is None:
            self._sampler = KeySampler(random.Random(self._asked_ms))
            self._started_ms = self._asked_ms
            for client in self._clients():
                self.include(client)
        if self._report is None:
            self._report = _summary(self._intervals)
        return self._report

    def include(self, client: Measured) -> None:
        """Start measuring a connection; the measurement must be running."""
        assert self._sampler is not None
        tap = self._taps[client] = _Tap(client, self._sampler)
        client.set_hook(HookOrder.ACTIVITY, tap.see)

    def forget(self, client: Measured) -> None:
        """Count the last requests of a connection that has closed."""
        tap = self._taps.pop(client, None)
        if tap is not None and (traffic := tap.take()) is not None:
            self._count(client, traffic).closed += 1
            sources = self._current.sources
            if len(sources) >= 2 * ROWS_MAX:
                self._current.sources = dict(_busiest(sources))

    def note_call(self, database: int, args: list[bytes]) -> None:
        """Count the keys of a command that a script calls."""
        if self._sampler is not None:
            for _ in self._sampler.pick(1):
                self._sampler.add(database, args)

    def tick(self, now_ms: int) -> None:
        """End the interval if it is over, or the measurement if nobody asks for it."""
        if self._sampler is None:
            return
        if now_ms - self._asked_ms >= IDLE_MS:
            self._stop()
        elif now_ms - self._started_ms >= INTERVAL_MS:
            self._end_interval(self._sampler, now_ms)

    def _stop(self) -> None:
        for client in self._taps:
            client.set_hook(HookOrder.ACTIVITY, None)
        self._sampler = self._report = None
        self._taps, self._current = {}, _Interval()
        self._intervals.clear()

    def _count(self, client: Measured, traffic: Traffic) -> Traffic:
        """Add a connection's traffic to the interval; return the sum of its source."""
        settings, interval = client.settings, self._current
        host = client.client_address.rpartition(":")[0]
        source = Source(
            host, settings.name[:NAME_BYTES_MAX], settings.user[:NAME_BYTES_MAX], settings.gateway
        )
        found = interval.sources.get(source)
        if found is None:
            found = interval.sources[source] = Traffic()
        found.add(traffic)
        found.connections += 1
        interval.total.add(traffic)
        return found

    def _end_interval(self, sampler: KeySampler, now_ms: int) -> None:
        interval = self._current
        for client, tap in self._taps.items():
            if (traffic := tap.take()) is not None:
                interval.clients[client.number] = traffic
                self._count(client, traffic)
        interval.clients = dict(_busiest(interval.clients))
        interval.sources = dict(_busiest(interval.sources))
        interval.keys, interval.is_sampled = sampler.take()
        interval.span_ms, self._started_ms = now_ms - self._started_ms, now_ms
        self._intervals.append(interval)
        self._current, self._report = _Interval(), None


def _busiest[K](rows: dict[K, Traffic]) -> list[tuple[K, Traffic]]:
    return heapq.nlargest(
        ROWS_MAX, rows.items(), key=lambda row: (row[1].commands, row[1].bytes_out)
    )


def _sum[K](parts: Iterable[dict[K, Traffic]]) -> list[tuple[K, Traffic]]:
    """Add up consecutive intervals, and return the busiest rows."""
    totals: dict[K, Traffic] = {}
    for rows in parts:
        for name, traffic in rows.items():
            total = totals.setdefault(name, Traffic())
            total.add(traffic)
            # A connection that stays open is active in several intervals, but closes in one.
            total.connections = max(total.connections, total.closed + traffic.connections)
            total.closed += traffic.closed
    return _busiest(totals)


def _summary(intervals: Sequence[_Interval]) -> ActivityReport:
    total = Traffic()
    for interval in intervals:
        total.add(interval.total)
    is_sampled = any(interval.is_sampled for interval in intervals)
    return ActivityReport(
        sum(interval.span_ms for interval in intervals),
        total,
        _sum(interval.clients for interval in intervals),
        _sum(interval.sources for interval in intervals),
        hottest((interval.keys for interval in intervals), is_sampled=is_sampled)[:ROWS_MAX],
        is_sampled,
    )
