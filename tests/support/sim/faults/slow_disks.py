"""Disks whose every sync takes longer than a heartbeat or an election, for many seconds.

Uses its own random generator, so the choice of the other faults does not depend on it.
"""

from __future__ import annotations

import random
from collections import Counter

from tests.support.sim.cluster import SimCluster, SimNode

LASTING_SLOW_DISK = "lasting_slow_disk"
KINDS = (LASTING_SLOW_DISK,)


class SlowDiskNemesis:
    """Slows down the disk of the leader, of any node, or of all.

    Attributes:
        fired: Faults by kind.
    """

    def __init__(self, cluster: SimCluster, *, forced: bool = False) -> None:
        """Act in a quarter of the seeds; if `forced`, in all, and often."""
        self._cluster = cluster
        self._dice = random.Random(f"slow disks of seed {cluster.world.seed}")
        self._running = self._dice.random() < 0.25 or forced
        self._pause_ms = (1000, 8000) if forced else (10_000, 30_000)
        self._slow: list[SimNode] = []
        self.fired: Counter[str] = Counter()
        self._rest()

    def stop(self) -> None:
        self._running = False
        self._rest()

    def _rest(self) -> None:
        while self._slow:
            self._slow.pop().sync_delay_ms = 0.0
        if self._running:
            self._cluster.world.after(self._dice.uniform(*self._pause_ms), self._act)

    def _act(self) -> None:
        if not self._running:
            return
        dice, cluster = self._dice, self._cluster
        nodes = [cluster.nodes[name] for name in sorted(cluster.nodes)]
        anyone = dice.choice(nodes)
        self._slow = dice.choice([[cluster.leader() or anyone], [anyone], [anyone], nodes])
        for node in self._slow:
            self.fired[LASTING_SLOW_DISK] += 1
            node.sync_delay_ms = dice.choice([150.0, 400.0, 800.0, 800.0, 2000.0])
        cluster.world.after(dice.uniform(2000, 10_000), self._rest)
