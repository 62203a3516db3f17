"""Reads that the gateway confirms, on real nodes with passwords and TLS."""

import pytest

from raftkv.client.tls import Tls
from tests.support.cluster.gateways import serving
from tests.support.cluster.processes import PATIENT
from tests.support.cluster.production import ProductionCluster
from tests.support.cluster.wire import Wire
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


def test_the_gateway_confirms_reads_with_each_follower_and_none_without_a_quorum(tmp_path):
    with ProductionCluster(tmp_path, overrides=PATIENT) as cluster:
        cluster.start()
        cluster.wait_until_upgraded()
        followers = cluster.others(cluster.wait_until_settled())
        login, tls = (b"gateway", b"GATEWAY_PASSWORD"), Tls(str(cluster.app.cacert))
        with (
            serving(cluster.addresses, login=login, tls=tls) as (gateway, statistics),
            Wire(gateway.address) as wire,
        ):

            def is_confirmed():
                before = statistics().confirmed_total
                assert wire.call("GET", "k") == b"v"
                return statistics().confirmed_total > before

            assert wire.call("AUTH", "app", "APP_PASSWORD") == b"OK"
            assert wire.call("SET", "k", "v") == b"OK"
            for follower in followers:
                follower.pause()
                for _ in range(10):
                    wait_until(is_confirmed)
                follower.resume()
            assert statistics().resumed_total == 0
            for follower in followers:
                follower.pause()
            wire.send(b"GET k\r\n")
            wire.socket.settimeout(0.5)
            with pytest.raises(TimeoutError):
                wire.read()
            wire.socket.settimeout(30)
            for follower in followers:
                follower.resume()
            assert wire.read() == b"v"
