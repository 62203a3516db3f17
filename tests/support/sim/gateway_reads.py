"""Clients read a counter through gateways that confirm reads, under faults.

The counter only rises. So a read is stale if it is below a value that any client had received
before the read was sent.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial
from typing import Any

from tests.support.sim.cluster import SimNode, Violation
from tests.support.sim.disasters.life import Mixture, Run, converge
from tests.support.sim.faults.scenarios import around
from tests.support.sim.gateway import SimGateway
from tests.support.sim.jobs.clients import Connection, SteadyClient, Target
from tests.support.sim.jobs.story import Scene, scene_of, suffer_with_gateways
from tests.support.sim.time_limits import CONVERGE_MS

# What a sweep must have met.
READ_GOALS = (
    "reads_are_linearizable", "reads_confirmed_by_a_gateway", "deposed_leader_was_asked",
    "gateway_cut_off", "gateway_restarted", "disk_lost", "member_add_ok", "member_remove_ok",
    "cluster_has_a_witness", "cluster_has_an_observer",
)  # fmt: skip
_MIXTURES = (
    *[Mixture(3), Mixture(3, 0, 1)] * 2,
    *(Mixture(2, 1), Mixture(2, 1, 1), Mixture(4), Mixture(5), Mixture(4, 1, 1)),
)
_KEY = "counter"
# Each is one batch, and its last reply ends with the counter.
_READS = (
    [("GET", _KEY)],
    [("MGET", "absent", _KEY)],
    [("MULTI",), ("STRLEN", _KEY), ("GET", _KEY), ("EXEC",)],
    [("KEYS", "absent*"), ("GET", _KEY)],
    [("EVAL_RO", "return redis.call('GET', KEYS[1])", 1, _KEY)],
)
_DEPOSED_MS = 2500


class Counter:
    """The highest value that any client has received."""

    def __init__(self, scene: Scene) -> None:
        self._scene = scene
        self.highest = 0

    def send(self, connection: Connection, requests: list[tuple[Any, ...]]) -> None:
        """Send requests, and check the value in their last reply."""
        floor, then = self.highest, connection.on_replies

        def answered() -> None:
            connection.on_replies, value = then, connection.replies[-1]
            if not isinstance(value, str):
                value = value[-1] if isinstance(value, list) else value
                self._check(int(value or 0), floor, requests)
            then()

        connection.on_replies = answered
        connection.send(0, *requests)

    def _check(self, value: int, floor: int, requests: list[tuple[Any, ...]]) -> None:
        if requests[0][0] != "INCR":
            self._scene.cluster.invariants.checks["reads_are_linearizable"] += 1
        if value < floor:
            raise Violation(
                f"{requests} got {value}, but was sent after a client had got {floor}",
                invariant="reads_are_linearizable",
            )
        self.highest = max(self.highest, value)


class _CountingClient(SteadyClient):
    def __init__(
        self, scene: Scene, choose: Callable[[], Target | None], counter: Counter, *, writes: bool
    ) -> None:
        self._counter, self._writes = counter, writes
        super().__init__(scene, choose, [])

    def _pause_ms(self) -> float:
        return self._dice.uniform(0, 600 if self._dice.random() < 0.15 else 60)

    def _ask(self, connection: Connection) -> float:
        requests = [("INCR", _KEY)] if self._writes else self._dice.choice(_READS)
        self._counter.send(connection, requests)
        return 5000


def depose_unnoticed(scene: Scene, counter: Counter, gateway: SimGateway) -> None:
    """A frozen leader is replaced, and then gets reads from a gateway that does not know that.

    The leader keeps as many members as cannot form a quorum with it. The gateway reaches these,
    and some of the others.
    """
    cluster, dice, old = scene.cluster, scene.dice, scene.cluster.leader()
    others = [one for one in cluster.members if one.id != old.name]
    voters = [one.id for one in others if one.voter]
    dice.shuffle(voters)
    loyal = {*voters[: len(voters) - old.replica.configuration.quorum]}
    loyal |= {one.id for one in others if not one.voter}
    idle = [Connection(scene, gateway) for _ in range(12)]
    cluster.run(100)
    thaw_ms = scene.world.now_ms + _DEPOSED_MS
    for name in voters:
        if name not in loyal and dice.random() < 0.6:
            gateway.cut_until_ms[name] = thaw_ms + dice.uniform(100, 3000)
    # Members that are not frozen with it soon stop following it.
    for name in sorted({old.name, *loyal}) if dice.random() < 0.7 else [old.name]:
        cluster.nodes[name].paused_until_ms = thaw_ms
    cluster.network.stall(around(cluster, {old.name, *loyal}))
    for connection in idle:
        send = partial(_read_if_open, counter, connection, dice.choice(_READS))
        scene.world.after(dice.uniform(_DEPOSED_MS - 1000, _DEPOSED_MS + 100), send)
    cluster.run(_DEPOSED_MS - 1)
    if _is_followed(gateway, old) and cluster.leader() is not old:
        cluster.note("deposed_leader_was_asked")
    cluster.run(dice.uniform(150, 800))
    cluster.network.heal()
    converge(cluster)


def _read_if_open(counter: Counter, connection: Connection, requests: list[Any]) -> None:
    if not connection.has_left:
        counter.send(connection, requests)


def _is_followed(gateway: SimGateway, node: SimNode) -> bool:
    leader = gateway.resumer.watch.leader
    return leader is not None and leader.node.address.startswith(f"{node.name}:")


def _cut_off(scene: Scene) -> None:
    """Keep a gateway from some nodes for a while."""
    gateway = scene.dice.choice(scene.gateways)
    for name in scene.dice.sample(sorted(scene.cluster.nodes), scene.dice.randint(1, 2)):
        gateway.cut_until_ms[name] = scene.world.now_ms + scene.dice.uniform(20, 2000)
    scene.cluster.note("gateway_cut_off")


def _await_confirming(scene: Scene, gateway: SimGateway) -> None:
    scene.cluster.run_until(
        lambda: (
            scene.cluster.leader() is not None
            and _is_followed(gateway, scene.cluster.leader())
            and gateway.confirmer.is_quick
        ),
        CONVERGE_MS,
        invariant="gateways_confirm_reads_in_a_healed_cluster",
    )


def confirmed_reads(run: Run) -> None:
    """No read through a gateway is stale, whatever happens to leaders, members and gateways."""
    dice = random.Random(f"reads of seed {run.seed}")
    mixture = dice.choice(_MIXTURES)
    with scene_of(run, mixture) as scene:
        cluster, counter = scene.cluster, Counter(scene)
        through_gateway = partial(scene.dice.choice, scene.gateways)
        for choose in (cluster.leader, scene.any_node, through_gateway):
            _CountingClient(scene, choose, counter, writes=True)
        for _ in range(4):
            _CountingClient(scene, through_gateway, counter, writes=False)
        _await_confirming(scene, gateway := through_gateway())
        cluster.run(500)
        depose_unnoticed(scene, counter, gateway)
        for _ in range(3):
            scene.world.after(dice.uniform(0, 4000), partial(_cut_off, scene))
        suffer_with_gateways(run, scene, changes_members=dice.random() < 0.5)
        converge(cluster)
        scene.await_gateways()
        cluster.run(1000)
    run.counts += cluster.noted
    run.counts["cluster_has_a_witness"] += bool(mixture.witnesses)
    run.counts["cluster_has_an_observer"] += bool(mixture.observers)
    confirmed = (one.confirmer.confirmed_count for one in scene.all_gateways)
    run.counts["reads_confirmed_by_a_gateway"] += sum(confirmed)
