"""For tests on a machine where a process or a sync may stand still for a second."""

from __future__ import annotations

import itertools
import re

from tests.support.chaos.retries import ask_leader
from tests.support.cluster.processes import Cluster, ClusterNode

# A leader outlasts such a stall, and an election takes half as long as with `PATIENT`.
STEADY = ("timing.election_timeout_ms=[1100, 1500]",)


def set_all(cluster: Cluster, values: dict[str, bytes]) -> None:
    """Write keys through whoever leads, also through an election that nobody planned."""
    writes = [("SET", key, value) for key, value in values.items()]
    assert ask_leader(cluster, writes) == [b"OK"] * len(writes)


def fill_cluster(
    cluster: Cluster, *, prefix: str, count: int, value_bytes: int
) -> dict[str, bytes]:
    """Write `count` keys as `set_all` does, and return them."""
    value = b"v" * value_bytes
    written = {f"{prefix}:{number}": b"%d:" % number + value for number in range(count)}
    set_all(cluster, written)
    return written


def wait_for_log(node: ClusterNode, words: str) -> None:
    """Wait until the newest process has logged these words: a thread writes them later."""
    node.cluster.wait_until(lambda: words in node.log_since_start(), f"{node.id} logs {words!r}")


def is_linked(node: ClusterNode, other: ClusterNode) -> bool:
    """Whether the last word of a node's log about its link to another is that it is up."""
    told = re.findall(rf"peer_link_(up|down) node={other.id}\b", node.log_since_start())
    return told[-1:] == ["up"]


def wait_until_linked(cluster: Cluster) -> None:
    """Wait for every link: nodes can agree before the followers have found each other."""
    pairs = list(itertools.permutations(cluster.nodes, 2))
    cluster.wait_until(lambda: all(is_linked(*pair) for pair in pairs), "all nodes are linked")
