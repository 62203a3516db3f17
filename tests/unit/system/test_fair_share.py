"""The rule by which users share a budget."""

from __future__ import annotations

import random

import pytest

from raftkv.system.fair_share import Budget, Holding


def take_all(budget, user):
    while budget.admits(user, 1):
        budget.add(user, 1)
    return budget.held.get(user, 0)


@pytest.mark.parametrize(("limit", "alone"), [(0, 0), (1, 1), (9, 9), (10, 9), (1000, 900)])
def test_a_single_user_takes_nine_tenths(limit, alone):
    assert take_all(Budget("things", limit), "a") == alone


def test_each_later_user_takes_the_same_part_of_the_rest():
    tenths, halves = Budget("things", 1000), Budget("things", 1000, user_max=500)
    assert [take_all(tenths, user) for user in "abc"] == [900, 90, 9]
    assert [take_all(halves, user) for user in "abc"] == [500, 250, 125]


@pytest.mark.parametrize("seed", range(5))
def test_nobody_is_refused_what_a_larger_holder_would_get(seed):
    draw, budget = random.Random(seed), Budget("things", 500)
    for _ in range(1000):
        user, amount = draw.choice("abcd"), draw.randrange(1, 40)
        held = budget.held.get(user, 0)
        if draw.random() < 0.2:
            budget.add(user, -min(amount, held))
        elif budget.allows(user, amount):
            budget.add(user, amount)
        else:
            larger = [other for other, size in budget.held.items() if size >= held]
            assert not any(budget.allows(other, amount) for other in larger)
        assert budget.used == sum(budget.held.values()) <= 500


def test_the_culprit_is_the_largest_holder_whoever_was_refused():
    budget = Budget("things", 1000)
    budget.add("a", 500)
    assert not budget.admits("b", 901)
    assert budget.take_culprit() == []
    assert not budget.admits("b", 480)
    assert (budget.take_culprit(), budget.take_culprit()) == (["a"], [])
    budget.add("a", 350)
    assert (budget.take_culprit(), budget.take_culprit()) == (["a"], ["a"])


def test_a_holding_follows_its_connection_to_another_user():
    budget = Budget("things", 100)
    holding = Holding(budget)
    assert holding.admits(b"a", 80)
    holding.add(80)
    assert not holding.admits(b"b", 11)
    assert budget.held == {b"b": 80}
    holding.add(-80)
    assert (budget.held, budget.used) == ({}, 0)
