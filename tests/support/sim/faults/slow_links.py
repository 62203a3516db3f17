"""Links with little bandwidth: frames arrive gradually, and Raft messages wait behind long ones.

Uses its own random generator, so the choice of the other faults does not depend on it.
"""

from __future__ import annotations

import random
from collections import Counter

from raftkv.types.peer_frames import PEER_FORWARD
from tests.support.sim.cluster import SimCluster
from tests.support.sim.faults import scenarios

LOW_BANDWIDTH = "low_bandwidth"
LONG_FRAME = "long_frame"
KINDS = (LOW_BANDWIDTH, LONG_FRAME)


class SlowLinkNemesis:
    """Limits the bandwidth of some links of one node at a time, mostly the leader's.

    Attributes:
        fired: Faults by kind.
    """

    def __init__(self, cluster: SimCluster, *, forced: bool = False) -> None:
        """Act in half of the seeds; if `forced`, in all, and often."""
        self._cluster = cluster
        self._dice = random.Random(f"slow links of seed {cluster.world.seed}")
        self._running = self._dice.random() < 0.5 or forced
        self._pause_ms = (200, 3000) if forced else (2000, 12_000)
        self.fired: Counter[str] = Counter()
        self._rest()

    def stop(self) -> None:
        self._running = False

    def _rest(self) -> None:
        if self._running:
            self._cluster.network.unthrottle()
            self._cluster.world.after(self._dice.uniform(*self._pause_ms), self._act)

    def _act(self) -> None:
        if not self._running:
            return
        dice, cluster = self._dice, self._cluster
        node = cluster.leader()
        if node is None or dice.random() < 0.3:
            node = cluster.nodes[dice.choice(sorted(cluster.nodes))]
        self.fired[LOW_BANDWIDTH] += 1
        # Simulated entries and snapshots are small, and so are these rates.
        bytes_per_ms, share = dice.choice([1, 4, 20]), dice.choice([0.5, 1.0])
        for way in sorted(scenarios.around(cluster, {node.name})):
            if dice.random() < share:
                cluster.network.throttle(way, bytes_per_ms)
                if dice.random() < 0.5:
                    self.fired[LONG_FRAME] += 1
                    body = bytes(bytes_per_ms * dice.randrange(200, 2000))
                    cluster.network.send(*way, PEER_FORWARD, body)
        cluster.world.after(dice.uniform(500, 3500), self._rest)
