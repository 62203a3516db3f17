"""Pending entries that pass to the next reader of their group."""

from __future__ import annotations

import pytest

from raftkv.kv.algorithms.numbers import INT64_MAX
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.key_specs import block_position, key_positions
from raftkv.kv.rdb.dump_restore import parse_restore
from raftkv.types import NullArray
from tests.support.kv.commands import LIMITS, parsed
from tests.support.kv.driver import apply, check_invariants, reload, words
from tests.support.kv.streams import START_MS, Jobs, numbers

FIELDS = [b"f", b"v"]


def claim(jobs, options):
    reply = jobs(f"XREADGROUP GROUP g d CLAIM {options} STREAMS s >")
    return [] if isinstance(reply, NullArray) else reply[1]


def test_idle_entries_come_before_new_ones_and_the_longest_idle_first():
    jobs = Jobs()
    jobs("XCLAIM s g c 0 1 IDLE 99", "XCLAIM s g c 0 2 IDLE 100", "XCLAIM s g c 0 3 IDLE 500")
    expected = [[b"3-0", FIELDS, 500, 2], [b"2-0", FIELDS, 100, 2], [b"5-0", FIELDS, 0, 0]]
    assert claim(jobs, "100 COUNT 3 NOACK") == expected
    assert jobs("XPENDING s g - + 9 d") == [[b"2-0", b"d", 0, 3], [b"3-0", b"d", 0, 3]]


def test_deleted_entries_are_passed_over_and_stay_pending():
    jobs = Jobs()
    jobs("XDEL s 1 3")
    assert numbers(claim(jobs, "0 COUNT 2")) == [2, 4]
    assert jobs.pending() == [1, 2, 3, 4]


def test_a_read_of_the_consumers_own_entries_ignores_claim():
    assert Jobs()("XREADGROUP GROUP g c CLAIM 0 STREAMS s 3")[1] == [[b"4-0", FIELDS]]


@pytest.mark.parametrize(
    "line",
    ["XACK s g 2", "XGROUP DELCONSUMER s g c", "XCLAIM s g e 0 4 TIME 1", "XGROUP SETID s g 0"],
)
def test_a_node_that_has_the_index_agrees_with_one_that_builds_it(line):
    jobs, loaded = Jobs(), Jobs()
    claim(jobs, "9 COUNT 1")
    jobs(line)
    loaded.store = reload(jobs.store)
    assert claim(jobs, "0") == claim(loaded, "0") != []
    assert jobs.store.state_hash == loaded.store.state_hash


def test_claim_needs_cluster_version_6_and_moves_no_keys():
    line = "XREADGROUP GROUP claim claim CLAIM 5 BLOCK 7 STREAMS claim b > >"
    assert cluster_version.INTRODUCED_IN[parsed(line)[0]] == cluster_version.VERSION_6
    assert (key_positions(words(line)), block_position(words(line))) == ([9, 10], 7)
    # As in 0.4.0, because ACL DRYRUN may log such a request.
    assert key_positions(words("XREADGROUP GROUP g c CLAIM STREAMS a >")) == [6]


@pytest.mark.parametrize(
    ("mode", "deliveries"),
    [("SILENT", 0), ("FAIL", 1), ("FATAL", INT64_MAX), ("FATAL RETRYCOUNT 7", 7)],
)
def test_a_released_entry_has_no_consumer_and_passes_any_idle_time(mode, deliveries):
    jobs = Jobs()
    assert jobs(f"XNACK s g {mode} IDS 3 2 2 5") == 2
    assert jobs("XPENDING s g") == [4, b"1-0", b"4-0", [[b"c", b"3"]]]
    assert jobs(f"XPENDING s g IDLE {INT64_MAX} - + 9") == [[b"2-0", b"", -1, deliveries]]
    assert numbers(jobs(f"XAUTOCLAIM s g d {INT64_MAX} 0")[1]) == [2]
    assert jobs("XPENDING s g - + 9 d") == [[b"2-0", b"d", 0, min(deliveries + 1, INT64_MAX)]]


def test_a_delivery_count_passes_the_maximum_before_cluster_version_6():
    jobs = Jobs(cluster_version.VERSION_5)
    jobs(f"XCLAIM s g c 0 1 RETRYCOUNT {INT64_MAX}", "XCLAIM s g c 0 1")
    assert jobs("XPENDING s g - + 1")[0][3] == INT64_MAX + 1


@pytest.mark.parametrize("way", ["snapshot", "copy", "dump"])
def test_released_entries_keep_their_order(way):
    jobs = Jobs()
    jobs("XNACK s g FAIL IDS 4 2 6 9 1 FORCE", "XNACK s g FAIL IDS 1 2", "XGROUP DELCONSUMER s g c")
    if way == "snapshot":
        jobs.store = reload(jobs.store)
    elif way == "copy":
        jobs("COPY s t", "RENAME t s")
    else:
        command = parse_restore([b"RESTORE", b"s", b"0", jobs("DUMP s"), b"REPLACE"], LIMITS)
        assert cluster_version.INTRODUCED_IN[command[0]] == cluster_version.VERSION_6
        assert apply(jobs.store, [command]) == ["OK"]
    check_invariants(jobs.store)
    assert jobs("XINFO CONSUMERS s g") == []
    claimed = claim(jobs, "500 COUNT 3")
    assert (numbers(claimed), claimed[0][2:]) == ([6, 1, 2], [START_MS, 0])
