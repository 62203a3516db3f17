"""The clients' history shows a store that errs, though all nodes err alike."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.store import KvStore
from tests.support.linearizability.checker import check
from tests.support.linearizability.history import History, Outcome
from tests.support.sim.cluster import Violation
from tests.support.sim.healthy_cluster import run_workload
from tests.support.sim.run import run_seed

# Of the log: one entry in so many goes wrong.
EVERY = 23


@pytest.mark.slow
def test_the_workload_records_many_kinds_of_commands_from_many_clients() -> None:
    workload = run_workload(duration_ms=60_000)
    kinds = workload.kinds()
    # Which commands there are to ask is looked at in `test_steps`.
    assert len(kinds) > 70
    assert {"SET", "GET", "HSET", "LMOVE", "SADD", "ZADD", "SETBIT", "EXPIRE", "EXEC"} <= set(kinds)
    assert set(kinds) & {"KEYS", "SCAN", "RANDOMKEY", "DBSIZE", "COUNTKEYSINSLOT"}
    assert workload.count(Outcome.OK) > 300
    history = workload.history()
    assert len({operation.client for operation in history.operations}) > 5


def _loses(commands: list[Command]) -> list[Command]:
    return [(Opcode.GET, b"nothing") if one[0] == Opcode.SET else one for one in commands]


def _run_seeds() -> None:
    # A run loses about one SET, which shows only if it is read before it is overwritten. Each new
    # step changes in which runs it is, so seeds are tried in turn.
    for seed in range(3, 9):
        run_workload(seed, duration_ms=60_000)


def _doubles(commands: list[Command]) -> list[Command]:
    return [one for one in commands for _ in range(2)]


@pytest.mark.slow
@pytest.mark.long_except("_doubles")
@pytest.mark.parametrize("err", [_loses, _doubles])
def test_a_store_that_errs_on_all_nodes_is_noticed(
    err: Callable[[list[Command]], list[Command]], monkeypatch: pytest.MonkeyPatch
) -> None:
    right = KvStore._run

    def wrong(self: KvStore, index: int, commands: list[Command]) -> list[object]:
        results = right(self, index, err(commands) if index % EVERY == 0 else commands)
        if len(results) > len(commands):
            results = results[:: len(results) // len(commands)]
        # The reply of what was lost sounds like that of a SET.
        return ["OK" if one is None and index % EVERY == 0 else one for one in results]

    monkeypatch.setattr(KvStore, "_run", wrong)
    with pytest.raises(Violation) as caught:
        _run_seeds()
    assert caught.value.invariant == "linearizable"


@pytest.mark.slow
def test_a_saved_history_is_judged_alike(tmp_path: Path) -> None:
    path = tmp_path / "history.jsonl"
    report = run_seed(2, duration_ms=6000, history=path)
    result = check(History.load(path))
    assert result.is_ok
    assert len(result.parts) == report.parts_checked
