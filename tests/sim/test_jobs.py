"""A job survives the worker that leaves, behind real gateways and servers in simulated time.

Each scene ends with the checks of `tests.support.sim.jobs.record`.
"""

import random
from collections import Counter

import pytest

from raftkv.resp.gateway_frames import SESSION_TTL_S
from tests.support.sim.disasters.life import Run
from tests.support.sim.faults.scenarios import around
from tests.support.sim.jobs.clients import WAYS_TO_LEAVE, Connection
from tests.support.sim.jobs.story import (
    JOB_GOALS,
    QUEUES,
    cross_reply,
    departing_workers,
    fall_silent,
    outlive_leader,
    scene_of,
)
from tests.support.sim.mix import FIRST_MISHAP_SEED
from tests.support.storage.crashing_disk import PLENTY_BYTES

QUEUE = QUEUES[1]
# Shorter than an election.
PAUSE_MS = 100
LONGER_THAN_A_SESSION_MS = 1000 * (SESSION_TTL_S + 10)


@pytest.fixture
def run():
    return Run(FIRST_MISHAP_SEED)


def push(scene):
    scene.ask(lambda producer: producer.push(QUEUE))
    return scene.record.acknowledged[-1]


def abandon(scene, target, request=None, how="close", outage_ms=PAUSE_MS):
    """Have a worker leave while its pop is logged, but not committed."""
    worker = Connection(scene, target)
    worker.send(QUEUE.database, ("PING",))
    scene.cluster.run(40)
    scene.stop_followers(outage_ms)
    worker.send(QUEUE.database, request) if request else worker.pop(QUEUE)
    scene.cluster.run(20)
    worker.leave(how)
    scene.cluster.run(20)


@pytest.mark.parametrize("how", WAYS_TO_LEAVE)
@pytest.mark.parametrize("via", ["gateway", "leader"])
def test_the_job_of_a_worker_that_leaves_returns(run, via, how):
    with scene_of(run) as scene:
        push(scene)
        abandon(scene, scene.gateways[0] if via == "gateway" else scene.cluster.leader(), how=how)
    assert scene.cluster.noted["job_returned"] == 1


def test_a_job_returns_to_a_full_store(run):
    with scene_of(run) as scene:
        push(scene), push(scene)
        scene.ask(lambda operator: operator.send(0, ("CONFIG", "SET", "maxmemory", 1)))
        scene.cluster.run(100)
        abandon(scene, scene.gateways[0])
    assert scene.cluster.noted["job_returned"] == 1


def test_a_return_that_dies_with_its_leader_is_repeated(run):
    with scene_of(run) as scene:
        cluster, gateway, leader = scene.cluster, scene.gateways[0], scene.cluster.leader()
        worker = Connection(scene, gateway)
        worker.pop(QUEUE)
        cluster.run(60)
        gateway.clock.paused_until_ms = scene.world.now_ms + 100
        worker.leave("reset")
        cluster.run(10)
        push(scene)
        cluster.run(50)
        cluster.network.stall(around(cluster, {leader.name}))
        cluster.run(100)
        leader.crash(power_cut=True)
        cluster.network.heal()
        cluster.run_until(cluster.leader)
        leader.start()
    assert cluster.noted["job_returned"] == 1


def test_a_deposed_leader_has_the_job_of_its_worker_returned_once(run):
    with scene_of(run) as scene:
        outlive_leader(scene)
    assert scene.cluster.noted["job_returned"] == 1


def test_a_follower_returns_the_job_that_reaches_it_too_late(run):
    with scene_of(run) as scene:
        cross_reply(scene)
    assert scene.cluster.noted["job_returned"] == 1


def test_the_next_process_of_a_gateway_returns_the_job(run):
    with scene_of(run) as scene:
        push(scene)
        abandon(scene, scene.gateways[1], outage_ms=1500)
        scene.restart(30)
    assert scene.cluster.noted["job_returned"] == 1


def once(scene, session):
    return "KV", "ONCE", session, 1, 1, "BLPOP", QUEUE.key, 0.1


def ask(scene, *request):
    return scene.ask(lambda client: client.send(QUEUE.database, request))[-1]


