"""For tests on a machine where a process or a sync may stand still for a second."""

from __future__ import annotations

from tests.chaos.asking import ask_leader
from tests.integration.cluster import Cluster, ClusterNode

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
