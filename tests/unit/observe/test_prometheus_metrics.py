"""Every number reaches Prometheus under its name, and costs nothing between scrapes."""

from __future__ import annotations

import os

import pytest
from prometheus_client.parser import text_string_to_metric_families

from raftkv.observe.latencies import Timings
from raftkv.observe.prometheus_metrics import (
    LABELLED_METRICS,
    STATUS_METRICS,
    MetricGroup,
    NodeMetrics,
)
from raftkv.transport.statistics import PEER_METRICS
from raftkv.types import Role
from raftkv.types.status import CacheStatus, DatabaseStatus
from tests.support.observe.statuses import LEADER, beside_witness, status

Samples = dict[tuple[str, tuple[tuple[str, str], ...]], float]


def scrape(metrics: NodeMetrics) -> Samples:
    return {
        (sample.name, tuple(sorted(sample.labels.items()))): sample.value
        for family in text_string_to_metric_families(metrics.text().decode())
        for sample in family.samples
    }


def node_metrics(shown=LEADER, events=None, groups=()) -> NodeMetrics:
    return NodeMetrics(
        round_trips=lambda: {"n2": 0.001},
        version="1.2.3",
        status=lambda: shown,
        events=lambda: events or {},
        groups=groups,
    )


def test_status_fields_are_exported_as_metrics() -> None:
    shown = status(
        disk_full=True, log_memory_bytes=4096, log_memory_entries=8, dataset_bytes=700,
        capacity_bytes=7000, node_capacity_bytes=8000,
        dataset_bytes_max=900, leases=6, clock_error_ms=-2500, apply_lag_ms=1500,
    )  # fmt: skip
    samples = scrape(node_metrics(shown))
    expected = {
        "raftkv_admitted": 1,
        "raftkv_applied_index": 90,
        "raftkv_apply_lag_seconds": 1.5,
        "raftkv_apply_lag_entries": 10,
        "raftkv_archive_lag_seconds": float("inf"),
        "raftkv_backup_age_seconds": float("inf"),
        "raftkv_backup_time_seconds": 0,
        "raftkv_clock_error_seconds": -2.5,
        "raftkv_commit_index": 100,
        "raftkv_disk_full": 1,
        "raftkv_file_check_time_seconds": 0,
        "raftkv_file_repair_time_seconds": 0,
        "raftkv_file_repairing": 0,
        "raftkv_first_index": 11,
        "raftkv_dataset_bytes": 700,
        "raftkv_dataset_bytes_max": 900,
        "raftkv_dataset_capacity_bytes": 7000,
        "raftkv_dataset_node_capacity_bytes": 8000,
        "raftkv_dataset_evictable_bytes": 0,
        "raftkv_dataset_full": 0,
        "raftkv_has_leader": 1,
        "raftkv_history_bytes": 4321,
        "raftkv_history_events": 21,
        "raftkv_history_oldest_revision": 60,
        "raftkv_keys": 5,
        "raftkv_last_index": 120,
        "raftkv_leases": 6,
        "raftkv_log_memory_bytes": 4096,
        "raftkv_log_memory_entries": 8,
        "raftkv_log_time_seconds": 1_700_000_000.5,
        "raftkv_members": 3,
        "raftkv_quorum": 2,
        "raftkv_revision": 77,
        "raftkv_snapshot_index": 10,
        "raftkv_term": 4,
        "raftkv_voters": 2,
        "raftkv_witnesses": 0,
    }
    assert expected.keys() == STATUS_METRICS.keys()
    for name, value in expected.items():
        assert samples[name, ()] == value, name


def test_missing_disk_space_is_exported_with_its_path() -> None:
    samples = scrape(node_metrics(status(disk_missing_bytes=7, data_dir="/data")))
    assert samples["raftkv_disk_missing_bytes", (("path", "/data"),)] == 7


def test_event_role_and_peer_metrics_have_labels() -> None:
    samples = scrape(node_metrics(events={"disk_full": 2}))
    assert samples["raftkv_events_total", (("event", "disk_full"),)] == 2
    assert (
        samples["raftkv_info", (("cluster", "c" * 32), ("node", "n1"), ("version", "1.2.3"))] == 1
    )
    assert {
        labels: value for (name, labels), value in samples.items() if name == "raftkv_role"
    } == {(("role", role.value),): float(role is Role.LEADER) for role in Role}
    n2, n3 = (("peer", "n2"),), (("peer", "n3"),)
    assert (samples["raftkv_peer_connected", n2], samples["raftkv_peer_connected", n3]) == (1, 0)
    assert samples["raftkv_peer_match_index", n2] == 118
    assert samples["raftkv_peer_applied_index", n2] == 80
    assert ("raftkv_peer_applied_index", n3) not in samples
    assert samples["raftkv_peer_lag_entries", n2] == 2
    shown = {name for name, _ in samples}
    assert {
        name
        for name in LABELLED_METRICS
        if name.split("_")[1] not in ("cache", "database", "search")
    } <= shown


