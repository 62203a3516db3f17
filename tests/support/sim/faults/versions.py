"""Rolling upgrades: some clusters start with nodes of the previous release.

An old node announces only the oldest cluster version that is served, and fails on anything newer.
Each restart may upgrade it. It may be rolled back until a leader proposes the new cluster version.
"""

from __future__ import annotations

import random
from collections.abc import Iterable
from typing import TYPE_CHECKING

from raftkv.kv.catalog import cluster_version
from raftkv.kv.store import KvStore
from raftkv.types import Configuration
from tests.support.sim.checks.invariants import Violation

if TYPE_CHECKING:
    from tests.support.sim.node import SimNode

# One seed in this many starts with old nodes.
EVERY_SEEDS = 4
UPGRADE_CHANCE = 0.4
DOWNGRADE_CHANCE = 0.15


class Versions:
    """Tracks which nodes run the old version.

    Attributes:
        is_switching: A leader has proposed the new cluster version.
    """

    def __init__(self, seed: int) -> None:
        self._dice = random.Random(f"versions of seed {seed}")
        self._is_mixed = seed % EVERY_SEEDS == 1
        self.is_switching = False
        self._older: set[str] = set()
        self._started: set[str] = set()
        self._taken_back: set[str] = set()

    def level_of(self, name: str) -> int:
        """Return the newest cluster version that a node supports."""
        return cluster_version.OLDEST_SERVED if name in self._older else cluster_version.NEWEST

    def keep_older(self, names: Iterable[str]) -> None:
        """Let exactly these nodes run the old version until `upgrade_all`, whatever the seed."""
        self._is_mixed, self._older = False, set(names)

    def starting(self, name: str) -> None:
        """Choose the version that a node starts with."""
        if not self._is_mixed:
            return
        if name not in self._started:
            self._started.add(name)
            if not self.is_switching and self._dice.random() < 0.7:
                self._older.add(name)
        elif name in self._older:
            if self._dice.random() < UPGRADE_CHANCE:
                self._older.discard(name)
        elif not self.is_switching and self._dice.random() < DOWNGRADE_CHANCE:
            self._older.add(name)
            self._taken_back.add(name)

    def switching(self, configuration: Configuration) -> None:
        """Check that all members are upgraded when a leader proposes the switch.

        Members that were rolled back are exempt, because the leader may not know yet.
        """
        self.is_switching = True
        for member in configuration.members:
            if member.id in self._older - self._taken_back:
                raise Violation(
                    f"{member.id} is shut out: it has not been upgraded",
                    invariant="no_member_is_shut_out",
                )

    def upgrade_all(self, nodes: Iterable[SimNode]) -> None:
        """Upgrade the remaining old nodes, as an operator eventually does.

        An old node that was not a member at the switch cannot connect until then.
        """
        self._is_mixed = False
        for node in nodes:
            if node.name in self._older:
                self._older.discard(node.name)
                if node.alive:
                    node.crash(power_cut=False)
                    node.world.after(100, node.start)

    def gets_new_frame(self, name: str) -> None:
        """Check that a node knows a kind of frame that the previous release does not."""
        if name in self._older:
            raise Violation(
                f"{name} was sent a frame that its version does not know",
                invariant="older_members_read_everything",
            )

    def seen(self, node: SimNode, store: KvStore) -> None:
        """Check that an old node's store stays at a cluster version that it supports."""
        if node.name in self._older and store.cluster_version > cluster_version.OLDEST_SERVED:
            raise Violation(
                f"{node.name} was given what its version does not know",
                invariant="older_members_read_everything",
            )


def can_link(one: SimNode, other: SimNode) -> bool:
    """Return whether each node supports the cluster version that the other requires."""
    levels_known = (
        one.replica.cluster.hello().cluster_version,
        other.replica.cluster.hello().cluster_version,
    )
    return (
        levels_known[0] >= other.replica.cluster.required_cluster_version
        and levels_known[1] >= one.replica.cluster.required_cluster_version
    )
