"""Job queues under faults, with servers and gateways, in a cluster of their own."""

from __future__ import annotations

import logging
import os
import random
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

from tests.support.sim.cluster import SimCluster, SimNode
from tests.support.sim.disasters.life import Mixture, Run, converge, start
from tests.support.sim.disasters.stories import suffer
from tests.support.sim.faults.clocks import ClockNemesis
from tests.support.sim.faults.old_copies import OldCopyNemesis
from tests.support.sim.faults.scenarios import around
from tests.support.sim.gateway import SimGateway
from tests.support.sim.jobs.clients import (
    WAYS_TO_LEAVE,
    Connection,
    NumberedWorker,
    Producer,
    Site,
    Target,
    Worker,
)
from tests.support.sim.jobs.record import Queue, jobs_in
from tests.support.sim.planted.registry import patched
from tests.support.sim.sockets import SimSocket
from tests.support.sim.time_limits import ANSWER_MS, CONVERGE_MS

FAULTS_MS = 5000
# Keys repeat across databases, so that a job which returns to the wrong one is noticed.
QUEUES = [Queue(0, b"list"), Queue(3, b"list"), Queue(3, b"set", is_sorted=True)]
_LONE = Queue(0, b"lone")
_MISHAPS = (
    "gateway_frozen", "gateway_killed", "gateway_restarted", "gateway_links_reset", "outage",
    "memory_full", "returns_cut_off",
)  # fmt: skip
# What a sweep must have met.
JOB_GOALS = (
    *_MISHAPS, *(f"worker_{how}" for how in WAYS_TO_LEAVE), "worker_told_unknown", "job_returned",
    "gateway_passed_over", "follower_passed_over", "numbered_pop_resent", "numbered_pop_returned",
    "pop_outlived_its_leader", "reply_crossed_cancellation",
)  # fmt: skip
_MIXTURES = (Mixture(3), Mixture(3), Mixture(2, 1))
# Workers must be passed over after this silence.
_SILENT_MS = 2000
_SERVED_MS = 400


class Scene(Site):
    """A cluster with two gateways. Only the first is ever killed, and only the second restarted."""

    def __init__(self, cluster: SimCluster, dice: random.Random) -> None:
        super().__init__(cluster, dice)
        self.gateways: list[SimGateway] = []
        self.numbered: list[NumberedWorker] = []
        self.all_gateways: list[SimGateway] = []  # including those that have ended

    def new_gateway(self, deadline_s: float) -> SimGateway:
        gateway = SimGateway(self.servers, deadline_s, self.delay_ms)
        gateway.start()
        self.all_gateways.append(gateway)
        return gateway

    def await_gateways(self) -> None:
        self.cluster.run_until(
            lambda: (
                not any(one.is_restarting or one.resumer.unready_reason for one in self.gateways)
            ),
            CONVERGE_MS,
            invariant="gateways_serve_a_healed_cluster",
        )

    def any_node(self) -> SimNode:
        return self.dice.choice(self.cluster.data_nodes())

    def follower(self) -> SimNode:
        return next(one for one in self.cluster.data_nodes() if one is not self.cluster.leader())

    def kill(self, gateway: SimGateway, *, resets: bool) -> None:
        self.record.orphans |= dict.fromkeys(gateway.resumer.watch.pool.ids(), gateway)
        gateway.end(resets=resets)

    def restart(self, deadline_s: float) -> None:
        def start_next() -> SimGateway:
            self.gateways[1] = self.new_gateway(deadline_s)
            return self.gateways[1]

        if not (self.gateways[1].is_restarting or self.gateways[1].clock.frozen_for_ms):
            self.gateways[1].restart(start_next)

    def stop_followers(self, duration_ms: float) -> None:
        """Keep the leader from committing."""
        for node in self.cluster.nodes.values():
            if node is not self.cluster.leader():
                node.paused_until_ms = self.world.now_ms + duration_ms

    def ask(self, send: Callable[[Connection], object]) -> list[object]:
        """Return the leader's replies to what a function sends."""
        connection = Connection(self, self.cluster.leader())
        send(connection)
        self.cluster.run_until(lambda: not connection.is_waiting, ANSWER_MS)
        connection.leave()
        return connection.replies

    def jobs_of(self, queue: Queue) -> list[bytes]:
        read = ("ZRANGE" if queue.is_sorted else "LRANGE", queue.key, 0, -1)
        *_, jobs = self.ask(lambda connection: connection.send(queue.database, read))
        return jobs_in(b"".join(jobs))

    def _owes_returns(self, node: SimNode) -> bool:
        server = self.servers.servers.get(node.name)
        return server is not None and server.is_alive and server.service.peers.returns.are_owed

    def finish(self) -> None:
        """Let all workers go, and check a cluster whose faults have ended."""
        cluster = self.cluster
        self.is_open = False
        converge(cluster)
        self.await_gateways()
        cluster.run_until(
            lambda: not any(one.is_in_doubt for one in self.numbered),
            CONVERGE_MS,
            invariant="every_number_has_an_outcome",
        )
        for connection in self.connections:
            if not connection.has_left:
                connection.leave()
        pools = [one.resumer.watch.pool for one in self.gateways]
        for is_over, invariant in (
            (lambda: not any(one.resumer.clients for one in self.gateways), "workers_are_let_go"),
            (lambda: all(len(one.ids()) == len(one._free) for one in pools), "returns_complete"),
            (lambda: not any(map(self._owes_returns, cluster.data_nodes())), "returns_complete"),
        ):
            cluster.run_until(is_over, CONVERGE_MS, invariant=invariant)
        cluster.run(200)
        converge(cluster)
        self.record.judge({queue: self.jobs_of(queue) for queue in (*QUEUES, _LONE)})


