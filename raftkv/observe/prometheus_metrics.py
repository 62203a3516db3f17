"""A node's metrics in the Prometheus text format.

This module exports the metrics that `Status` declares, and converts the plain integers of lower
layers to samples. Nothing is counted here: a scrape reads counters that the layers keep anyway, so
metrics cost nothing between scrapes. It is the only module that imports prometheus_client.

Metrics are named `raftkv_<group>_<name>`. A name that ends in `_total` is a counter; the others are
gauges, except for the histograms. Released names never go away.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import accumulate
from operator import attrgetter
from typing import Any, Final, NamedTuple

from prometheus_client import CollectorRegistry, GCCollector, ProcessCollector
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)
from prometheus_client.exposition import generate_latest
from prometheus_client.registry import Collector

from raftkv.encoding.text import prefix_label
from raftkv.observe.latencies import BOUNDS_MS, Timings
from raftkv.observe.logs import EVENT_LEVELS
from raftkv.types import CacheStatus, IndexStatus, MemberRole, Role, Status
from raftkv.types.status import WARNING_KINDS
from raftkv.types.status_places import METRIC, shown_in

# Histogram name -> help text.
HISTOGRAMS: Final[Mapping[str, str]] = {
    "raftkv_write_seconds": "Histogram: time from proposing a write to its result, observed once "
    "per client in the batch (leader only)",
    "raftkv_read_seconds": "Histogram: time from the start of a linearizable read round to its "
    "result, observed once per waiting client (leader only)",
    "raftkv_commit_seconds": "Histogram: time from proposing a batch until it is committed "
    "(leader only)",
    "raftkv_apply_seconds": "Histogram: time to apply the entries of one turn",
    "raftkv_sync_seconds": "Histogram: duration of one log sync to disk",
    "raftkv_loop_lag_seconds": "Histogram: event loop delay, sampled ten times per second with "
    "millisecond accuracy",
}
CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"


def _declared(owner: type) -> dict[str, tuple[str, Callable[[Any], float]]]:
    """Return the help text and the getter of each metric that the fields of a class declare."""

    def getter(path: str) -> Callable[[Any], float]:
        read, divisor = attrgetter(path), 1000 if path.endswith("_ms") else 1
        return lambda holder: read(holder) / divisor

    shown = shown_in(METRIC, owner)
    return {name: (one.description, getter(one.path)) for name, one in sorted(shown.items())}


# Name -> (help text, getter). Those written here are no field's own value.
STATUS_METRICS: Final[Mapping[str, tuple[str, Callable[[Status], float]]]] = {
    **_declared(Status),
    "raftkv_archive_lag_seconds": (
        "Time since the last moment that `backup follow` reported as archived; +Inf if none",
        lambda status: status.archive_lag_ms / 1000 if status.archive_time_ms else math.inf,
    ),
    "raftkv_backup_age_seconds": (
        "Age of the cluster's newest reported backup; +Inf if none",
        lambda status: status.backup_age_ms / 1000 if status.backup_time_ms else math.inf,
    ),
    "raftkv_file_repairing": (
        "1 while the node replaces a damaged or missing file, and acknowledges nothing",
        lambda status: bool(status.files.repairing),
    ),
    "raftkv_log_time_seconds": (
        "Replicated clock used for key expiry, as Unix time",
        lambda status: (status.log_time_ms + status.wall_offset_ms) / 1000,
    ),
    "raftkv_members": (
        "Number of cluster members",
        lambda status: len(status.configuration.members),
    ),
    "raftkv_voters": ("Number of voting members", lambda status: len(status.configuration.voters)),
    "raftkv_witnesses": (
        "Number of witnesses, which vote but hold no data",
        lambda status: len(status.configuration.witnesses),
    ),
}
_CACHE_METRICS: Final = _declared(CacheStatus)
_SEARCH_METRICS: Final = _declared(IndexStatus)
# The kinds of warnings in the order of the help text; any other follows.
*_KINDS, _LAST_KIND = dict.fromkeys((
    "majority", "disk", "maxmemory", "memory", "peer", "clock", "backup", "archive", "settings",
    "restore", "pin", "voters", "lag", "fitness", "lua", "damage", "slow_disk", "search", "script",
    "budget", "database_limit", "old_copy", "fence", "certificate", "password", *WARNING_KINDS,
))  # fmt: skip

# Name -> (help text, labels). One sample per cache, database, index, peer, role, event or node.
LABELLED_METRICS: Final[Mapping[str, tuple[str, tuple[str, ...]]]] = {
    **{name: (meaning, ("db", "prefix")) for name, (meaning, _) in _CACHE_METRICS.items()},
    **{name: (meaning, ("index",)) for name, (meaning, _) in _SEARCH_METRICS.items()},
    "raftkv_database_bytes": ("The database's part of raftkv_dataset_bytes", ("db",)),
    "raftkv_database_bytes_max": ("The database's memory limit, if it has one", ("db",)),
    "raftkv_disk_missing_bytes": (
        "Disk space that must be freed before the log can start a new segment; "
        "0 when there is enough",
        ("path",),
    ),
    "raftkv_events_total": (
        "Number of log events, by name; errors are listed from the start, others once they occur",
        ("event",),
    ),
    "raftkv_info": ("Always 1; the labels identify the node", ("node", "cluster", "version")),
    "raftkv_member_role": ("1 for this member's role in the cluster, 0 for the others", ("role",)),
    "raftkv_peer_applied_index": (
        "Last index the peer reported as applied (leader only; not for witnesses)",
        ("peer",),
    ),
    "raftkv_peer_connected": ("1 while a link to the peer is up", ("peer",)),
    "raftkv_peer_lag_entries": ("Entries the peer has not acknowledged (leader only)", ("peer",)),
    "raftkv_peer_match_index": ("Last index the peer acknowledged (leader only)", ("peer",)),
    "raftkv_peer_round_trip_seconds": (
        "Round-trip time of the last ping to the peer, including queueing on both sides",
        ("peer",),
    ),
    "raftkv_role": ("1 for this node's current role, 0 for the others", ("role",)),
    "raftkv_warning": (
        f"1 while the node's status has a warning of this kind: {', '.join(_KINDS)} or "
        f"{_LAST_KIND}",
        ("kind",),
    ),
}
# Exported as 0 before they occur; otherwise `increase()` would miss the first one.
_ERROR_EVENTS: Final = {name: 0 for name, level in EVENT_LEVELS.items() if level == logging.ERROR}


class MetricGroup(NamedTuple):
    """The metrics of one layer.

    Attributes:
        name: Inserted between `raftkv_` and each metric's name.
        read: Returns the values; called once per scrape on the event loop thread. A mapping is a
            counter with the label `reason`.
        meanings: Help text by metric name; a metric without one is not exported.
    """

    name: str
    read: Callable[[], Mapping[str, float | Mapping[str, float]]]
    meanings: Mapping[str, str]


class NodeMetrics:
    """All metrics of one node."""

    def __init__(
        self,
        *,
        version: str,
        status: Callable[[], Status],
        events: Callable[[], Mapping[str, int]],
        groups: tuple[MetricGroup, ...] = (),
        timings: Timings | None = None,
        round_trips: Callable[[], Mapping[str, float]] = dict,
    ) -> None:
        """Register the collectors.

        Args:
            version: The package version.
            status: Returns the replica's status.
            events: Returns the count of each event, like `LogObserver.counts`.
            groups: Additional metric groups.
            timings: The latency histograms.
            round_trips: Returns each peer's round-trip time in seconds.
        """
        self._registry = CollectorRegistry(auto_describe=False)
        self._registry.register(_NodeCollector(version, status, events, groups))
        self._registry.register(_TimeCollector(timings or Timings(), round_trips))
        ProcessCollector(registry=self._registry)
        GCCollector(registry=self._registry)

    def text(self) -> bytes:
        """Return the body of one scrape."""
        return generate_latest(self._registry)


class GroupMetrics(Collector):
    """The metrics of a process that is not a node."""

    def __init__(self, group: MetricGroup) -> None:
        self._group = group
        self._registry = CollectorRegistry(auto_describe=False)
        self._registry.register(self)
        ProcessCollector(registry=self._registry)

    def collect(self) -> Iterator[Metric]:
        return _group_families(self._group)

    def text(self) -> bytes:
        """Return the body of one scrape."""
        return generate_latest(self._registry)


class _NodeCollector(Collector):
    """Converts the node's status and counters to samples at scrape time."""

    def __init__(
        self,
        version: str,
        status: Callable[[], Status],
        events: Callable[[], Mapping[str, int]],
        groups: tuple[MetricGroup, ...],
    ) -> None:
        self._version = version
        self._status = status
        self._events = events
        self._groups = groups

    def collect(self) -> Iterator[Metric]:
        """Yield every metric family. Called by the registry."""
        status = self._status()
        for name, (meaning, read) in STATUS_METRICS.items():
            yield GaugeMetricFamily(name, meaning, value=float(read(status)))
        info = _labelled("raftkv_info")
        info.add_metric([status.node_id, status.configuration.cluster_id, self._version], 1.0)
        yield info
        missing = _labelled("raftkv_disk_missing_bytes")
        missing.add_metric([status.data_dir], float(status.disk_missing_bytes))
        yield missing
        member_role = _labelled("raftkv_member_role")
        for kind in MemberRole:
            member_role.add_metric([kind.value], float(kind is status.member_role))
        yield member_role
        role = _labelled("raftkv_role")
        for each in Role:
            role.add_metric([each.value], float(each is status.role))
        yield role
        warning = _labelled("raftkv_warning")
        for subject, text in status.warnings_by_kind.items():
            warning.add_metric([subject], float(bool(text)))
        yield warning
        caches = [rule for rule in status.caches if rule.bytes_max]
        yield from _item_families(
            _CACHE_METRICS, {(str(rule.db), prefix_label(rule.prefix)): rule for rule in caches}
        )
        yield from _database_families(status)
        yield from _item_families(
            _SEARCH_METRICS, {(prefix_label(one.name),): one for one in status.search_indexes}
        )
        yield from _peer_families(status)
        yield self._event_family()
        for group in self._groups:
            yield from _group_families(group)

    def _event_family(self) -> CounterMetricFamily:
        meaning, labels = LABELLED_METRICS["raftkv_events_total"]
        family = CounterMetricFamily("raftkv_events", meaning, labels=labels)
        # Copy the dict: a worker thread may add a new kind of event meanwhile.
        for name, count in sorted((_ERROR_EVENTS | dict(self._events())).items()):
            family.add_metric([name], float(count))
        return family


