"""Immutable sequences: contents, shape and sharing, against plain lists."""

from __future__ import annotations

import random
from bisect import bisect_left
from itertools import accumulate
from typing import Any

import pytest

from raftkv.kv.algorithms import persistent_list
from raftkv.kv.algorithms.persistent_list import FAN_MAX, LEAF_MAX, Branch
from raftkv.kv.old.legacy_persistent_list import updated_in_runs, updated_singly
from tests.support.cases import first_short


def build(elements: list[Any]) -> persistent_list.Node:
    return persistent_list.replaced([], 0, 0, elements)


def check(node: persistent_list.Node, expected: list[Any]) -> None:
    """Check contents, and that parts are counted, not empty, and of equal height."""
    assert [one for leaf in persistent_list.leaves(node) for one in leaf] == expected
    assert persistent_list.size_of(node) == len(expected)
    if isinstance(node, Branch):
        assert len(node.children) > 1
        _check_shape(node)


def _check_shape(node: persistent_list.Node) -> int:
    """Return the height."""
    if not isinstance(node, Branch):
        assert 0 < len(node) <= LEAF_MAX
        return 0
    assert 0 < len(node.children) <= FAN_MAX
    heights = {_check_shape(child) for child in node.children}
    assert len(heights) == 1
    ends = [start + node.shift for start in node.starts] + [node.size]
    assert ends == list(accumulate(map(persistent_list.size_of, node.children)))
    assert node.separators == [persistent_list.element_at(one, 0) for one in node.children[1:]]
    return heights.pop() + 1


