"""An edited long string on real nodes, one of which has it from a snapshot."""

from __future__ import annotations

import pytest

from raftkv import Client
from tests.support.cluster.processes import RealCluster
from tests.support.cluster.stalls import STEADY

pytestmark = pytest.mark.slow


def test_every_node_serves_each_version_after_a_restart(tmp_path):
    with RealCluster(tmp_path, overrides=STEADY) as cluster:
        cluster.start()
        cluster.wait_until_settled()
        cluster.wait_until_upgraded()
        restarted = cluster.followers()[0]
        with Client(cluster.addresses, deadline_s=30) as client:
            versions = [bytes(700_000)]
            client.set("bits", versions[0])
            (first,) = client.execute("KV", "REVISIONS", "bits")
            for step in range(10):
                if step == 5:
                    cluster.wait_until_caught_up(restarted)
                    restarted.call("RAFT", "SNAPSHOT")
                    restarted.kill()
                    restarted.start()
                offset, old = step * 81_919, versions[-1]
                client.execute("SETRANGE", "bits", offset, b"\xff\xff")
                versions.append(old[:offset].ljust(offset, b"\0") + b"\xff\xff" + old[offset + 2 :])
            cluster.wait_until_converged()
            for node in cluster.running:
                direct = client.node(node.client)
                with direct.watch("bits", from_revision=first + 1, prev=True) as watch:
                    events = [watch.next_change(timeout_s=20).events[0] for _ in range(10)]
                assert [versions.index(one.previous) for one in events] == [*range(10)]
                assert [versions.index(one.value) for one in events] == [*range(1, 11)]
            assert versions.index(client.get("bits")) == 10
            assert client.execute("BITCOUNT", "bits") == 160
        cluster.check_hashes()