class _TimeCollector(Collector):
    """Exports the latency histograms and peer round-trip times."""

    def __init__(self, timings: Timings, round_trips: Callable[[], Mapping[str, float]]) -> None:
        self._timings = timings
        self._round_trips = round_trips

    def collect(self) -> Iterator[Metric]:
        bounds = [*(f"{bound / 1000:g}" for bound in BOUNDS_MS), "+Inf"]
        for name, description in HISTOGRAMS.items():
            kind = name.removeprefix("raftkv_").removesuffix("_seconds")
            latencies = getattr(self._timings, kind)
            yield HistogramMetricFamily(
                name,
                description,
                buckets=list(zip(bounds, map(float, accumulate(latencies.counts)), strict=True)),
                sum_value=latencies.sum_s,
            )
        trips = _labelled("raftkv_peer_round_trip_seconds")
        for peer, seconds in sorted(self._round_trips().items()):
            trips.add_metric([peer], seconds)
        yield trips


def _labelled(name: str) -> GaugeMetricFamily:
    meaning, labels = LABELLED_METRICS[name]
    return GaugeMetricFamily(name, meaning, labels=labels)


def _item_families[Labels: Sequence[str], Item](
    metrics: Mapping[str, tuple[str, Callable[[Item], float]]],
    items: Mapping[Labels, Item],
) -> Iterator[Metric]:
    """Yield the metrics of caches or of indexes, which are given by their labels."""
    for name, (meaning, read) in metrics.items():
        kind = CounterMetricFamily if name.endswith("_total") else GaugeMetricFamily
        family = kind(name, meaning, labels=LABELLED_METRICS[name][1])
        for labels, item in items.items():
            family.add_metric(labels, read(item))
        yield family


