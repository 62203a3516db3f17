"""No kind of write starves another, and each client's writes keep their order."""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.config.schema import Limits
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import Opcode, ScriptKind
from raftkv.replica.writes.proposals import Batches
from raftkv.seams import READ_TIMEOUT
from tests.support.kv.commands import command
from tests.support.replica.fakes import FakeCompletion
from tests.support.sim.cluster import SimCluster, SimCompletion
from tests.support.sim.healthy_cluster import healthy, leader_of

LIMITS = Limits(
    batch_commands_max=4,
    batch_bytes_max=4096,
    append_bytes_max=4096,
    wal_segment_bytes=1 << 20,
    disk_reserve_bytes_max=0,
)
SCRIPT = (int(Opcode.EVAL), int(ScriptKind.TEXT), b"return redis.call('INCR', 'n')", 0)
GUARDED = command("SETRANGE", "r", 0, "x")
SMALL = command("SET", "k", 1)
LARGE = (int(Opcode.SET), b"k", bytes(5000))


@pytest.fixture
def cluster() -> SimCluster:
    cluster = healthy(2, limits=LIMITS)
    cluster.run_until(
        lambda: leader_of(cluster).replica.store.cluster_version == cluster_version.NEWEST
    )
    return cluster


def ask(cluster: SimCluster, *runs: list[Any], repeats: bool = False) -> list[Any]:
    """Propose runs as one client; return the list that receives their outcomes."""
    outcomes: list[Any] = []

    def answer(results: Any, failure: Any) -> None:
        outcomes.append(failure or results)
        if repeats and failure is None:
            ask(cluster, *runs, repeats=True)

    for run in runs:
        completion = SimCompletion(answer)
        completion.asker = outcomes
        leader_of(cluster).replica.writes.propose(run, completion)
    return outcomes


def entries_until_done(cluster: SimCluster, run: list[Any]) -> int:
    store = leader_of(cluster).replica.store
    first, ends = store.applied_index, []
    slot = SimCompletion(lambda _, failure: ends.append(failure or store.applied_index))
    leader_of(cluster).replica.writes.propose(run, slot)
    cluster.run_until(lambda: bool(ends))
    return ends[0] - first


@pytest.mark.parametrize("load", [SCRIPT, GUARDED], ids=["scripts", "guarded"])
def test_a_single_request_does_not_wait_for_twenty_deep_pipelines(cluster, load) -> None:
    for _ in range(20):
        ask(cluster, [load] * 41, repeats=True)
    for single in (SMALL, SCRIPT, GUARDED):
        assert entries_until_done(cluster, [single]) <= 3
    assert entries_until_done(cluster, [LARGE]) <= 12


def test_a_small_write_does_not_wait_for_a_crowd_of_single_scripts(cluster) -> None:
    for _ in range(100):
        ask(cluster, [SCRIPT], repeats=True)
    assert entries_until_done(cluster, [SMALL]) <= 3


def test_a_crowd_of_single_scripts_does_not_starve_a_pipeline(cluster) -> None:
    for _ in range(20):
        ask(cluster, [SCRIPT], repeats=True)
    assert entries_until_done(cluster, [SCRIPT] * 12) <= 30


def test_large_writes_do_not_starve_scripts_or_small_writes(cluster) -> None:
    for _ in range(20):
        ask(cluster, [LARGE], repeats=True)
    for single in (SMALL, SCRIPT, GUARDED):
        assert entries_until_done(cluster, [single]) <= 6


def test_the_runs_of_each_client_keep_their_order(cluster) -> None:
    clients = [ask(cluster, [SCRIPT] * size, [command("INCRBY", "n", 1)]) for size in (1, 9, 30)]
    cluster.run_until(lambda: all(len(outcomes) == 2 for outcomes in clients))
    for scripts, last in clients:
        assert scripts + last == sorted(scripts + last)
        assert len(last) == 1


@pytest.mark.parametrize("scripts", [0, 3, 8, 12, 30])
def test_a_large_write_does_not_overtake_an_earlier_write_of_its_client(cluster, scripts) -> None:
    leader_of(cluster).replica.writes.expect_large()
    outcomes = ask(cluster, [SCRIPT] * scripts + [SMALL], [SMALL] * 4, [LARGE])
    cluster.run_until(lambda: len(outcomes) == 3)
    assert leader_of(cluster).replica.store.execute(command("GET", "k")) == LARGE[2]


def test_a_client_without_a_turn_is_refused_at_the_request_timeout() -> None:
    batches, early, late = Batches(LIMITS, 1000), FakeCompletion(), FakeCompletion()
    batches.add([SCRIPT], early)
    batches.expire(0)
    batches.add([SMALL], late)
    batches.expire(500)
    batches.postpone(400)
    assert not batches.expire(1300)
    assert batches.expire(1400)
    assert (early.answers, late.answers) == ([READ_TIMEOUT], [])
    assert [run[0] for run in batches.queued] == [late]
    assert not batches.needs_dry_run
