"""Immutable maps: contents, order, sharing and cost, against plain dicts."""

from __future__ import annotations

import random
from zlib import crc32

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.kv.algorithms import persistent_map


def build(entries: dict[bytes, int]) -> persistent_map.Node:
    return persistent_map.updated({}, entries)


def check(node: persistent_map.Node, expected: dict[bytes, int], shift: int = 28) -> None:
    """Check contents, sizes and that a part is a dict exactly when it is small."""
    assert dict(persistent_map.items(node)) == expected
    assert persistent_map.size_of(node) == len(expected)
    assert persistent_map.keys(node) == [key for key, _ in persistent_map.items(node)]
    _check_shape(node, shift)


def _check_shape(node: persistent_map.Node, shift: int) -> None:
    if isinstance(node, persistent_map.Branch):
        assert node.size == sum(map(persistent_map.size_of, node.children))
        assert node.size > persistent_map.LEAF_MAX
        for number, child in enumerate(node.children):
            assert all(crc32(key) >> shift & 15 == number for key, _ in persistent_map.items(child))
            _check_shape(child, shift - 4)
    else:
        assert len(node) <= persistent_map.LEAF_MAX or shift < 0


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_persistent_map_behaves_like_a_dict(seed: int) -> None:
    chooser = random.Random(seed)
    model: dict[bytes, int] = {}
    node: persistent_map.Node = {}
    for step in range(300):
        names = [b"%d" % chooser.randrange(3000) for _ in range(chooser.choice([1, 1, 3, 60]))]
        before, held = node, dict(model)
        if chooser.random() < (0.7 if step < 200 else 0.3):
            entries = {name: chooser.randrange(100) for name in names}
            node = persistent_map.updated(node, entries)
            model.update(entries)
        else:
            present = {name for name in names if name in model}
            node = persistent_map.without(node, present)
            for name in present:
                del model[name]
        check(node, model)
        check(before, held)
        for name in names:
            assert persistent_map.leaf_of(node, name).get(name) == model.get(name)


@pytest.mark.parametrize("leaf_max", [2, 20])
def test_single_entry_update_matches_bulk_update(leaf_max, monkeypatch):
    monkeypatch.setattr(persistent_map, "LEAF_MAX", leaf_max)
    chooser, node = random.Random(leaf_max), {}
    for step in range(400):
        before, held = node, dict(persistent_map.items(node))
        if not held or chooser.random() < (0.7 if step < 200 else 0.3):
            name, value = b"%d" % chooser.randrange(80), chooser.choice([None, step])
            node, replaced = persistent_map.with_entry(before, name, value)
            assert replaced == held.get(name)
            expected = persistent_map.updated(before, {name: value})
        else:
            position = chooser.randrange(len(held))
            name = persistent_map.key_at(before, position)
            assert name == list(held)[position]
            node = persistent_map.without_key(before, name)
            expected = persistent_map.without(before, [name])
        assert persistent_map.keys(node) == persistent_map.keys(expected)
        check(node, dict(persistent_map.items(expected)))
        assert dict(persistent_map.items(before)) == held


def test_a_small_map_keeps_the_order_of_arrival() -> None:
    names = [b"%d" % (n * 7919 % 256) for n in range(256)]
    node: persistent_map.Node = {}
    for name in names:
        node = persistent_map.updated(node, {name: 0})
    assert persistent_map.keys(node) == names


@pytest.mark.slow
def test_the_order_survives_being_written_out_and_read() -> None:
    chooser = random.Random(1)
    node: persistent_map.Node = {}
    for _ in range(2000):
        name = b"%d" % chooser.randrange(700)
        if persistent_map.leaf_of(node, name).get(name) is not None and chooser.random() < 0.5:
            node = persistent_map.without(node, [name])
        else:
            node = persistent_map.updated(node, {name: 1})
        again: persistent_map.Node = {}
        for first in range(0, persistent_map.size_of(node), 50):
            again = persistent_map.grown(
                again, dict.fromkeys(persistent_map.keys(node)[first : first + 50], 1)
            )
        assert persistent_map.keys(again) == persistent_map.keys(node)
    check(again, dict.fromkeys(persistent_map.keys(node), 1))


def test_map_holds_many_keys_with_colliding_hashes() -> None:
    # All these have one hash: CRC-32 is linear, so two colliding blocks give any number.
    first, second = b"plumless", b"buckeroo"
    assert crc32(first) == crc32(second)
    names = {
        b"".join(second if number >> bit & 1 else first for bit in range(9)): number
        for number in range(512)
    }
    assert len({crc32(name) for name in names}) == 1
    node = build(names)
    assert dict(persistent_map.items(node)) == names
    assert persistent_map.size_of(persistent_map.without(node, list(names)[:300])) == 212
    cursor, page = persistent_map.page(node, 0, 10)
    assert (cursor, len(page)) == (0, 512)
    name = next(iter(names))
    check(persistent_map.with_entry(persistent_map.without_key(node, name), name, 0)[0], names)


def test_update_shares_unchanged_subtrees() -> None:
    node = build({b"%d" % n: n for n in range(20_000)})
    changed = persistent_map.updated(node, {b"5": -1})
    assert isinstance(node, persistent_map.Branch)
    assert isinstance(changed, persistent_map.Branch)
    pairs = zip(node.children, changed.children, strict=True)
    assert sum(one is not other for one, other in pairs) == 1


@pytest.mark.slow
@given(st.data())
def test_paging_returns_every_key_that_is_present_throughout(data: st.DataObject) -> None:
    size = data.draw(st.sampled_from([10, 256, 257, 1000, 5000]))
    node = build({b"%d" % n: n for n in range(size)})
    count = data.draw(st.sampled_from([1, 7, 100, 10_000]))
    chooser = random.Random(size)
    cursor, seen, gone, calls = 0, set(), set(), 0
    while True:
        cursor, page = persistent_map.page(node, cursor, count)
        seen.update(page)
        calls += 1
        if not cursor:
            break
        name = b"%d" % chooser.randrange(size)
        if name not in gone and chooser.random() < 0.3:
            node = persistent_map.without(node, [name])
            gone.add(name)
        node = persistent_map.updated(node, {b"new %d" % calls: 0})
    assert {b"%d" % n for n in range(size)} - gone <= seen
    assert cursor == 0


def test_keys_at_positions() -> None:
    for size in (1, 200, 5000):
        node = build({b"%d" % n: n for n in range(size)})
        ordered = persistent_map.keys(node)
        positions = [0, size - 1, size // 2, 0]
        assert persistent_map.keys_at(node, positions) == [
            ordered[position] for position in positions
        ]
