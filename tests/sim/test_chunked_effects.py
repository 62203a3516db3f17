"""Scripts whose effects need many chunks, on simulated clusters."""

from __future__ import annotations

import pytest

from raftkv.config.schema import Limits
from raftkv.kv.apply.gateway_sessions import GATEWAY_OWNER, session_field
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.commands.settings import SettingOrigin
from raftkv.kv.state.system.settings import COMMAND_TIMEOUT
from raftkv.seams import NOT_LEADER
from raftkv.types import MemberRole
from tests.support.due_jobs import DELAYED, READY, WAKEUPS, job, promotion
from tests.support.kv.commands import command, multi
from tests.support.sim.cluster import SimCluster
from tests.support.sim.healthy_cluster import call, followers_of, healthy, leader_of, submit

JOBS = [job(number, 1000) for number in range(120)]
PROMOTE = command(*promotion(len(JOBS)))
WAITING, PROMOTED = [len(JOBS), 0, 0], [0, len(JOBS), len(JOBS)]
LIMITS = Limits(append_bytes_max=1024, batch_bytes_max=4096, wal_segment_bytes=256 * 1024)


def send(cluster, *commands):
    return submit(leader_of(cluster).replica.writes.propose, commands)


def ask(cluster, *commands):
    return call(cluster, leader_of(cluster).replica.writes.propose, commands)


def with_backlog(**settings):
    cluster = healthy(limits=LIMITS, **settings)
    cluster.versions.upgrade_all(cluster.nodes.values())
    cluster.run_until(
        lambda: cluster.leader() and leader_of(cluster).replica.store.cluster_version > 8
    )
    ask(cluster, *(command("ZADD", DELAYED, at, one) for at, one in enumerate(JOBS)))
    cluster.run_until(cluster.converged)
    return cluster


def counts(node):
    reads = [command("ZCARD", DELAYED), command("LLEN", READY), command("LLEN", WAKEUPS)]
    return node.replica.store.execute_all(reads)


def check_all_have(cluster, expected):
    cluster.run_until(cluster.converged)
    assert all(counts(node) == expected for node in cluster.data_nodes())


def run_until_midway(cluster):
    batches = leader_of(cluster).replica.writes.batches
    cluster.run_until(lambda: batches.effects is not None and batches.effects.committed > 20)


def slow_down(cluster, delay_ms):
    for node in cluster.nodes.values():
        node.sync_delay_ms = delay_ms


@pytest.mark.long_except("gateway")
@pytest.mark.parametrize("form", ["plain", "multi", "once", "gateway", "forwarded"])
def test_the_effects_are_applied_once_and_as_a_whole(form):
    roles = {"n1": MemberRole.VOTER, "n2": MemberRole.VOTER, "n3": MemberRole.WITNESS}
    cluster = with_backlog(roles=roles)
    own, shared = ask(
        cluster, *((int(Opcode.SESSION_OPEN), 60_000, one) for one in (0, GATEWAY_OWNER))
    )
    commands, expected = {
        "plain": ([PROMOTE], JOBS),
        "multi": (
            [multi(command("INCR", "n"), PROMOTE, command("LLEN", READY))],
            [1, JOBS, len(JOBS)],
        ),
        "once": ([(int(Opcode.ONCE), own, 1, 1, *PROMOTE)], JOBS),
        "gateway": ([(int(Opcode.ONCE), session_field(shared), 1, 1, *PROMOTE)], JOBS),
        "forwarded": ([(int(Opcode.MARK), b"n2 1"), PROMOTE], JOBS),
    }[form]
    seen = []
    cluster.turn_listeners.append(lambda node: seen.append(counts(node)))
    answers = send(cluster, *commands)
    run_until_midway(cluster)
    cluster.run_until(lambda: bool(answers))
    assert answers[0][-1] == expected
    if commands[0][0] == Opcode.ONCE:
        assert ask(cluster, *commands) == [expected]
    check_all_have(cluster, PROMOTED)
    assert all(one in (WAITING, PROMOTED) for one in seen)
    assert not any(node.replica.store._keyspace.system.chunks for node in cluster.nodes.values())