def test_each_cache_has_its_own_short_labels() -> None:
    prefixes = (b":1:\xff", b"x" * 900 + b"a", b"x" * 900 + b"b")
    numbers = {"used_bytes": 800, "keys": 2, "hits": 3, "misses": 4, "evicted_keys": 5}
    rules = [CacheStatus(db=1, prefix=prefix, bytes_max=900, **numbers) for prefix in prefixes]
    kept = CacheStatus(db=2, prefix=b"", bytes_max=0, **numbers)
    samples = scrape(node_metrics(status(caches=(*rules, kept))))
    first = (("db", "1"), ("prefix", ":1:%FF"))
    assert {name: value for (name, labels), value in samples.items() if labels == first} == {
        "raftkv_cache_bytes": 800, "raftkv_cache_bytes_max": 900, "raftkv_cache_keys": 2,
        "raftkv_cache_hits_total": 3, "raftkv_cache_misses_total": 4,
        "raftkv_cache_evicted_keys_total": 5,
    }  # fmt: skip
    labels = [dict(labels)["prefix"] for name, labels in samples if name == "raftkv_cache_keys"]
    assert list(map(len, labels)) == [6, 111, 111]


def test_each_database_shows_its_size_and_any_limit() -> None:
    databases = DatabaseStatus(db=0, used_bytes=5), DatabaseStatus(db=3, used_bytes=9, bytes_max=10)
    samples = scrape(node_metrics(status(databases=databases)))
    assert {key: value for key, value in samples.items() if "_database_" in key[0]} == {
        ("raftkv_database_bytes", (("db", "0"),)): 5,
        ("raftkv_database_bytes", (("db", "3"),)): 9,
        ("raftkv_database_bytes_max", (("db", "3"),)): 10,
    }
    assert samples["raftkv_warning", (("kind", "database_limit"),)] == 1


def test_a_follower_does_not_guess_what_its_peers_have() -> None:
    samples = scrape(node_metrics(status(role=Role.FOLLOWER, leader_id=None)))
    assert samples["raftkv_has_leader", ()] == 0
    assert samples["raftkv_peer_connected", (("peer", "n2"),)] == 1
    assert ("raftkv_peer_match_index", (("peer", "n2"),)) not in samples


@pytest.mark.parametrize(("leader", "expected"), [("n2", 1), ("n3", 0), ("not listed yet", 1)])
def test_an_elected_witness_does_not_silence_the_alert_for_no_leader(leader, expected) -> None:
    samples = scrape(node_metrics(beside_witness(role=Role.FOLLOWER, leader_id=leader)))
    assert samples["raftkv_has_leader", ()] == expected


def test_groups_are_read_at_each_scrape_and_typed_by_their_names() -> None:
    numbers = {"bytes_sent_total": 1, "links": 2, "without a meaning": 3}
    metrics = node_metrics(groups=(MetricGroup("peer", lambda: numbers, PEER_METRICS),))
    assert scrape(metrics)["raftkv_peer_bytes_sent_total", ()] == 1
    numbers["bytes_sent_total"] = 5
    samples = scrape(metrics)
    assert samples["raftkv_peer_bytes_sent_total", ()] == 5
    assert samples["raftkv_peer_links", ()] == 2
    text = metrics.text().decode()
    assert "# TYPE raftkv_peer_bytes_sent_total counter" in text
    assert "# TYPE raftkv_peer_links gauge" in text
    assert "without a meaning" not in text
    assert "raftkv_peer_queued_bytes" not in text


def test_times_of_writes_are_a_histogram() -> None:
    timings = Timings()
    latencies = timings.write
    latencies.end(latencies.begin(), 3)
    latencies.end(latencies.begin() - 10.0, 1)
    metrics = NodeMetrics(version="1.2.3", status=lambda: LEADER, events=dict, timings=timings)
    samples = scrape(metrics)
    assert samples["raftkv_write_seconds_bucket", (("le", "5"),)] == 3
    assert samples["raftkv_write_seconds_bucket", (("le", "+Inf"),)] == 4
    assert samples["raftkv_write_seconds_count", ()] == 4
    assert 10 <= samples["raftkv_write_seconds_sum", ()] < 15


def test_the_process_is_shown_too() -> None:
    text = node_metrics().text()
    # prometheus-client reads these from /proc, which macOS lacks.
    assert (b"process_resident_memory_bytes" in text) == os.path.exists("/proc/self/stat")
    assert b"python_gc_objects_collected_total" in text


def test_two_nodes_in_one_process_do_not_share_numbers() -> None:
    first, second = node_metrics(status(keys=1)), node_metrics(status(keys=2))
    assert scrape(first)["raftkv_keys", ()] == 1
    assert scrape(second)["raftkv_keys", ()] == 2


def test_errors_are_counted_from_zero() -> None:
    assert scrape(node_metrics())["raftkv_events_total", (("event", "state_differs"),)] == 0


def test_each_kind_of_warning_is_a_documented_label() -> None:
    samples = scrape(node_metrics(status(dataset_bytes=95, dataset_bytes_max=100)))
    kinds = {key[1][0][1]: value for key, value in samples.items() if key[0] == "raftkv_warning"}
    assert kinds == dict.fromkeys(LEADER.warnings_by_kind, 0) | {"maxmemory": 1}
    assert all(kind in LABELLED_METRICS["raftkv_warning"][0] for kind in kinds)


@pytest.mark.parametrize(
    ("error_ms", "text"),
    [(1000, ""), (-1000, ""), (61_000, "61 s ahead of"), (-3600_000, "3,600 s behind")],
)
def test_a_wrong_clock_is_a_warning(error_ms: int, text: str) -> None:
    warning = status(clock_error_ms=error_ms).clock_warning
    assert text in warning
    assert bool(warning) is bool(text)
