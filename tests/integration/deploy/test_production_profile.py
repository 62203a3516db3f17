"""The production profile is what it claims: TLS, a restricted user, the chosen entry and links."""

import pytest

from raftkv import Client
from tests.support.chaos import network
from tests.support.cluster.production import VIAS, ProductionCluster, Profile
from tests.support.cluster.wire import Wire, call

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("via", VIAS)
def test_an_entry_serves_the_restricted_user_over_tls(production, via):
    with Wire(production.entry(via)) as wire:
        assert wire.socket.cipher()
        assert wire.call("ACL", "WHOAMI") == b"app"
        assert wire.call("SET", "key", via) == b"OK"
        assert str(wire.call("ACL", "LIST")).startswith("NOPERM")
        assert (b"role:master" in wire.call("INFO", "replication")) == (via != "follower")


@pytest.mark.parametrize("via", VIAS)
def test_an_entry_says_that_a_module_is_missing(production, via):
    request = ("BF.CARD", "key")
    script = ("EVAL", "return redis.pcall(unpack(ARGV))", 0, *request)
    with Wire(production.entry(via)) as wire:
        alone, called, _, queued, _ = wire.pipeline(
            [request, script, ("MULTI",), request, ("EXEC",)]
        )
    for error in (alone, called, queued):
        assert str(error).endswith("(raftkv lacks this module)")


def test_the_urls_log_our_client_in(production):
    with Client(production.urls) as client:
        assert client.execute("ACL", "WHOAMI") == b"app"


def test_the_operator_reaches_both_ports(production):
    for node in production.nodes:
        assert node.call("ACL", "WHOAMI") == b"default"
        assert node.http("/livez")[0] == 200


@pytest.mark.long
@network.private
def test_the_baseline_delay_outlasts_the_end_of_faults(tmp_path):
    with ProductionCluster(tmp_path, Profile(delay_ms=2, mbit=100, via="leader")) as cluster:
        cluster.start()
        (entry,) = cluster.entries
        cluster.wait_until(lambda: call(entry, "SET", "key", "value") == b"OK", "a write")
        cluster.links.set_baseline(round_trip_ms=600_000)
        cluster.links.unshape()
        cluster.wait_until(lambda: cluster.leader() is None, "the delay deposes the leader")