@contextmanager
def scene_of(run: Run, mixture: Mixture = _MIXTURES[0], deadline_s: float = 30) -> Iterator[Scene]:
    """Start a cluster and its gateways, and judge its jobs at the end."""
    dice = random.Random(f"jobs of seed {run.seed}")
    scene = Scene(run.cluster(mixture.roles, run.mix), dice)
    # Gateways draw their ids and the numbers of their sessions.
    with (
        patched(os, urandom=random.Random(f"gateways of seed {run.seed}").randbytes),
        patched(logging.getLogger("raftkv.gateway"), disabled=not run.verbose),
    ):
        try:
            start(scene.cluster)
            scene.gateways += map(scene.new_gateway, (30, deadline_s))
            scene.await_gateways()
            yield scene
            scene.finish()
        finally:
            for gateway in scene.gateways:
                gateway.end()


def fall_silent(scene: Scene, silent: Target, silence_ms: float) -> None:
    """A job passes the worker of a silent gateway or follower, which gets the next one later."""
    cluster, end_ms = scene.cluster, scene.world.now_ms + 200 + silence_ms
    first, second = Connection(scene, silent), Connection(scene, scene.gateways[1])
    for worker in (first, second):
        worker.pop(_LONE)
        cluster.run(100)
    is_gateway = isinstance(silent, SimGateway)
    (silent.clock if is_gateway else silent).paused_until_ms = end_ms

    def serve(worker: Connection, invariant: str) -> None:
        scene.ask(lambda producer: producer.push(_LONE))
        cluster.run_until(lambda: not worker.is_waiting, _SERVED_MS, invariant=invariant)
        scene.record.require(isinstance(worker.replies[0], list), invariant, worker.replies)

    cluster.run(_SILENT_MS)
    serve(second, "silent_workers_are_passed_over")
    cluster.run(end_ms - scene.world.now_ms)
    serve(first, "workers_are_served_after_a_silence")
    cluster.note("gateway_passed_over" if is_gateway else "follower_passed_over")


def outlive_leader(scene: Scene) -> None:
    """A departed worker's pop commits under the next leader, which is soon replaced as well."""
    cluster, first = scene.cluster, scene.cluster.leader()
    scene.ask(lambda producer: producer.push(_LONE))
    worker = Connection(scene, first)
    scene.stop_followers(2000)
    worker.pop(_LONE)
    cluster.run(1950)
    worker.leave()
    for _ in range(2):
        (cluster.leader() or first).paused_until_ms = scene.world.now_ms + 1200
        cluster.run(1500)
        cluster.run_until(cluster.leader, CONVERGE_MS, invariant="a_healed_cluster_elects")
    cluster.note("pop_outlived_its_leader")


def cross_reply(scene: Scene) -> None:
    """The leader's reply to a forwarded pop crosses the follower's cancellation."""
    cluster, follower = scene.cluster, scene.follower()
    worker = Connection(scene, follower)
    worker.pop(_LONE)
    cluster.run(100)
    cluster.network.stall(around(cluster, {follower.name}))
    scene.ask(lambda producer: producer.push(_LONE))
    worker.leave()
    cluster.run(100)
    cluster.network.heal()
    cluster.run(200)
    cluster.note("reply_crossed_cancellation")