def test_no_write_comes_between_the_script_and_its_effects():
    cluster = with_backlog()
    promoted = send(cluster, PROMOTE)
    run_until_midway(cluster)
    assert ask(cluster, command("ZADD", DELAYED, -1, "early")) == [1]
    assert promoted == [[JOBS]]
    assert ask(cluster, command("ZRANGE", DELAYED, 0, -1)) == [[b"early"]]


def test_no_key_expires_between_the_script_and_its_effects():
    cluster = with_backlog()
    store = leader_of(cluster).replica.store
    ask(cluster, command("SET", "short", 1, "PX", 1))
    revision = store.revision
    send(cluster, PROMOTE)
    run_until_midway(cluster)
    assert store.held(b"short") is not None
    assert (store.find(b"short"), store.revision) == (None, revision)


def test_a_leader_that_is_deposed_between_two_chunks_never_applies_them():
    cluster = with_backlog()
    old = leader_of(cluster)
    answers = send(cluster, PROMOTE)
    run_until_midway(cluster)
    cluster.network.stall([(old.name, node.name) for node in followers_of(cluster)])
    cluster.run_until(lambda: cluster.leader() not in (None, old) and not old.replica.is_leader)
    cluster.network.heal()
    check_all_have(cluster, WAITING)
    assert answers == [NOT_LEADER]
    assert ask(cluster, PROMOTE) == [JOBS]
    check_all_have(cluster, PROMOTED)
    assert not old.replica.store._keyspace.system.chunks


@pytest.mark.slow
def test_a_follower_may_restart_between_two_chunks():
    cluster = with_backlog()
    follower = followers_of(cluster)[0]
    answers = send(cluster, PROMOTE)
    run_until_midway(cluster)
    follower.crash(power_cut=True)
    follower.start()
    cluster.run_until(lambda: bool(answers))
    check_all_have(cluster, PROMOTED)


@pytest.mark.slow
def test_requests_and_leases_outlast_chunks_that_take_longer_than_the_request_timeout():
    cluster = with_backlog()
    slow_down(cluster, 400)
    ask(cluster, command("SET", "slow", 1))
    (lease,) = ask(cluster, (int(Opcode.LEASE_GRANT), 4000, None, 10))
    begun_ms, elections = cluster.world.now_ms, cluster.elections
    promoted = send(cluster, PROMOTE)
    run_until_midway(cluster)
    others = [
        send(cluster, one)
        for one in ((int(Opcode.LEASE_KEEPALIVE), lease), command("EVAL", "return 7", 0))
    ]
    cluster.run_until(lambda: all(others), 60_000)
    assert cluster.world.now_ms - begun_ms > 6000
    assert (promoted, others, cluster.elections) == ([[JOBS]], [[[4000]], [[7]]], elections)
    # A follower pauses the timeouts of the requests that it has forwarded by as much.
    assert all(node.replica.busy_ms > 4000 for node in followers_of(cluster))


@pytest.mark.slow
def test_chunks_that_take_longer_than_a_command_may_are_abandoned():
    cluster = with_backlog()
    ask(cluster, (int(Opcode.CONFIGURE), int(SettingOrigin.RUN_TIME), COMMAND_TIMEOUT, b"1000"))
    slow_down(cluster, 400)
    for _ in range(3):
        failure = ask(cluster, PROMOTE)
        assert failure.definite
        assert "1000 ms to replicate (timing.command_timeout_ms)" in failure.reason
    assert failure.reason in leader_of(cluster).replica.writes.scripts.warning
    assert ask(cluster, command("SET", "k", 1)) == ["OK"]
    check_all_have(cluster, WAITING)
    assert not leader_of(cluster).replica.store._keyspace.system.chunks


@pytest.mark.slow
def test_beside_the_previous_release_the_effects_take_one_entry():
    cluster = SimCluster(2, limits=LIMITS)
    cluster.versions.keep_older(["n3"])
    cluster.start()
    cluster.run_until(lambda: cluster.leader() is not None and cluster.converged())
    ask(cluster, *(command("ZADD", DELAYED, at, one) for at, one in enumerate(JOBS)))
    held = []
    cluster.turn_listeners.append(lambda node: held.append(node.replica.writes.batches.is_held))
    assert ask(cluster, PROMOTE) == [JOBS]
    assert (leader_of(cluster).replica.store.cluster_version, any(held)) == (8, False)
