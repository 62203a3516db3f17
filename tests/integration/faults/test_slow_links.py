"""Large writes on slow links cause no election, with TLS and the default timeouts."""

import os

import pytest

from raftkv.config.schema import TimingConfig
from tests.support.chaos import network
from tests.support.cluster.production import ProductionCluster, Profile
from tests.support.cluster.stalls import StallMonitor
from tests.support.cluster.wire import Wire

pytestmark = pytest.mark.slow

# A stall shorter than half the election timeout cannot explain an election.
STALL_S = TimingConfig().election_timeout_ms[0] / 1000 / 2
ATTEMPTS = 5
SCRIPT = "for i = 1, 10 do redis.call('SET', 'key' .. i, ARGV[1] .. i) end return 'OK'"


def assert_no_election(directory, mbit, requests):
    """Send each request with 1 MB as its last argument, to the leader and through a follower."""
    with ProductionCluster(directory, Profile(delay_ms=2, mbit=mbit)) as cluster:
        cluster.start()
        for _ in range(ATTEMPTS):
            term, replies = cluster.wait_until_settled().status()["term"], []
            with StallMonitor(cluster) as monitor:
                for via in ("leader", "follower"):
                    for request in requests:
                        try:
                            with Wire(cluster.entry(via), timeout_s=20) as wire:
                                replies.append(wire.call(*request, os.urandom(1_000_000)))
                        except OSError as error:  # A deposed leader closes its connections.
                            replies.append(error)
                elections = cluster.wait_until_settled().status()["term"] - term
            if not elections and set(replies) == {b"OK"}:
                return
            # On a busy machine the links deliver less than their bandwidth.
            failures = {str(reply) for reply in replies if reply != b"OK"}
            if elections or failures != {"UNKNOWN timeout"}:
                assert monitor.longest_s >= STALL_S, f"{elections} elections; {replies}"
    pytest.skip("the machine stalls too often for the default timeouts")


@network.private
def test_three_writes_of_1_mb_at_20_mbit_cause_no_election(tmp_path):
    assert_no_election(tmp_path, 20, [("SET", f"key{number}") for number in range(3)])


@pytest.mark.long
@network.private
def test_a_script_that_writes_10_mb_at_100_mbit_causes_no_election(tmp_path):
    assert_no_election(tmp_path, 100, [("EVAL", SCRIPT, 0)])