@pytest.mark.parametrize("seed", range(6))
def test_persistent_list_behaves_like_a_list(seed: int) -> None:
    chooser = random.Random(seed)
    model: list[int] = []
    node: persistent_list.Node = []
    for step in range(300):
        before, held = node, model.copy()
        first = chooser.randint(0, len(model))
        end = min(len(model), first + chooser.choice([0, 0, 1, 3, 300, 5000]))
        if step > 200 and chooser.random() < 0.3:
            first, end = chooser.choice([(0, len(model) // 2), (len(model) // 2, len(model))])
        count = chooser.choice([0, 1, 1, 2, 40, 900] + [20_000] * (step == 5))
        elements = [chooser.randrange(1000) for _ in range(count)]
        node = persistent_list.replaced(node, first, end, elements)
        model[first:end] = elements
        check(node, model)
        check(before, held)
        for _ in range(min(5, len(model))):
            position = chooser.randrange(len(model))
            assert persistent_list.element_at(node, position) == model[position]
        first, end = sorted(chooser.choices(range(len(model) + 1), k=2))
        if first < end:
            assert persistent_list.part(node, first, end) == model[first:end]


@pytest.mark.slow
def test_growing_at_the_ends_keeps_the_parts_full() -> None:
    for place in ("left", "right"):
        node: persistent_list.Node = []
        for number in range(20_000):
            position = 0 if place == "left" else number
            node = persistent_list.replaced(node, position, position, [number])
        parts = sum(1 for _ in persistent_list.leaves(node))
        assert parts <= 20_000 / LEAF_MAX * 2.5
        for _ in range(19_990):
            position = 0 if place == "right" else persistent_list.size_of(node) - 1
            node = persistent_list.replaced(node, position, position + 1, [])
        assert persistent_list.size_of(node) == 10
        assert not isinstance(node, Branch)


def test_update_shares_unchanged_leaves() -> None:
    node = build(list(range(50_000)))
    changed = persistent_list.replaced(node, 25_000, 25_001, [-1])
    old = {id(leaf) for leaf in persistent_list.leaves(node)}
    assert sum(id(leaf) not in old for leaf in persistent_list.leaves(changed)) <= 2


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_an_ascending_sequence_stays_so(seed: int) -> None:
    chooser = random.Random(seed)
    model: list[tuple[int, bytes]] = []
    node: persistent_list.Node = []
    for step in range(60):
        gone = chooser.sample(model, min(len(model), chooser.choice([0, 1, 1, 5, 200])))
        count = chooser.choice([0, 1, 1, 4, 300] + [3000] * (step == 3))
        drawn = {(chooser.randrange(500), b"%d" % chooser.randrange(10**6)) for _ in range(count)}
        added = sorted(drawn - set(model))
        node = persistent_list.updated(node, gone, added)
        model = sorted((set(model) - set(gone)) | set(added))
        check(node, model)
        for _ in range(5):
            bound = (chooser.randrange(-1, 501),)
            assert persistent_list.rank_of(node, bound) == bisect_left(model, bound)
        names = build([(0, name) for _, name in sorted(model, key=lambda one: one[1])])
        wanted = b"%d" % chooser.randrange(10**6)
        rank = persistent_list.rank_of(names, wanted, key=lambda one: one[1])
        assert rank == bisect_left(sorted(name for _, name in model), wanted)


@pytest.mark.parametrize("update", [persistent_list.updated, updated_in_runs, updated_singly])
def test_updates_of_a_tall_tree(
    update: persistent_list.Update, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(persistent_list, "LEAF_MAX", 8)
    monkeypatch.setattr(persistent_list, "FAN_MAX", 8)
    chooser = random.Random(1)
    model: list[tuple[int, int]] = []
    node: persistent_list.Node = []
    for step in range(40):
        before, held = node, model
        first = chooser.randint(0, len(model))
        gone = model[first : first + chooser.choice([0, 1, 200]) * 2 : chooser.choice([1, 1, 3])]
        taken = {number for number, _ in set(model) - set(gone)}
        drawn = chooser.sample(range(2000), chooser.choice([0, 1, 150]))
        added = [(number, step) for number in drawn if number not in taken]
        node = update(node, gone[::-1], added)
        model = sorted((set(model) - set(gone)) | set(added))
        check(node, model)
        check(before, held)
        wanted = [(number,) for number in chooser.choices(range(-5, 2005), k=100)]
        wanted += [one[:1] for one in model[step : step + 20]]
        found = [(one[:1], one) for one in model if one[:1] in wanted]
        assert list(persistent_list.starting_with(node, wanted).items()) == found


def shape_of(node: persistent_list.Node) -> Any:
    return list(map(shape_of, node.children)) if isinstance(node, Branch) else len(node)


@pytest.fixture
def tall(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(persistent_list, "LEAF_MAX", 8)
    monkeypatch.setattr(persistent_list, "FAN_MAX", 8)


@pytest.mark.usefixtures("tall")
@pytest.mark.parametrize("seed", first_short(range(8)))
def test_the_shortcut_keeps_the_shape_that_old_log_entries_depend_on(seed: int) -> None:
    chooser = random.Random(seed)
    model: list[int] = []
    node: persistent_list.Node = []
    for step in range(400):
        if len(model) < 100:
            model = list(range(-700, 0))
            node = build(model.copy())
        first = chooser.choice([0, len(model) - 1, len(model), chooser.randint(0, len(model))])
        if step % 10:
            end, elements = first + chooser.choice([0, 1, 2]), [step] * chooser.choice([0, 1, 2])
        else:
            # Long removals leave small nodes behind.
            first = chooser.randrange(len(model))
            end, elements = first + chooser.randrange(150), []
        for _ in range(2):
            end = min(end, len(model))
            first = min(first, end)
            rebalanced = persistent_list._replaced(node, first, end, elements)
            node = persistent_list.replaced(node, first, end, elements)
            assert shape_of(node) == shape_of(persistent_list._root_of(rebalanced))
            model[first:end] = elements
            first = min(len(model), first + chooser.randrange(12))
            end, elements = first, [step]
        if step % 10 == 0:
            check(node, model)


@pytest.mark.usefixtures("tall")
@pytest.mark.parametrize("seed", first_short(range(4)))
def test_single_elements_and_runs_of_an_ascending_sequence(seed: int) -> None:
    chooser = random.Random(seed)
    model = [(number, 0) for number in range(0, 600, 4)]
    node = build(model.copy())
    for step in range(250):
        before, held = node, model.copy()
        number = chooser.randrange(-5, 605)
        rank = bisect_left(model, (number,))
        assert persistent_list.first_from(node, (number,)) == [*model, None][rank]
        kind = chooser.randrange(10)
        if kind < 5:
            added = [(number, step + 1, part) for part in range(1 if kind else 12)]
            node = persistent_list.updated(node, [], added[::-1])
            model = sorted(model + added)
        elif kind == 5:
            node = persistent_list.updated(node, model[rank : rank + 12][::-1], [])
            del model[rank : rank + 12]
        elif rank < len(model):
            node = persistent_list.removed(node, chooser.choice([(number,), model[rank]]))
            del model[rank]
        check(node, model)
    check(before, held)
    backward = list(persistent_list.leaves_backward(node))
    assert backward[::-1] == list(persistent_list.leaves(node))