def test_a_numbered_pop_keeps_its_job_until_its_owner_returns_it(run):
    with scene_of(run) as scene:
        job, session = push(scene), ask(scene, "KV", "SESSION", "OPEN")
        abandon(scene, scene.cluster.leader(), once(scene, session))
        scene.cluster.run(PAUSE_MS)
        assert ask(scene, *once(scene, session)) == [QUEUE.key, job]
        assert [ask(scene, "KV", "SESSION", "RETURN", session, 1) for _ in range(2)] == [1, 0]
        assert "fenced" in ask(scene, *once(scene, session)).lower()


def test_a_numbered_pop_gets_a_job_that_arrives_while_it_waits(run):
    with scene_of(run) as scene:
        session = ask(scene, "KV", "SESSION", "OPEN")
        worker = Connection(scene, scene.cluster.leader())
        worker.pop(QUEUE, ("KV", "ONCE", session, 1, 1, "BLPOP", QUEUE.key, 1))
        scene.cluster.run(PAUSE_MS)
        job = push(scene)
        scene.cluster.run(PAUSE_MS)
        assert worker.replies[-1] == [QUEUE.key, job]


@pytest.mark.parametrize("silent", ["gateway", "follower"])
def test_a_job_passes_a_silent_worker_which_gets_the_next(run, silent):
    with scene_of(run) as scene:
        fall_silent(scene, scene.gateways[0] if silent == "gateway" else scene.follower(), 2500)


@pytest.mark.slow
def test_workers_that_come_and_go_lose_no_job_under_faults(run):
    assert departing_workers(run).noted["job_returned"] > 5


@pytest.mark.long
def test_workers_meet_every_situation():
    seeds = range(FIRST_MISHAP_SEED, FIRST_MISHAP_SEED + 30)
    noted = sum((departing_workers(Run(seed)).noted for seed in seeds), Counter())
    assert set(JOB_GOALS) <= set(noted)


def session_count(scene):
    return scene.cluster.leader().replica.store.status.session_count


@pytest.mark.long
def test_a_worker_that_has_waited_longer_than_a_session_lives_loses_no_job(run):
    with scene_of(run) as scene:
        worker = Connection(scene, scene.gateways[1])
        worker.pop(QUEUE)
        scene.kill(scene.gateways.pop(0), resets=False)
        scene.cluster.run(LONGER_THAN_A_SESSION_MS)
        pool = scene.gateways[0].resumer.watch.pool
        assert session_count(scene) == len(pool)
        scene.gateways[0].clock.paused_until_ms = scene.world.now_ms + PAUSE_MS
        worker.leave()
        scene.cluster.run(10)
        push(scene)
    assert scene.cluster.noted["job_returned"] == 1
    assert session_count(scene) == len(pool)


def fill_disks(scene):
    dice = random.Random(0)
    for node in scene.cluster.nodes.values():
        node.disk.capacity_bytes = node.disk.used_bytes
    # The filler grows and does not compress, so a snapshot makes no room.
    while isinstance(ask(scene, "APPEND", "filler", dice.randbytes(10_000)), int):
        pass
    leader = scene.cluster.leader()

    def let_lease_time_pause():
        leader.stalled_ms += 6
        scene.world.after(3, let_lease_time_pause)

    let_lease_time_pause()


@pytest.mark.long
@pytest.mark.parametrize("obstacle", ["no leader", "full disks"])
def test_a_return_may_wait_longer_than_a_session_lives(obstacle):
    with scene_of(Run(FIRST_MISHAP_SEED, limits={"disk_reserve_bytes_max": 1 << 18})) as scene:
        cluster, gateway = scene.cluster, scene.gateways[0]
        worker = Connection(scene, gateway)
        worker.pop(QUEUE)
        cluster.run(60)
        gateway.clock.paused_until_ms = scene.world.now_ms + 3000
        worker.leave()
        cluster.run(10)
        push(scene)
        cluster.run(50)
        if obstacle == "no leader":
            scene.stop_followers(LONGER_THAN_A_SESSION_MS)
        else:
            fill_disks(scene)
        cluster.run(LONGER_THAN_A_SESSION_MS - 1000)
        assert gateway.resumer.watch.pool.to_return
        for node in cluster.nodes.values():
            node.disk.capacity_bytes = PLENTY_BYTES
        cluster.run(2000)
    assert cluster.noted["job_returned"] == 1
