"""Commands on many elements change each tree once, and no result depends on a tree's shape."""

from __future__ import annotations

import pytest

from raftkv.config.schema import Limits
from raftkv.kv.algorithms import persistent_list
from raftkv.kv.apply.registry import PARSERS
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import ErrorReply
from tests.support.kv.driver import apply, check_invariants, reload, store_at

SIZE = 2000
CHANGED = 200


def run(store, *lines):
    """Apply requests as one entry, and return the last result."""
    requests = [line.encode().split() for line in lines]
    results = apply(store, [PARSERS[words[0]](words, Limits()) for words in requests], at_ms=1)
    assert not any(isinstance(result, ErrorReply) for result in results), results
    return results[-1]


def each(template, numbers):
    return " ".join(template.format(number) for number in numbers)


def scattered(template):
    return each(template, range(SIZE, 0, -SIZE // CHANGED))


def add_pending(store, count):
    run(store, *(f"XADD s {number}-1 f v" for number in range(1, count + 1)))
    run(store, "XGROUP CREATE s g 0", "XREADGROUP GROUP g c STREAMS s >")


@pytest.fixture(scope="module")
def filled():
    store = store_at(cluster_version.NEWEST)
    add_pending(store, SIZE)
    run(store, "XGROUP CREATE s unread 0", f"XCLAIM s g few 0 {scattered('{}-1')}")
    run(store, f"ZADD z {each('{0} m{0}', range(1, SIZE + 1))}")
    run(store, f"HSET h {each('f{} v', range(1, SIZE + 1))}")
    run(store, *(f"HEXPIRE h {first} FIELDS 10 {each('f{}', range(first, first + 10))}"
                 for first in range(1, SIZE, 10)))  # fmt: skip
    return store


@pytest.mark.parametrize(
    "line",
    [
        "XREADGROUP GROUP unread c STREAMS k >",
        "XREADGROUP GROUP g c STREAMS k 0",
        f"XAUTOCLAIM k g other 0 0 COUNT {SIZE}",
        "XGROUP DELCONSUMER k g c",
        "XGROUP DELCONSUMER k g few",
        f"XACK k g {scattered('{}-1')}",
        f"XCLAIM k g other 0 {scattered('{}-1')}",
        f"XCLAIM k unread other 0 {scattered('{}-1')} FORCE",
        f"XDEL k {scattered('{}-1')}",
        "XTRIM k MAXLEN 1000",
        f"ZADD k {scattered('{0}.5 n{0}')}",
        f"ZREM k {scattered('m{}')}",
        f"HPERSIST k FIELDS {CHANGED} {scattered('f{}')}",
    ],
    ids=lambda line: line[:32],
)
def test_a_bulk_command_copies_each_part_of_a_tree_once(filled, line, monkeypatch):
    source = {"X": "s", "Z": "z", "H": "h"}[line[0]]
    run(filled, f"COPY {source} k REPLACE")
    revision, copies = filled.revision, []

    def counted(function):
        return lambda *arguments: copies.append(function) or function(*arguments)

    for name in ("_cut", "replaced", "inserted", "removed"):
        monkeypatch.setattr(persistent_list, name, counted(getattr(persistent_list, name)))
    run(filled, line)
    assert filled.revision == revision + 1
    # At most three trees, whose lists are at least half full.
    assert 0 < len(copies) <= 3 * SIZE // (persistent_list.LEAF_MAX // 2)
    check_invariants(filled)


def shrunk_group(level):
    """Return a store with 200 pending entries in two lists; a snapshot puts them into one."""
    store = store_at(level)
    add_pending(store, 300)
    run(store, f"XACK s g {each('{}-1', range(1, 301, 3))}")
    return store


def test_a_claim_that_changes_nothing_makes_no_revision_on_any_node():
    store = shrunk_group(cluster_version.VERSION_4)
    restored, revision = reload(store), store.revision
    for node in (store, restored):
        assert run(node, "XCLAIM s g c 0 2-1 JUSTID") == [b"2-1"]
        assert node.revision == revision
    assert store.state_hash == restored.state_hash


def mixed_scores(level):
    """Return a store with a sorted set whose names are not in order, grown in small steps."""
    store = store_at(level)
    for first in range(0, 900, 20):
        run(store, "ZADD z " + " ".join(f"{n} {n * 7919 % 1009}" for n in range(first, first + 20)))
    return store


def test_a_range_by_name_among_different_scores_is_the_same_on_every_node():
    store = mixed_scores(cluster_version.VERSION_4)
    restored = reload(store)
    for node in (store, restored):
        run(node, *(f"ZLEXCOUNT z [{digit} +" for digit in range(10)), "ZREMRANGEBYLEX z [5 +")
    assert store.state_hash == restored.state_hash


def test_entries_before_version_4_replay_as_in_0_2_0():
    """The results are those of that release."""
    store = shrunk_group(cluster_version.VERSION_4 - 1)
    revision = store.revision
    run(store, "XCLAIM s g c 0 2-1 JUSTID")
    assert store.revision == revision + 1
    store = mixed_scores(cluster_version.VERSION_4 - 1)
    counts = [run(store, f"ZLEXCOUNT z [{digit} +") for digit in range(10)]
    assert counts == [900, 899, 801, 702, 696, 42, 36, 36, 36, 36]
