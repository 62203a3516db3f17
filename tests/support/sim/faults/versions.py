"""Rolling upgrades: some clusters start with nodes of an older version.

An old node announces and writes only what versions before 0.2.0 did, and fails on anything that
they could not read. Each restart may upgrade it. It may be rolled back until a leader proposes the
new cluster version.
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

# One seed in so many has older nodes at its beginning.
EVERY_SEEDS = 4
UPGRADE_CHANCE = 0.4
DOWNGRADE_CHANCE = 0.15


class Versions:
    """Which nodes are older.

    Attributes:
        is_switching: The switch was proposed.
    """

    def __init__(self, seed: int) -> None:
        self._dice = random.Random(f"versions of seed {seed}")
        self._is_mixed = seed % EVERY_SEEDS == 1
        self.is_switching = False
        self._older: set[str] = set()
        self._started: set[str] = set()
        self._taken_back: set[str] = set()

    def level_of(self, name: str) -> int:
        """Return what a node knows."""
        return cluster_version.VERSION_2 if name in self._older else cluster_version.NEWEST

    def starting(self, name: str) -> None:
        """Choose the version in which a node is started."""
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
        """A leader proposes to use what only the new version knows.

        A member that has just been taken back may have told it otherwise.
        """
        self.is_switching = True
        for member in configuration.members:
            if member.id in self._older - self._taken_back:
                raise Violation(
                    f"{member.id} is shut out: it has not been upgraded",
                    invariant="no_member_is_shut_out",
                )

    def upgrade_all(self, nodes: Iterable[SimNode]) -> None:
        """Upgrade who is still older, as an operator does in the end.

        One that was no member when the others went on finds nobody before.
        """
        for node in nodes:
            if node.name in self._older:
                self._older.discard(node.name)
                if node.alive:
                    node.crash(power_cut=False)
                    node.world.after(100, node.start)

    def seen(self, node: SimNode, store: KvStore) -> None:
        """An entry was applied, or an image loaded."""
        if node.name in self._older and store.cluster_version > cluster_version.VERSION_2:
            raise Violation(
                f"{node.name} was given what its version does not know",
                invariant="older_members_read_everything",
            )


def can_link(one: SimNode, other: SimNode) -> bool:
    """Whether each knows what the other's log needs."""
    levels_known = one.replica.hello().cluster_version, other.replica.hello().cluster_version
    return (
        levels_known[0] >= other.replica.required_cluster_version
        and levels_known[1] >= one.replica.required_cluster_version
    )
