"""With the default timeouts, load alone never causes an election.

Most integration tests lengthen the election timeout, so they would not notice one.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv.config.schema import TimingConfig
from tests.support.cluster.processes import WAIT_S, ClusterNode, RealCluster
from tests.support.cluster.stalls import StallMonitor
from tests.support.cluster.wire import Wire, encode

pytestmark = pytest.mark.slow

CLIENTS = 6
PIPELINE = 200
ROUND_S = 2.0
ROUNDS = 6
EXCUSED_ROUNDS_MAX = 6
# A stall shorter than half the election timeout cannot explain an election.
STALL_S = TimingConfig().election_timeout_ms[0] / 1000 / 2


def send_load(address: str, client: int) -> int:
    """Send pipelined writes and reads for one round; return the number of acknowledged writes."""
    keys = [f"{client}:{number}" for number in range(PIPELINE)]
    requests = b"".join(encode("SET", key, b"v" * 500) for key in keys) + encode("GET", keys[0])
    acknowledged, end_s = 0, time.monotonic() + ROUND_S
    # A deposed leader closes its connections; the caller sees the new term.
    with contextlib.suppress(OSError), Wire(address, timeout_s=WAIT_S) as wire:
        while time.monotonic() < end_s:
            wire.send(requests)
            acknowledged += [wire.read() for _ in range(PIPELINE + 1)].count(b"OK")
    return acknowledged


def newest_term(cluster: RealCluster) -> int:
    return max(node.status(timeout_s=WAIT_S)["term"] for node in cluster.nodes)


def assert_no_needless_election(
    cluster: RealCluster, during: Callable[[ClusterNode], object]
) -> None:
    """Run rounds of load, and fail on an election that no stall of the machine explains."""
    stable = excused = 0
    while stable < ROUNDS:
        with StallMonitor(cluster) as monitor, ThreadPoolExecutor(CLIENTS) as pool:
            leader = cluster.wait_until_settled()
            term = newest_term(cluster)
            writes = pool.map(send_load, [leader.client] * CLIENTS, range(CLIENTS))
            during(leader)
            acknowledged = sum(writes)
            elected = newest_term(cluster) != term
        if not elected and acknowledged:
            stable += 1
            continue
        problem = "needless election" if elected else "no write was acknowledged"
        assert monitor.longest_s >= STALL_S, f"{problem}; longest stall {monitor.longest_s:.3f} s"
        excused += 1
        if excused > EXCUSED_ROUNDS_MAX:
            pytest.skip("the machine stalls too often for the default timeouts")


def test_load_and_snapshots_cause_no_election(cluster: RealCluster) -> None:
    def take_snapshot(leader: ClusterNode) -> None:
        with contextlib.suppress(OSError):
            leader.call("RAFT", "SNAPSHOT")

    assert_no_needless_election(cluster, take_snapshot)


def test_a_silent_leader_on_a_healthy_machine_is_noticed(cluster: RealCluster) -> None:
    def silence(leader: ClusterNode) -> None:
        leader.pause()
        cluster.wait_for_leader(other_than=leader)
        leader.resume()

    with pytest.raises(AssertionError, match="needless election"):
        assert_no_needless_election(cluster, silence)
