"""The times of consumers and the lag of groups, before and after the switch to version 4."""

from __future__ import annotations

import pytest

from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.store import KvStore
from tests.support.kv.commands import parsed
from tests.support.kv.driver import (
    apply,
    check_invariants,
    load_snapshot,
    reload,
)
from tests.support.kv.old_formats import released_bytes
from tests.support.repo import GOLDEN

READ = "XREADGROUP GROUP g {} COUNT 1 STREAMS s >"


def run(store, at_ms, *lines):
    return apply(store, [parsed(line) for line in lines], at_ms=at_ms)


def switch(store, version=cluster_version.VERSION_4):
    apply(store, [(int(Opcode.SET_LEVEL), version)])
    return store


def with_group(version=cluster_version.VERSION_4):
    store = switch(KvStore(), version)
    run(store, 1000, "XGROUP CREATE s g 0 MKSTREAM")
    return store


def consumers(store):
    """Return each consumer's idle time and, if it is reported, its inactive time."""
    return {one[1].decode(): one[5::2] for one in store.execute(parsed("XINFO CONSUMERS s g"))}


@pytest.mark.parametrize("line", [READ.format("c"), "XCLAIM s g c 0 1", "XAUTOCLAIM s g c 0 0"])
def test_an_attempt_that_finds_nothing_creates_its_consumer_from_version_4(line):
    old, new = with_group(cluster_version.VERSION_3), with_group()
    assert run(old, 2000, line) == run(new, 2000, line)
    assert (consumers(old), old.revision) == ({}, 1)
    assert (consumers(new), new.revision) == ({"c": [0, -1]}, 2)


def test_idle_counts_from_the_last_attempt_and_inactive_from_the_last_success():
    store = with_group()
    run(store, 2000, "XADD s 1 f v", READ.format("a"))
    run(store, 3000, READ.format("a"), "XCLAIM s g b 0 1")
    run(store, 3500, "XAUTOCLAIM s g b 9000 0")
    run(store, 4000)
    assert consumers(store) == consumers(reload(store)) == {"a": [1000, 2000], "b": [500, 1000]}
    check_invariants(store)


def test_a_polling_consumer_makes_few_revisions():
    store = with_group()
    for at_ms in range(2000, 2200):
        run(store, at_ms, READ.format("c"))
    assert store.revision == 1 + 4


def test_only_reads_outside_the_log_measure_up_to_the_present():
    store = with_group()
    run(store, 2000, "XADD s 1 f v", READ.format("c"), "PEXPIRE s 100")
    store.measure_idle_times_with(lambda: 7000)
    pending = "XPENDING s g IDLE 500 - + 9"
    assert store.execute(parsed(pending)) == [[b"1-0", b"c", 5000, 1]]
    assert consumers(store) == {"c": [5000, 5000]}
    assert run(store, 2001, pending) == [[]]
    store.measure_idle_times_with(lambda: 0)
    assert consumers(store) == {"c": [1, 1]}


@pytest.mark.parametrize(("version", "lags"), [(3, [4, 3]), (4, [2, 1])])
def test_trimmed_entries_are_no_lag_from_version_4(version, lags):
    store = with_group(version)
    run(store, 2000, *(f"XADD s {n} f v" for n in range(1, 6)), READ.format("c"))
    steps = ("XTRIM s MAXLEN 2", READ.format("c"))
    assert [run(store, 2000, line, "XINFO GROUPS s")[1][0][-1] for line in steps] == lags


def across_the_switch(*, restarts):
    store = with_group(cluster_version.VERSION_3)
    run(store, 2000, "XADD s 1 f v", "XADD s 2 f v", READ.format("gone"), READ.format("stays"))
    assert consumers(store) == {"gone": [0], "stays": [0]}
    store = switch(reload(store) if restarts else store)
    run(store, 3000, READ.format("stays"), READ.format("new"))
    return store


@pytest.mark.parametrize("restarts", [False, True])
def test_consumers_of_release_0_2_0_migrate(restarts):
    golden = (GOLDEN / "kv" / "image-4-consumers.bin").read_bytes()
    assert released_bytes(across_the_switch(restarts=restarts)) == golden
    assert consumers(load_snapshot(golden)) == {
        "gone": [1000, 1000],
        "new": [0, -1],
        "stays": [0, 1000],
    }
