"""Both Python clients while nodes are down: what they say, and what goes on to work."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Any

import pytest

from raftkv.errors import ConnectFailedError, NoLeaderError
from tests.support.client.fixtures import connect as connect
from tests.support.cluster.fixtures import shared_cluster
from tests.support.cluster.processes import RealCluster

pytestmark = pytest.mark.slow
DEADLINE_S = 30.0

cluster = shared_cluster(started=True)


@pytest.mark.long_except("sync-leader", "async-follower")
@pytest.mark.parametrize("survivor", ["leader", "follower"])
def test_calls_fail_without_a_quorum(
    cluster: RealCluster, connect: Callable[..., Any], survivor: str
) -> None:
    cluster.heal()
    leader = cluster.wait_for_leader()
    kept = leader if survivor == "leader" else cluster.others(leader)[0]
    client = connect(cluster.addresses, deadline_s=DEADLINE_S, reach_s_max=2.0, exactly_once=True)
    client.set("k", "v")
    cluster.wait_until_converged()
    for node in cluster.others(kept):
        node.kill()
    down = [node.client for node in cluster.others(kept)]
    for call in (lambda: client.get("k"), lambda: client.set("k", "w"), lambda: client.get("k")):
        began_s = time.monotonic()
        with pytest.raises((NoLeaderError, ConnectFailedError)) as caught:
            call()
        assert time.monotonic() - began_s < DEADLINE_S / 2
        assert isinstance(caught.value, NoLeaderError)
        for text in ("no leader; ", "2 of 3 nodes are down", *down, f"served by {kept.client}"):
            assert text in str(caught.value)
    stale = client.reading("stale")
    began_s = time.monotonic()
    assert [stale.get("k") for _ in range(20)] == [b"v"] * 20
    assert time.monotonic() - began_s < DEADLINE_S / 2
    statuses = {status.address: status for status in client.status()}
    assert [address for address, status in statuses.items() if status.error] == sorted(down)
    cluster.heal()
    assert client.incr("n") > 0


@pytest.mark.long_except("sync-lock", "sync-get", "async-set")
@pytest.mark.parametrize("call", ["get", "set", "lock"])
def test_a_majority_that_comes_back_is_waited_for(
    cluster: RealCluster, connect: Callable[..., Any], call: str
) -> None:
    cluster.heal()
    leader = cluster.wait_for_leader()
    client = connect(cluster.addresses, exactly_once=True)
    client.set("k", "v")
    cluster.wait_until_converged()
    killed = [leader, cluster.others(leader)[0]]
    for node in killed:
        node.kill()
    back = threading.Timer(2.5, lambda: [node.spawn() for node in killed])
    back.start()
    try:
        if call == "get":
            assert client.get("k") == b"v"
        elif call == "set":
            assert client.set("k", "w") is True
        else:
            assert client.lock("l").acquire() is True
    finally:
        back.join()
