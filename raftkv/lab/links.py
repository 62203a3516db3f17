"""The links between the nodes of a cluster, by direction: who sends, who hears.

Owns the names of the directions and how groups of them are chosen. How bytes are held
back belongs to those who implement it: `raftkv.lab.proxies`, which needs no privileges,
and tests/support/chaos/network.py, which drops packets.
"""

from __future__ import annotations

import itertools
from abc import ABC, abstractmethod
from collections.abc import Iterable

# From whom, to whom, by the ids of the nodes.
Direction = tuple[str, str]


class Links(ABC):
    """All links of one cluster.

    Args:
        nodes: Their ids.

    Attributes:
        directions: Every direction between two different nodes.
    """

    def __init__(self, nodes: Iterable[str]) -> None:
        self.directions: list[Direction] = list(itertools.permutations(nodes, 2))

    def of(self, node: str) -> set[Direction]:
        """Every direction to and from a node."""
        return {direction for direction in self.directions if node in direction}

    def between(self, one: Iterable[str], other: Iterable[str]) -> set[Direction]:
        """Every direction between two groups."""
        left, right = set(one), set(other)
        return {
            (source, target)
            for source, target in self.directions
            if (source in left and target in right) or (source in right and target in left)
        }

    @abstractmethod
    def cut(self, directions: Iterable[Direction]) -> None:
        """Let nothing through in these directions."""

    @abstractmethod
    def mend(self, directions: Iterable[Direction] | None = None) -> None:
        """Let everything through again; without an argument, everywhere."""

    @abstractmethod
    def slow(self, directions: Iterable[Direction], delay_s: float) -> None:
        """Let everything in these directions arrive so much later; 0: no later than usual."""

    @abstractmethod
    def is_cut(self, direction: Direction) -> bool:
        """Whether nothing gets through in a direction."""

    def is_cut_off(self, node: str) -> bool:
        """Whether something to or from a node is held back."""
        return any(self.is_cut(direction) for direction in self.of(node))
