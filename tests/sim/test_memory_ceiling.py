"""Whole runs under faults, in which a ceiling stays near the data and undoes many commands."""

import random

import pytest

from raftkv.kv.apply import growth
from raftkv.kv.catalog.cluster_version import DATABASE_LIMITS, LIVE_MOVES
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.replica.memory.dataset_limit import DatasetLimit
from tests.support.sim.run import run_seed

pytestmark = [pytest.mark.slow, pytest.mark.pure]

FIRST_SEED = 7_102_000
MORE_SEEDS = [pytest.param(FIRST_SEED + n, marks=pytest.mark.long) for n in range(1, 30)]


@pytest.mark.parametrize("seed", [FIRST_SEED, *MORE_SEEDS])
def test_a_command_that_the_ceiling_undoes_has_no_effect(monkeypatch, seed):
    dice, undone = random.Random(seed), []

    def wanted(_limit, store, _configuration, _now_ms):
        # With so high a capacity, no command is refused for its opcode.
        return (int(Opcode.LIMIT_MEMORY), 1 << 30, store.dataset.used + dice.choice([1, 1, 600]))

    def counted(*arguments):
        undone.append(exceeds_ceiling(*arguments))
        return undone[-1]

    exceeds_ceiling = growth.exceeds_ceiling
    monkeypatch.setattr(growth, "exceeds_ceiling", counted)
    monkeypatch.setattr(DatasetLimit, "_wanted", wanted)
    monkeypatch.setattr(DatasetLimit, "gap_ms", 500)
    run_seed(seed, duration_ms=15_000)
    assert any(undone) or seed != FIRST_SEED


LIMIT_SEED = 10_600_400
MORE_LIMIT_SEEDS = [pytest.param(LIMIT_SEED + n, marks=pytest.mark.long) for n in range(1, 20)]


@pytest.mark.parametrize("seed", [LIMIT_SEED, *MORE_LIMIT_SEEDS])
def test_a_command_that_the_limit_of_a_database_undoes_has_no_effect(monkeypatch, seed):
    dice, errors = random.Random(seed), []

    def wanted(_limit, store, _configuration, _now_ms):
        if store.cluster_version < DATABASE_LIMITS or not store.status.databases:
            return None
        database = dice.choice(store.status.databases)
        limit = dice.choice([0, database.used_bytes + 1, database.used_bytes + 600])
        return (int(Opcode.LIMIT_DATABASE), database.db, limit)

    def counted(*arguments):
        errors.append(refusal(*arguments))
        return errors[-1]

    # The stories that precede the main run need all their writes to succeed.
    for name in ("FIRST_MISHAP_SEED", "FIRST_SEARCH_SEED"):
        monkeypatch.setattr(f"tests.support.sim.run.{name}", seed + 1)
    refusal = growth.refusal
    monkeypatch.setattr(growth, "refusal", counted)
    monkeypatch.setattr(DatasetLimit, "_wanted", wanted)
    monkeypatch.setattr(DatasetLimit, "gap_ms", 500)
    run_seed(seed, duration_ms=15_000)
    assert any(errors) or seed != LIMIT_SEED


FENCE_SEED = 10_800_400
MORE_FENCE_SEEDS = [pytest.param(FENCE_SEED + n, marks=pytest.mark.long) for n in range(1, 20)]


@pytest.mark.parametrize("seed", [FENCE_SEED, *MORE_FENCE_SEEDS])
def test_a_command_that_the_fence_of_a_move_undoes_has_no_effect(monkeypatch, seed):
    dice, errors = random.Random(seed), []

    def wanted(_limit, store, _configuration, _now_ms):
        if store.cluster_version < LIVE_MOVES:
            return None
        number = store._keyspace.system.move.number
        fenced = dice.choice([0, 0, 0, 1, 0xFFFE, 0xFFFF])
        return (int(Opcode.SET_MOVE), number, 1, fenced, b"", b"")

    def counted(*arguments):
        errors.append(refusal(*arguments))
        return errors[-1]

    refusal = growth.refusal
    monkeypatch.setattr(growth, "refusal", counted)
    monkeypatch.setattr(DatasetLimit, "_wanted", wanted)
    monkeypatch.setattr(DatasetLimit, "gap_ms", 200)
    # The stories before the main run expect their writes to succeed.
    for name in ("FIRST_MISHAP_SEED", "FIRST_SEARCH_SEED"):
        monkeypatch.setattr(f"tests.support.sim.run.{name}", seed + 1)
    run_seed(seed, duration_ms=15_000)
    assert any(errors) or seed != FENCE_SEED
