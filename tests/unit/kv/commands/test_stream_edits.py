"""Edits of streams: past values come back whole, with their groups and pending entries."""

from __future__ import annotations

import contextlib
import tracemalloc

import pytest

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.algorithms import persistent_map
from raftkv.kv.apply.registry import PARSERS
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import ErrorReply, Opcode
from raftkv.kv.commands.streams.packing import PACKED_BYTES_MAX
from raftkv.kv.state.history import edits
from tests.support.cases import first_short
from tests.support.differential.draw import Draw
from tests.support.differential.streams import KEYS, newer_stream_request, stream_request
from tests.support.kv.commands import parsed
from tests.support.kv.driver import apply, check_invariants, reload, snapshot_slices, store_at
from tests.support.kv.edits import content, entry_at, whole_versions

SIZE = 600


def run(store, *lines, at_ms=1):
    results = apply(store, list(map(parsed, lines)), at_ms=at_ms)
    assert not any(isinstance(result, ErrorReply) for result in results), results


def ids(numbers):
    return " ".join(f"{number}-0" for number in numbers)


def state(entry):
    """Return an entry's content, and the consumers' lists, which a snapshot does not store."""
    groups = {} if entry is None else entry[0].groups
    owned = {
        (name, consumer): group.deliveries_of(consumer)
        for name, group in groups.items()
        for consumer in group.consumers
    }
    return content(entry), owned


def last_edit(store):
    (change,) = store.history.changes_after(store.revision - 1, 1)
    (packed,) = change[3][0].packed()
    return edits.unpack(packed)


