"""Nodes that store and acknowledge entries on time, but apply them slowly.

Simulated time cannot pass inside a turn, so a slow node applies one entry per turn and then stalls.
Uses its own random generator, so the choice of the other faults does not depend on it.
"""

from __future__ import annotations

import contextlib
import random
from collections import Counter

from raftkv.errors import StorageError
from tests.support.sim.cluster import SimCluster, SimNode
from tests.support.sim.faults.stalls import stall

SLOW_APPLIER = "slow_applier"
SHUTDOWN_SNAPSHOT = "shutdown_snapshot"
KINDS = (SLOW_APPLIER, SHUTDOWN_SNAPSHOT)


def stop_with_snapshot(node: SimNode, *, power_cut: bool = False) -> None:
    """End a node's process after its shutdown snapshot, if it wants one. Its log is not synced."""

    def write() -> None:
        with contextlib.suppress(StorageError):
            for job in node.replica.snapshots.at_shutdown() or ():
                job()

    node.guarded(write)
    node.crash(power_cut=power_cut)


class SlowAppliers:
    """Makes entries take time.

    Attributes:
        entry_ms: The time that each entry takes, by node. It outlasts a restart.
    """

    def __init__(self, cluster: SimCluster) -> None:
        self.entry_ms: dict[str, int] = {}
        self._applied: dict[str, int] = {}
        cluster.turn_listeners.append(self._turned)

    def _turned(self, node: SimNode) -> None:
        replica, entry_ms = node.replica, self.entry_ms.get(node.name)
        before, self._applied[node.name] = self._applied.get(node.name), replica.store.applied_index
        # A sync on the loop may have paused it for a moment.
        if (
            entry_ms
            and node.alive
            and before != self._applied[node.name]
            and node.frozen_for_ms < 5
        ):
            replica._core.pace_applying(slowly=True)
            replica.snapshots.schedule.note_apply_time(entry_ms)
            stall(node, entry_ms, applying=True)


class SlowApplierNemesis:
    """Slows down one node at a time, and sometimes all.

    Attributes:
        fired: Faults by kind.
    """

    def __init__(self, cluster: SimCluster, *, forced: bool = False) -> None:
        """Act in half of the seeds; if `forced`, in all, and often."""
        self._cluster = cluster
        self._dice = random.Random(f"slow appliers of seed {cluster.world.seed}")
        self._running = self._dice.random() < 0.5 or forced
        self._pause_ms = (200, 3000) if forced else (3000, 15_000)
        self._slow = SlowAppliers(cluster).entry_ms if self._running else {}
        self.fired: Counter[str] = Counter()
        self._rest()

    def stop(self) -> None:
        self._running = False
        self._slow.clear()

    def _rest(self) -> None:
        if self._running:
            self._slow.clear()
            self._cluster.world.after(self._dice.uniform(*self._pause_ms), self._act)

    def _act(self) -> None:
        if not self._running:
            return
        dice, nodes = self._dice, self._cluster.nodes
        names = [name for name in sorted(nodes) if nodes[name].alive]
        for name in names if dice.random() < 0.15 else dice.sample(names, min(1, len(names))):
            self.fired[SLOW_APPLIER] += 1
            self._slow[name] = dice.choice([20, 60, 150])
        self._cluster.world.after(dice.uniform(1000, 6000), self._end)

    def _end(self) -> None:
        """Restart one of the slow nodes if its log is now worth a shutdown snapshot."""
        for name in list(self._slow)[:1]:
            node = self._cluster.nodes.get(name)
            if node and node.alive and node.replica.snapshots.at_shutdown() is not None:
                self.fired[SHUTDOWN_SNAPSHOT] += 1
                stop_with_snapshot(node, power_cut=self._dice.random() < 0.3)
                node.start()
        self._rest()
