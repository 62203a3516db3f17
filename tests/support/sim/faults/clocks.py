"""Wall clocks that are set together or one after another, in either direction.

Runs alongside the other nemeses, from `FIRST_MISHAP_SEED` on. Uses its own random generator.
"""

from __future__ import annotations

import random
from collections import Counter
from functools import partial

from tests.support.sim.checks.wall_time import cluster_time_ms
from tests.support.sim.cluster import SimCluster
from tests.support.sim.mix import FIRST_MISHAP_SEED
from tests.support.sim.world import WALL_START_MS

HOUR_MS = 3_600_000
# What docs/concepts/guarantees.md promises: the time is right to half a second within a minute.
FOLLOWED_MS = 60_000
RIGHT_MS = 500
# What a sweep must have seen. The steps are those that a cluster took under faults.
CLOCK_KINDS = ("clocks_set_together", "clocks_set_in_turn", "step_forward", "step_back")


def wait_until_followed(cluster: SimCluster, error_ms: int) -> None:
    """Run until the cluster's time is `error_ms` ahead of true time."""

    def has_followed() -> bool:
        leader = cluster.leader()
        if leader is None or not leader.replica.accepting:
            return False
        wall_ms = WALL_START_MS + cluster.world.now_ms + error_ms
        return abs(cluster_time_ms(leader) - wall_ms) <= RIGHT_MS

    cluster.invariants.checks["corrected_clocks_are_followed"] += 1
    cluster.run_until(has_followed, FOLLOWED_MS, invariant="corrected_clocks_are_followed")


class ClockNemesis:
    """Sets all wall clocks to a new time now and then, including those of the clients."""

    def __init__(self, cluster: SimCluster) -> None:
        self._cluster = cluster
        self._world = world = cluster.world
        self._dice = random.Random(f"clocks of seed {world.seed}")
        self._running = world.seed >= FIRST_MISHAP_SEED and self._dice.random() < 0.7
        self.fired: Counter[str] = Counter()
        if self._running:
            world.after(self._dice.uniform(0, 10_000), self._act)

    def stop(self) -> None:
        self._running = False

    def finish(self) -> None:
        """Once all faults have ended, make the clocks agree, and check that the cluster follows."""
        if self._world.seed >= FIRST_MISHAP_SEED:
            noted = self._cluster.noted.copy()
            for node in self._cluster.network.nodes.values():
                node.clock.set_wall(self._world.client_error_ms)
            wait_until_followed(self._cluster, self._world.client_error_ms)
            for name in ("step_forward", "step_back"):
                self._cluster.noted[name] = noted[name]

    def _act(self) -> None:
        if not self._running:
            return
        dice, world = self._dice, self._world
        world.after(dice.uniform(6000, 20_000), self._act)
        size_ms = dice.choice([HOUR_MS, HOUR_MS, dice.randrange(400, 8000)])
        world.client_error_ms += dice.choice([size_ms, -size_ms])
        within_ms = dice.choice([0, 4000])
        self.fired["clocks_set_in_turn" if within_ms else "clocks_set_together"] += 1
        for node in self._cluster.network.nodes.values():
            set_clock = partial(node.clock.set_wall, world.client_error_ms)
            world.after(dice.uniform(0, within_ms), set_clock)
