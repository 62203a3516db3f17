"""Directed links between the nodes of a cluster.

Defines directions and selects groups of them. Subclasses block the traffic: `raftkv.lab.proxies`
needs no privileges, and tests/support/chaos/network.py drops packets.
"""

from __future__ import annotations

import itertools
from abc import ABC, abstractmethod
from collections.abc import Iterable

# (sender id, receiver id)
Direction = tuple[str, str]


class ClusterLinks(ABC):
    """All links of one cluster.

    Args:
        nodes: Node ids.

    Attributes:
        directions: Every ordered pair of distinct nodes.
    """

    def __init__(self, nodes: Iterable[str]) -> None:
        self.directions: list[Direction] = list(itertools.permutations(nodes, 2))

    def of(self, node: str) -> set[Direction]:
        """Return all directed links to and from a node."""
        return {direction for direction in self.directions if node in direction}

    def between(self, one: Iterable[str], other: Iterable[str]) -> set[Direction]:
        """Return all directed links between two groups of nodes."""
        left, right = set(one), set(other)
        return {
            (source, target)
            for source, target in self.directions
            if (source in left and target in right) or (source in right and target in left)
        }

    @abstractmethod
    def cut(self, directions: Iterable[Direction]) -> None:
        """Block all traffic on these directed links."""

    @abstractmethod
    def restore(self, directions: Iterable[Direction] | None = None) -> None:
        """Unblock these directed links, or all links if None."""

    @abstractmethod
    def slow(self, directions: Iterable[Direction], delay_s: float) -> None:
        """Delay traffic on these directed links by `delay_s`; 0 removes the delay."""

    @abstractmethod
    def is_cut(self, direction: Direction) -> bool:
        """Whether a directed link is blocked."""

    def is_cut_off(self, node: str) -> bool:
        """Whether any link to or from the node is blocked."""
        return any(self.is_cut(direction) for direction in self.of(node))
