"""Applications that start together with a new cluster find every command there."""

from contextlib import ExitStack

import pytest

from raftkv.client.protocol import encode_request
from tests.integration.cluster import Cluster
from tests.integration.wire import Wire

pytestmark = pytest.mark.slow

SETTINGS = ("timing.leader_wait_ms=4998", "timing.request_timeout_ms=4999")
ASKED = {
    b"SELECT 1": b"OK",
    b"XADD events 1-1 kind login": b"1-1",
    b"PFADD visitors ada": 1,
    b"EVAL return(redis.call('XADD','scripted','1-1','a','b')) 0": b"1-1",
}


def test_what_waited_for_the_first_leader_is_not_refused_as_too_new(tmp_path):
    with Cluster(tmp_path, overrides=SETTINGS) as cluster, ExitStack() as stack:
        first, second, last = cluster.nodes
        # A cluster is founded by all of its members.
        last.start()
        last.pause()
        first.start()
        second.start()
        wires = {line: stack.enter_context(Wire(first.client)) for line in ASKED}
        for line, wire in wires.items():
            wire.call("RAFT", "ROUTING", "PROXY")
            wire.send(encode_request(line.split()))
        last.resume()
        assert {line: wire.read() for line, wire in wires.items()} == ASKED


def test_a_restart_is_not_told_as_an_upgrade(tmp_path):
    with Cluster(tmp_path, size=1) as cluster:
        (node,) = cluster.nodes
        told = []
        for _ in range(2):
            cluster.start()
            assert node.call("PFADD", "visitors", "ada") in (0, 1)
            node.call("RAFT", "SNAPSHOT")
            node.stop()
            told.append("formats_raised" in node.log_since_start())
        assert told == [True, False]
