"""Writes to lists, sorted sets and geo sets leave edits from which every past value is rebuilt."""

from __future__ import annotations

import random
import struct

import pytest

from raftkv.kv.algorithms import persistent_list
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.commands.sorted_set_value import SortedSet
from raftkv.kv.state.history.edits import pack, unpack
from raftkv.kv.store import KvStore
from tests.support.cases import first_short
from tests.support.kv.commands import multi, parsed
from tests.support.kv.driver import apply, check_invariants, reload
from tests.support.kv.edits import check_edits, content, entry_at, whole_versions

KEYS = (b"l", b"other", b"z", b"same")
SIZE = 300


def filled():
    """Return a store with the list e0, e1 ... e99, e0 ..., a short one, and two sorted sets."""
    lines = [
        "RPUSH l " + " ".join(f"e{number % 100}" for number in range(SIZE)),
        "RPUSH other a b",
        "ZADD z " + " ".join(f"{number} m{number}" for number in range(SIZE)),
        "ZADD same 0 a 0 b 0 c 0 d",
    ]
    store = KvStore()
    apply(store, [(int(Opcode.SET_LEVEL), cluster_version.VERSION_4), *map(parsed, lines)])
    return store


# The edits are counted and written to snapshots, so their layout is pinned here.
EDITS = {
    "LPUSH l a b": [[0, 0, 2, []]],
    "RPUSHX l a": [[0, 300, 301, []]],
    "LPOP l": [[0, 0, 0, [b"e0"]]],
    "RPOP l 2": [[0, 298, 298, [b"e98", b"e99"]]],
    "BRPOP none l 0": [[0, 299, 299, [b"e99"]]],
    "BLMPOP 0 2 none l LEFT COUNT 2": [[0, 0, 0, [b"e0", b"e1"]]],
    "BRPOPLPUSH l other 0": [[0, 299, 299, [b"e99"]], [0, 0, 1, []]],
    "LMOVE l l LEFT RIGHT": [[0, 299, 300, [], 0, 0, [b"e0"]]],
    "RPOPLPUSH l l": [[0, 0, 1, [], 299, 299, [b"e99"]]],
    "LSET l -2 longer": [[0, 298, 299, [b"e98"]]],
    "LINSERT l AFTER e7 a": [[0, 8, 9, []]],
    "LREM l 0 e5": [[1, b"e5", [5, 105, 205]]],
    "LREM l -2 e5": [[1, b"e5", [105, 205]]],
    "LTRIM l 1 -3": [[0, 0, 0, [b"e0"], 298, 298, [b"e98", b"e99"]]],
    "ZADD z 1 new 5 m1 2 m2 3 new 6 m1": [[[b"new"], [[1.0, b"m1"]]]],
    "ZINCRBY z inf m3": [[[], [[3.0, b"m3"]]]],
    "GEOADD z 13.4 52.5 m1 2.3 48.9 paris": [[[b"paris"], [[1.0, b"m1"]]]],
    "ZREM z m2 none m1 m2": [[[], [[2.0, b"m2"], [1.0, b"m1"]]]],
    "ZPOPMAX z 2": [[[], [[298.0, b"m298"], [299.0, b"m299"]]]],
    "BZPOPMIN none z 0": [[[], [[0.0, b"m0"]]]],
    "BZMPOP 0 1 z MIN COUNT 1": [[[], [[0.0, b"m0"]]]],
    "ZREMRANGEBYSCORE z (4 5": [[[], [[5.0, b"m5"]]]],
    "ZREMRANGEBYRANK z -1 -1": [[[], [[299.0, b"m299"]]]],
    "ZREMRANGEBYLEX same (a [b": [[[], [[0.0, b"b"]]]],
}


@pytest.mark.parametrize("line", EDITS)
def test_a_write_leaves_its_inverse_edit(line):
    store = filled()
    revision = store.revision
    check_edits(store, [parsed(line)], KEYS)
    changes = store.history.changes_after(revision, 10)
    recorded = [bytes(edit) for change in changes for edit in change[3][0].packed()]
    assert recorded == list(map(pack, EDITS[line]))


@pytest.mark.parametrize(
    "line",
    [
        "LPOP l 200",
        "LMPOP 1 l RIGHT COUNT 200",
        "LTRIM l 0 9",
        "ZPOPMIN z 200",
        "ZREMRANGEBYRANK z 1 -1",
    ],
)
def test_removing_most_of_a_value_keeps_it_whole(line):
    store = filled()
    revision = store.revision
    check_edits(store, [parsed(line)], KEYS)
    assert len(whole_versions(store, revision)) == 1


def test_a_restored_negative_zero_comes_back():
    value = SortedSet.empty().extended([b"a", -0.0, b"b", 1.0])
    rest, gone = value.without_ranks(0, 1)
    score = rest.reverted(unpack(pack(((), gone)))).get(b"a")
    assert struct.pack(">d", score) == struct.pack(">d", -0.0)


def random_line(chooser):
    def some(template):
        count = chooser.choice([1, 1, 3, 30])
        return " ".join(template.format(number(), number()) for _ in range(count))

    def number():
        return chooser.randrange(chooser.choice([4, SIZE]))

    choice = chooser.choice
    side, count = choice(["LEFT", "RIGHT"]), choice([1, 2, 20])
    return choice(
        [
            f"{choice('LR')}PUSH l {some('e{}')}",
            f"LMPOP 1 l {side} COUNT {count}",
            f"LMOVE {choice(['l', 'other'])} {choice(['l', 'other'])} {side} LEFT",
            f"LSET l {number()} e{number()}",
            f"LINSERT l BEFORE e{number()} e{number()}",
            f"LREM l {choice([0, count, -count])} e{number()}",
            f"LTRIM l {choice([0, count])} {choice([-1, -count])}",
            f"ZADD z {choice(['', '', 'NX', 'XX', 'GT CH'])} {some('{} m{}')}",
            f"ZINCRBY z 0.1 m{number()}",
            f"ZREM z {some('m{}')}",
            f"ZMPOP 1 z {choice(['MIN', 'MAX'])} COUNT {count}",
            f"ZREMRANGEBYSCORE z {(low := number())} {low + count}",
        ]
    )


@pytest.mark.parametrize("seed", first_short(range(12)))
def test_every_past_value_is_rebuilt_also_from_a_snapshot(seed, monkeypatch):
    monkeypatch.setattr(persistent_list, "LEAF_MAX", 8)
    monkeypatch.setattr(persistent_list, "FAN_MAX", 8)
    chooser = random.Random(seed)
    store = filled()
    first = store.revision
    states = {first: [content(store.find(key)) for key in KEYS]}
    for _ in range(30):
        commands = [parsed(random_line(chooser)) for _ in range(chooser.choice([1, 4]))]
        apply(store, commands if len(commands) == 1 else [multi(*commands)])
        states[store.revision] = [content(store.find(key)) for key in KEYS]
    check_invariants(store)
    assert not store.alarms
    assert not [change for change in whole_versions(store, first) if change[2] in (b"l", b"z")]
    restored = reload(store)
    for revision, state in states.items():
        source = restored if revision % 2 else store
        assert [content(entry_at(source, key, revision)) for key in KEYS] == state
