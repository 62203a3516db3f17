"""Small lists, sets and sorted sets take little memory, and nothing else shows their form."""

from __future__ import annotations

from collections import Counter

import pytest

from raftkv.kv.algorithms import packed_items
from raftkv.kv.catalog import cluster_version
from raftkv.kv.state.entries import VALUE
from tests.support.cases import first_short
from tests.support.kv.commands import command, parsed
from tests.support.kv.driver import apply, reload, store_at
from tests.support.kv.small_collections import digest

# By cluster version; recorded with 907ad0d9, which packed none of these types.
DIGESTS = {
    5: "18a65fbc890474b4",
    4: "6932ada9816e83bc",
    3: "c279de4d1bf4328a",
    2: "6911f6420bd4723e",
    1: "93c81e7ffb8f85e6",
}


def forms(store):
    """Return the type of each value, and whether it is packed."""
    return [(one[VALUE].type_name, type(one[VALUE].root) is bytes) for _, one, _ in store.entries()]


@pytest.mark.long_except("5", "4")
@pytest.mark.parametrize("version", first_short(DIGESTS))
def test_random_commands_do_what_they_did_before_packing(version):
    seen = Counter()
    assert (
        digest(version, version, 3000, lambda store: seen.update(forms(store))) == DIGESTS[version]
    )
    assert len(seen) == 6


@pytest.mark.slow
@pytest.mark.pure
def test_packing_changes_nothing_at_the_newest_cluster_version(monkeypatch):
    packed, seen = digest(cluster_version.NEWEST, 0, 3000), set()
    monkeypatch.setattr(packed_items, "ITEMS_MAX", 0)
    assert (
        digest(cluster_version.NEWEST, 0, 3000, lambda store: seen.update(forms(store))) == packed
    )
    assert seen == {("list", False), ("set", False), ("zset", False)}


@pytest.mark.parametrize("adding", ["RPUSH k", "SADD k", "ZADD k 1"])
@pytest.mark.parametrize(
    ("count", "length", "is_packed"),
    [(128, 32, True), (129, 3, False), (125, 33, False), (2, 128, True), (2, 129, False)],
)
def test_a_value_is_packed_up_to_the_limits_also_after_loading(adding, count, length, is_packed):
    store = store_at()
    apply(store, [command(*adding.split(), b"%0*d" % (length, one)) for one in range(count)])
    assert forms(store)[0][1] is forms(reload(store))[0][1] is is_packed


def test_changed_and_computed_values_are_packed():
    lines = """
        RPUSH l a b c d a a; LSET l 1 x; LREM l 0 a; LTRIM l 1 -1; LINSERT l AFTER c y; LPOP l;
        SADD s a b c d e; SREM s a b; SPOP s; SUNIONSTORE t s; SORT s ALPHA STORE m;
        ZADD z 1 a 2 b 3 c 4 d; ZINCRBY z 5 a; ZREM z b c; ZPOPMIN z; ZUNIONSTORE y 2 z s
    """
    store = store_at()
    apply(store, [*map(parsed, lines.split(";"))])
    assert [is_packed for _, is_packed in forms(store)] == [True] * 6


def test_a_member_with_the_marker_does_not_match_two_neighbors():
    both = b"a" + packed_items.EMPTY + b"b"
    requests = [
        ("SADD", "s", "a", "b"),
        ("SREM", "s", both),
        ("SADD", "s", both),
        ("SMEMBERS", "s"),
    ]
    assert apply(store_at(), [command(*one) for one in requests]) == [2, 0, 1, [b"a", b"b", both]]


@pytest.mark.parametrize("pushes", [["a b c {}"], ["a b c", "{}"]])
def test_results_share_a_long_element_among_short_ones(pushes):
    lines = [f"RPUSH l {one.format('x' * 129)}" for one in pushes] + ["LINDEX l 3"] * 2
    *_, first, second = apply(store_at(), [*map(parsed, lines)])
    assert len(first) == 129
    assert first is second