class _Mishaps:
    """What happens to the gateways and the queues, beside the simulator's faults."""

    def __init__(self, scene: Scene) -> None:
        self._scene, self._dice = scene, scene.dice
        self._running = True
        self._next()

    def stop(self) -> None:
        self._running = False

    def _next(self) -> None:
        self._scene.world.after(self._dice.uniform(200, 1500), self._act)

    def _act(self) -> None:
        if self._running:
            name = self._dice.choice(_MISHAPS)
            getattr(self, f"_{name}")()
            self._scene.cluster.note(name)
            self._next()

    def _gateway_frozen(self) -> None:
        scene = self._scene
        end_ms = scene.world.now_ms + self._dice.choice((300, 1500, 4500))
        self._dice.choice(scene.gateways).clock.paused_until_ms = end_ms

    def _gateway_killed(self) -> None:
        scene = self._scene
        scene.kill(scene.gateways[0], resets=self._dice.random() < 0.5)
        scene.gateways[0] = scene.new_gateway(self._dice.choice((0.5, 30)))

    def _gateway_restarted(self) -> None:
        self._scene.restart(self._dice.choice((0.5, 30)))

    def _gateway_links_reset(self) -> None:
        """Reset its connections a few times, so that some answers are lost."""
        gateway = self._dice.choice(self._scene.gateways)

        def reset() -> None:
            for link in gateway.links:
                link.reset()

        for _ in range(3):
            self._scene.world.after(self._dice.uniform(0, 500), reset)

    def _returns_cut_off(self) -> None:
        """Reset connections just as they are to carry a return, which so never arrives."""

        def reset(link: SimSocket, data: bytes) -> None:
            if b"\r\nRETURN\r\n" in data:
                link.reset()

        def watch() -> None:
            for gateway in self._scene.gateways:
                for link in gateway.links:
                    link.on_write = partial(reset, link)

        for delay_ms in range(0, 800, 100):
            self._scene.world.after(delay_ms, watch)

    def _outage(self) -> None:
        self._scene.stop_followers(self._dice.uniform(100, 1500))

    def _memory_full(self) -> None:
        self._limit_memory(1)
        self._scene.world.after(self._dice.uniform(200, 1000), partial(self._limit_memory, 0))

    def _limit_memory(self, limit: int) -> None:
        scene = self._scene
        if (leader := scene.cluster.leader()) and scene.servers.of(leader).is_alive:
            Connection(scene, leader).send(0, ("CONFIG", "SET", "maxmemory", limit))


def departing_workers(run: Run) -> SimCluster:
    """Workers come and go before and during faults, and every job is accounted for."""
    dice = random.Random(f"queues of seed {run.seed}")
    with scene_of(run, dice.choice(_MIXTURES), dice.choice((0.5, 1, 30))) as scene:
        cluster, gateways = scene.cluster, scene.gateways
        if dice.random() < 0.35:
            # The leader resets the links of a gateway during the longer silence.
            silent = [(gateways[0], 2500), (gateways[0], 5000), (scene.follower(), 2500)]
            fall_silent(scene, *dice.choice(silent))
        if random.Random(f"outage of seed {run.seed}").random() < 0.3:
            outlive_leader(scene)
        if len(cluster.data_nodes()) == 3 and random.Random(f"reply of {run.seed}").random() < 0.3:
            cross_reply(scene)
        through_gateway = partial(scene.dice.choice, gateways)
        for choose in (through_gateway, cluster.leader):
            Producer(scene, choose, QUEUES)
        for choose in [through_gateway] * 6 + [cluster.leader] * 2:
            Worker(scene, choose, QUEUES)
        # Forwarded pops excuse the most, so they leave the other queues alone.
        Worker(scene, scene.any_node, QUEUES[:1])
        scene.numbered.append(NumberedWorker(scene, scene.any_node, QUEUES[1:]))
        cluster.run(1000)
        suffer_with_gateways(run, scene, changes_members=dice.random() < 0.3)
    return cluster


def suffer_with_gateways(run: Run, scene: Scene, *, changes_members: bool) -> None:
    """Run under the faults of nodes, clocks and gateways, then end them."""
    cluster, scene.record.has_faults = scene.cluster, True
    others = [_Mishaps(scene), ClockNemesis(cluster)]
    if not changes_members and len(cluster.data_nodes()) == 3:
        others.append(OldCopyNemesis(cluster))
    for one in others:
        cluster.world.after(FAULTS_MS, one.stop)
    suffer(run, cluster, FAULTS_MS, changes_members=changes_members)
