"""Settings that are changed at run time, while leaders with different config files take turns."""

from __future__ import annotations

import random
from dataclasses import replace
from functools import partial

import pytest

from raftkv.config.limits import Limits
from raftkv.kv import store
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.commands.settings import limit_dataset
from raftkv.kv.state.system.settings import MAXMEMORY
from raftkv.types import MemberRole
from tests.support.sim.cluster import SimCluster, SimCompletion
from tests.support.sim.faults.versions import Versions
from tests.support.sim.healthy_cluster import healthy, leader_of, write

ROLES = {"n1": MemberRole.VOTER, "n2": MemberRole.VOTER, "n3": MemberRole.WITNESS}
ROUNDS = 6


def ask(cluster, request):
    answers = []
    request(SimCompletion(lambda results, failure: answers.append(failure or results[0])))
    cluster.run_until(lambda: bool(answers))
    return answers[0]


def settle(cluster):
    """Give a leader the time to propose the values of its file."""
    cluster.run_until(lambda: cluster.leader() is not None)
    cluster.run(1000)
    cluster.run_until(cluster.converged)


def wrong_limits(seed):
    """Set and reset `maxmemory` between crashes; return the limits that were not as expected."""
    dice = random.Random(seed)
    cluster = SimCluster(seed, roles=ROLES) if seed % 2 else SimCluster(seed)
    cluster.versions = Versions(0)
    for number, node in enumerate(cluster.nodes.values(), 1):
        limits = replace(node.config.limits, maxmemory=number * 1_000_000)
        node.config = replace(node.config, limits=limits)
    cluster.start()
    settle(cluster)
    assert leader_of(cluster).replica.store.cluster_version == cluster_version.NEWEST
    wrong = []
    for number in range(ROUNDS):
        leader = leader_of(cluster)
        value = None if number % 3 == 2 else b"%d" % dice.choice([0, 5000, 1 << 40])
        command = (int(Opcode.CONFIGURE), 1, MAXMEMORY, value)
        assert ask(cluster, partial(leader.replica.writes.propose, [command])) == "OK"
        if dice.random() < 0.5:
            ask(cluster, leader.replica.snapshots.take)
        down = [leader] if number % 2 == 0 else [*cluster.nodes.values()]
        for node in down:
            node.crash(power_cut=dice.random() < 0.5)
        cluster.run(1500)
        for node in down:
            node.start()
        settle(cluster)
        expected = leader_of(cluster).config.limits.maxmemory if value is None else int(value)
        found = {node.replica.store.dataset.maxmemory for node in cluster.nodes.values()}
        wrong += found - {expected}
    return wrong


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_a_value_set_at_run_time_holds_until_it_is_reset(seed):
    assert wrong_limits(seed) == []


@pytest.mark.slow
def test_a_leader_whose_file_overrides_a_runtime_setting_is_detected(monkeypatch):
    def ignoring_the_override(keyspace, command):
        keyspace.dataset.set_limit(command[1])
        return limit_dataset(keyspace, command)

    monkeypatch.setitem(store._HANDLERS, int(Opcode.LIMIT_DATASET), ignoring_the_override)
    assert wrong_limits(0)


def test_a_lower_snapshot_limit_takes_effect_at_once():
    cluster = healthy(limits=Limits(wal_segment_bytes=256 * 1024))
    replica = leader_of(cluster).replica
    write(cluster, b"x" * 70_000)
    cluster.run(1000)
    assert replica.status().snapshot_index == 0
    replica.snapshots.limits = Limits(snapshot_log_bytes=65_536, snapshot_log_percent=0)
    cluster.run_until(lambda: replica.status().snapshot_index > 0)