def _database_families(status: Status) -> Iterator[Metric]:
    used, limit = _labelled("raftkv_database_bytes"), _labelled("raftkv_database_bytes_max")
    for one in status.databases:
        used.add_metric([str(one.db)], one.used_bytes)
        if one.bytes_max:
            limit.add_metric([str(one.db)], one.bytes_max)
    yield used
    yield limit


def _peer_families(status: Status) -> Iterator[Metric]:
    connected = _labelled("raftkv_peer_connected")
    match = _labelled("raftkv_peer_match_index")
    applied = _labelled("raftkv_peer_applied_index")
    lag = _labelled("raftkv_peer_lag_entries")
    for peer in status.peers:
        connected.add_metric([peer.id], float(peer.connected))
        if status.role is Role.LEADER:
            match.add_metric([peer.id], float(peer.match_index))
            lag.add_metric([peer.id], float(max(0, status.last_index - peer.match_index)))
            if peer.applied_index:
                applied.add_metric([peer.id], float(peer.applied_index))
    yield connected
    yield applied
    yield match
    yield lag


def _group_families(group: MetricGroup) -> Iterator[Metric]:
    numbers = group.read()
    for name, meaning in group.meanings.items():
        if name not in numbers:
            continue
        full_name = f"raftkv_{group.name}_{name}"
        value = numbers[name]
        if isinstance(value, Mapping):
            family = CounterMetricFamily(full_name, meaning, labels=["reason"])
            for reason, count in sorted(value.items()):
                family.add_metric([reason], count)
            yield family
        elif name.endswith("_total"):
            yield CounterMetricFamily(full_name, meaning, value=value)
        else:
            yield GaugeMetricFamily(full_name, meaning, value=value)
