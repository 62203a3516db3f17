"""For tests that count on a leader which stays, or on links between followers."""

from __future__ import annotations

import itertools
import re

from tests.integration.cluster import Cluster, ClusterNode

# A leader outlasts a stall of a second; an election takes half of what it does with `PATIENT`.
STEADY = ("timing.election_timeout_ms=[1200, 1500]",)


def is_linked(node: ClusterNode, other: ClusterNode) -> bool:
    """Whether the last word of a node's log about its link to another is that it is up."""
    told = re.findall(rf"peer_link_(up|down) node={other.id}\b", node.log_since_start())
    return told[-1:] == ["up"]


def wait_until_linked(cluster: Cluster) -> None:
    """Wait for every link: nodes can agree before the followers have found each other."""
    pairs = list(itertools.permutations(cluster.nodes, 2))
    cluster.wait_until(lambda: all(is_linked(*pair) for pair in pairs), "all nodes are linked")