@pytest.mark.long_except("*-0", "*-1")
@pytest.mark.parametrize("seed", first_short(range(6)))
@pytest.mark.parametrize("leaf_max", [1, persistent_map.LEAF_MAX])
@pytest.mark.parametrize("is_newer", first_short([False, True]))
def test_random_commands_can_be_taken_back(is_newer, seed, leaf_max, monkeypatch):
    monkeypatch.setattr(persistent_map, "LEAF_MAX", leaf_max)
    store, draw = store_at(), Draw(seed, lambda _: "stream")
    states = {}
    for step in range(400):
        request = newer_stream_request(draw, 1 + step // 4) if is_newer else stream_request(draw)
        revision = store.revision
        with contextlib.suppress(CommandError):
            apply(store, [PARSERS[request[0]](request, Limits())], at_ms=20 * step)
        assert not request[0].startswith(b"X") or not whole_versions(store, revision), request
        states[store.revision] = [state(store._keyspace.held(key)) for key in KEYS]
    check_invariants(store)
    loaded = reload(store)
    assert snapshot_slices(loaded) == snapshot_slices(store)
    for revision, expected in states.items():
        assert [state(entry_at(loaded, key, revision)) for key in KEYS] == expected, revision


@pytest.fixture(scope="module")
def filled():
    """A stream of several leaves, whose consumers date from before cluster version 4."""
    store = store_at(cluster_version.VERSION_3)
    run(store, f"XADD s 1-0 long {'v' * PACKED_BYTES_MAX}")
    run(store, *(f"XADD s {number}-0 f v" for number in range(2, SIZE + 1)))
    run(store, "XGROUP CREATE s g 0", "XREADGROUP GROUP g c COUNT 300 STREAMS s >")
    run(store, "XREADGROUP GROUP g d COUNT 10 STREAMS s >", "XDEL s 5-0")
    run(store, "XGROUP CREATE s again 0", "XREADGROUP GROUP again c COUNT 9 STREAMS s >")
    run(store, "XGROUP SETID s again 3-0")
    apply(store, [(int(Opcode.COMPACT), store.revision, 10_000, 1 << 26)])
    apply(store, [(int(Opcode.SET_LEVEL), cluster_version.NEWEST)])
    return store


@pytest.mark.parametrize(
    "line",
    [
        "XADD k * f v",
        "XADD k MAXLEN ~ 300 * f v",
        "XTRIM k MINID 280",
        f"XDEL k {ids(range(SIZE, 0, -7))}",
        "XSETID k 900-0 ENTRIESADDED 900 MAXDELETEDID 800-0",
        "XREADGROUP GROUP g new STREAMS k >",
        "XREADGROUP GROUP g c COUNT 5 STREAMS k k > >",
        "XREADGROUP GROUP g c NOACK STREAMS k >",
        "XREADGROUP GROUP g c STREAMS k 0",
        "XREADGROUP GROUP again d COUNT 20 STREAMS k >",
        f"XACK k g {ids(range(200, 306))}",
        f"XCLAIM k g new 0 {ids(range(0, SIZE, 5))} FORCE LASTID 400-0",
        "XAUTOCLAIM k g d 0 0 COUNT 305",
        "XDELEX k DELREF IDS 3 4 5 400",
        "XACKDEL k g DELREF IDS 3 4 5 305",
        "XADD k DELREF MAXLEN 590 * f v",
        "XREADGROUP GROUP again new COUNT 20 CLAIM 0 STREAMS k >",
        "XNACK k g SILENT IDS 3 305 5 400 FORCE",
        "XGROUP CREATE k new $",
        "XGROUP SETID k g 7-0 ENTRIESREAD 7",
        "XGROUP CREATECONSUMER k g new",
        "XGROUP DELCONSUMER k g c",
        "XGROUP DESTROY k g",
    ],
    ids=lambda line: line[:40],
)
def test_a_write_to_a_large_stream_keeps_an_edit(filled, line):
    run(filled, "COPY s k REPLACE")
    revision, before = filled.revision, state(filled._keyspace.held(b"k"))
    run(filled, line, at_ms=1000)
    assert state(filled._keyspace.held(b"k")) != before
    assert not whole_versions(filled, revision)
    assert state(entry_at(filled, b"k", revision)) == before


@pytest.mark.parametrize("line", ["XTRIM k MAXLEN 0", "XADD k MAXLEN 1 * f v"])
def test_removing_most_of_a_stream_keeps_it_whole(filled, line):
    run(filled, "COPY s k REPLACE")
    revision, before = filled.revision, filled._keyspace.held(b"k")
    run(filled, line)
    assert entry_at(filled, b"k", revision)[0] is before[0]


def test_the_edits_are_those_of_the_snapshot_format():
    store = store_at()
    run(store, "XADD s 1-2 f v")
    expected = {
        "XADD s 3-4 g w": [0, [1, 2]],
        "XADD s MAXLEN 2 5-6 h x": [0, [3, 4], 1, [0, 0], [[1, 2, [b"f", b"v"]]]],
        "XDEL s 3-4": [1, [0, 0], [[3, 4, [b"g", b"w"]]]],
        "XSETID s 7-8": [2, [5, 6], 3, [3, 4]],
        "XGROUP CREATE s g 0": [3, b"g"],
        "XREADGROUP GROUP g c STREAMS s >": [4, b"g", [[0, 0], None, [[b"c"]], [[5, 6]], {}]],
        "XACK s g 5-6": [4, b"g", [[5, 6], 3, [], [], {b"c": [[5, 6, 9, 1]]}]],
        "XGROUP DESTROY s g": [4, b"g", [[5, 6], 3, [[b"c", 9, 9]], [], {}]],
    }
    for line, edit in expected.items():
        run(store, line, at_ms=9)
        assert last_edit(store) == edit, line


@pytest.fixture(scope="module")
def crowded():
    """A stream with 6,000 groups, one of them with 6,000 consumers, loaded from a snapshot."""
    store = store_at()
    run(store, "XADD s 1-0 f v", "XADD s 2-0 f v", "XGROUP CREATE s g 0")
    run(store, "XREADGROUP GROUP g c COUNT 1 STREAMS s >")
    for number in range(6000):
        run(store, f"XGROUP CREATECONSUMER s g {number}", f"XGROUP CREATE s {number} 0")
    return reload(store)


@pytest.mark.slow
@pytest.mark.parametrize(
    "line",
    [
        "XACK k g 1-0",
        "XREADGROUP GROUP g 7 STREAMS k >",
        "XREADGROUP GROUP g c STREAMS k 0",
        "XCLAIM k g 7 0 1-0",
        "XAUTOCLAIM k g new 0 0",
        "XGROUP CREATECONSUMER k g new",
        "XGROUP DELCONSUMER k g c",
        "XGROUP CREATE k new $",
        "XGROUP SETID k g 0",
        "XGROUP DESTROY k 7",
    ],
)
def test_a_write_and_its_edit_do_not_copy_all_consumers_or_groups(crowded, line):
    run(crowded, "COPY s k REPLACE")
    revision, before = crowded.revision, state(crowded._keyspace.held(b"k"))
    tracemalloc.start()
    try:
        run(crowded, line, at_ms=1000)
        past = entry_at(crowded, b"k", revision)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 100_000
    assert state(past) == before != state(crowded._keyspace.held(b"k"))
    assert state(crowded._keyspace.held(b"s"))[1] == before[1]


@pytest.mark.slow
def test_a_repeated_claim_among_many_consumers_changes_nothing(crowded):
    run(crowded, "COPY s k REPLACE", "XCLAIM k g 7 0 1-0 JUSTID", at_ms=1000)
    revision = crowded.revision
    run(crowded, "XCLAIM k g 7 0 1-0 JUSTID", at_ms=1000)
    assert crowded.revision == revision
